//! The API's access to the state of the overlay's peers.
use super::{
    Membership,
    errors::{NO_MEMBER, unavailable, unknown},
};
use shoal_api::Tunnel;
use shoal_common::boxed;
use shoal_model::{ControlError, Overlay};

#[boxed]
impl Tunnel for Membership {
    async fn overlay(&self, probe_paths: bool) -> Result<Overlay, ControlError> {
        let member = self.member().ok_or_else(|| unavailable(NO_MEMBER))?;
        member.agent.overlay(probe_paths).await.map_err(unknown)
    }

    async fn all_overlays(&self) -> Result<Vec<Overlay>, ControlError> {
        Ok(self.control()?.probe_paths().await?.into_values().collect())
    }
}

//! Changes bans: those of the cluster, or on a node without one its own.
use super::{
    Membership,
    errors::{NO_MEMBER, unknown},
};
use shoal_common::spawn_blocking;
use shoal_model::{BanAction, BanOutcome, BanRequest, ControlError, some_of};
use std::sync::Arc;

impl Membership {
    pub(super) async fn ban(&self, request: BanRequest) -> Result<BanOutcome, ControlError> {
        let lifts = matches!(request.action, BanAction::Lift { .. });
        let mut outcome = match self.member() {
            Some(member) => member.agent.change_bans(&request).await?,
            None if self.locked().is_some() || self.suspended().is_some() => {
                return Err(self.absent(NO_MEMBER));
            }
            None => BanOutcome::default(),
        };
        let (bans, host) = (Arc::clone(self.host.plane.bans()), self.host.daemon.hostname.clone());
        let locally = move || {
            // A member may have bans from before it joined.
            if lifts || !outcome.cluster {
                let own = bans.change_own(&request, &host)?;
                outcome.changed += own.changed;
                outcome.warnings.extend(own.warnings);
            }
            if lifts && let Some((client, wider)) = bans.find_covered(&request.clients) {
                outcome.warnings.push(format!("{client} stays banned, as a part of {wider}"));
            }
            if let Some(clients) = some_of(request.clients.iter()).filter(|_| outcome.changed > 0) {
                tracing::info!(clients, action = ?request.action, "bans are changed");
            }
            Ok(outcome)
        };
        spawn_blocking(locally).await.map_err(|error| unknown(error.into()))?
    }
}

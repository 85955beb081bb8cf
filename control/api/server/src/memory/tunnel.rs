//! An overlay with one reachable and one unreachable peer.
use super::MemorySwarm;
use crate::Tunnel;
use shoal_common::boxed;
use shoal_model::{ControlError, Overlay, OverlayPeer};

#[boxed]
impl Tunnel for MemorySwarm {
    async fn overlay(&self, probe: bool) -> Result<Overlay, ControlError> {
        let reachable = OverlayPeer {
            node: "beta".to_owned(),
            endpoint: "192.0.2.2:51820".parse().ok(),
            path: "direct".to_owned(),
            handshake_seconds: Some(41.3),
            round_trip_seconds: Some(0.000_25),
            loss: Some(0.0),
            mtu: Some(1_420),
            received_bytes: 2_000_000,
            sent_bytes: 1_000,
            received_bytes_per_second: 12_500_000.0,
            ..OverlayPeer::default()
        };
        let mut unreachable = OverlayPeer {
            node: "gamma".to_owned(),
            endpoint: "192.0.2.3:51820".parse().ok(),
            ..OverlayPeer::default()
        };
        if probe {
            unreachable.problems = unreachable.find_problems(1_420, false, 0);
        }
        Ok(Overlay {
            node: "alpha".to_owned(),
            mtu: 1_420,
            peers: vec![reachable, unreachable],
            ..Overlay::default()
        })
    }

    async fn all_overlays(&self) -> Result<Vec<Overlay>, ControlError> {
        let error = "node beta is not available".to_owned();
        let unavailable = Overlay { node: "beta".to_owned(), error, ..Overlay::default() };
        Ok(vec![unavailable, self.overlay(true).await?])
    }
}

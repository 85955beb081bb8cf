//! State of the overlay's peers on request. After a start the paths to them are probed once, so
//! that a port blocked by a firewall is logged before connections fail.
use super::Plane;
use crate::inspect;
use anyhow::Result;
use shoal_common::{boxed, tick};
use shoal_model::Overlay;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

/// Time between the two readings from which rates are calculated.
const RATE_PERIOD: Duration = Duration::from_secs(1);
/// Time between the first table with peers and the probes after a start. In this time the other
/// nodes receive this node as a peer.
const SETTLE_TIME: Duration = Duration::from_secs(5);

impl Plane {
    /// The overlay as the `shoal net` process sees it. With `probe_paths` the paths are probed and
    /// their problems listed.
    #[boxed]
    pub async fn overlay(&self, node: &str, probe_paths: bool) -> Result<Overlay> {
        let mut net = self.net.connect().await?;
        let (before, start) = (net.status().await?, Instant::now());
        if probe_paths {
            self.test_plain_paths();
        }
        let plain_before = self.plain_paths();
        let now = match probe_paths {
            true => net.probe_paths().await?,
            false => {
                sleep(RATE_PERIOD).await;
                net.status().await?
            }
        };
        let (plain, between) = (self.plain_paths(), start.elapsed());
        let mut overlay = inspect::overlay(node, &before, &now, between, probe_paths);
        for peer in &mut overlay.peers {
            let Some(path) = plain.get(&peer.public_key) else { continue };
            let (was, is) =
                (plain_before.get(&peer.public_key).unwrap_or(path).reading, path.reading);
            let rate = |is: u64, was| is.saturating_sub(was) as f64 / between.as_secs_f64();
            peer.plain = path.is_usable;
            peer.received_bytes += is.received;
            peer.sent_bytes += is.sent;
            peer.received_bytes_per_second += rate(is.received, was.received);
            peer.sent_bytes_per_second += rate(is.sent, was.sent);
            if let Some(remedy) = &path.remedy {
                let what = "WireGuard is used instead of the plain path";
                peer.problems.push(format!("{what}: {remedy}"));
            }
        }
        Ok(overlay)
    }

    /// The longest measured round trip to another node, a second at most. Zero if none is known.
    pub fn longest_round_trip(&self) -> Duration {
        let longest =
            self.status.lock().peers.iter().filter_map(|p| p.round_trip).fold(0.0, f64::max);
        Duration::from_secs_f64(longest.min(1.0))
    }

    /// Probes the paths once, as soon as there are other nodes, and logs their problems.
    #[boxed]
    pub async fn log_path_problems(self: Arc<Plane>, node: String) {
        while self.net_status().peers.is_empty() {
            tick(SETTLE_TIME).await;
        }
        sleep(SETTLE_TIME).await;
        match self.overlay(&node, true).await {
            Ok(overlay) => {
                for peer in overlay.peers {
                    for problem in peer.problems {
                        tracing::warn!(
                            peer = peer.node,
                            problem,
                            "the overlay path to a node has a problem"
                        );
                    }
                }
            }
            Err(error) => {
                tracing::warn!(%error, "cannot probe the overlay paths to the other nodes");
            }
        }
    }
}

//! State of the overlay's peers on request.
use super::Plane;
use crate::inspect;
use anyhow::Result;
use shoal_common::boxed;
use shoal_model::Overlay;
use std::{collections::BTreeSet, time::Duration};
use tokio::time::{Instant, sleep};

/// Time between the two readings from which rates are calculated.
const RATE_PERIOD: Duration = Duration::from_secs(1);

impl Plane {
    /// Notes where the session has reached a manager, if that is not its advertised address.
    pub fn set_found_manager(&self, found: Option<crate::FoundManager>) {
        self.core.change(|state| state.handle_found_manager(found));
    }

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
            self.net_status().peers.iter().filter_map(|p| p.round_trip).fold(0.0, f64::max);
        Duration::from_secs_f64(longest.min(1.0))
    }

    /// The public keys of the peers that run the tasks with these ids, unless they are silent.
    pub fn responsive_peers_of(&self, tasks: &BTreeSet<&str>) -> BTreeSet<String> {
        self.core.read().responsive_peers_of(tasks)
    }

    /// The overlay with only the peers whose paths may have a problem, by the last status.
    pub fn suspect_paths(&self) -> Overlay {
        inspect::suspect_paths(&self.net_status())
    }

    /// The same after a new measurement of the paths to these peers.
    #[boxed]
    pub async fn measure_paths(&self, public_keys: BTreeSet<String>) -> Result<Overlay> {
        let status = self.net.connect().await?.probe_paths_to(public_keys).await?;
        // Otherwise the last status would contradict the result for up to a second.
        self.check_net().await;
        Ok(inspect::suspect_paths(&status))
    }
}

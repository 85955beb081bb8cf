//! Nodes that do not answer, and sockets whose peer is gone.
use super::{NET_CHECK_INTERVAL, Plane};
use shoal_common::boxed;
use shoal_links::{Connected, LinksError, NetNs, Transport, destroy_sockets};
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::{Arc, Once},
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until},
};

/// Changes of the unresponsive nodes that are applied without a pause. Each rewrites the tables.
const CHANGE_BURST: u32 = 8;
/// After a burst, changes are collected for this long, so that flapping paths add little load.
const CHANGE_INTERVAL: Duration = Duration::from_secs(1);

/// Limits how often the unresponsive nodes are read, as a token bucket.
struct ChangePace {
    full_at: Instant,
}

impl ChangePace {
    /// Returns when the next change may be read.
    fn handle_change(&mut self, now: Instant) -> Instant {
        self.full_at = self.full_at.max(now) + CHANGE_INTERVAL;
        now + (self.full_at - now).saturating_sub(CHANGE_INTERVAL * (CHANGE_BURST - 1))
    }
}

impl Plane {
    /// Follows which nodes are unresponsive. Meanwhile this node does not use their tasks as
    /// backends. It reacts sooner than the manager, which first has to mark the nodes as down.
    /// Never returns.
    #[boxed]
    pub async fn watch_unresponsive_nodes(self: Arc<Self>) {
        let mut pace = ChangePace { full_at: Instant::now() };
        loop {
            if let Ok(mut client) = self.net.connect().await {
                let mut known = BTreeSet::from_iter(self.core.read().node.silent.keys().cloned());
                while let Ok(unresponsive) = client.unresponsive_peers(&known).await {
                    if unresponsive != known {
                        self.log_changes(&known, &unresponsive);
                        let now = Instant::now().into_std();
                        self.core.change(|state| state.handle_silent_peers(&unresponsive, now));
                        self.core.publish_silent_peers();
                        known = unresponsive;
                        sleep_until(pace.handle_change(Instant::now())).await;
                    }
                }
                // The connection was closed, because the process has ended. This starts another
                // process, before which no packet is forwarded.
                self.check_net().await;
            }
            // Pause, in case the process ends again immediately.
            sleep(NET_CHECK_INTERVAL).await;
        }
    }

    /// The node ids of the unresponsive nodes.
    pub fn silent_peers(&self) -> watch::Receiver<BTreeSet<String>> {
        self.core.silent_peers()
    }

    fn log_changes(&self, before: &BTreeSet<String>, now: &BTreeSet<String>) {
        let table = Arc::clone(&self.core.read().table);
        let names = |keys: BTreeSet<String>| {
            let peers = table.peers.iter().filter(|peer| keys.contains(&peer.public_key));
            Vec::from_iter(peers.map(|peer| peer.hostname.as_str())).join(",")
        };
        let silent = names(now - before);
        if !silent.is_empty() {
            tracing::warn!(node = silent, "a node does not respond; its tasks are avoided");
        }
        let returned = names(before - now);
        if !returned.is_empty() {
            tracing::info!(node = returned, "a node is responding again");
        }
    }

    /// Closes containers' sockets whose peer is gone for good. So clients reconnect at once, and do
    /// not wait for TCP's timeout. If closing fails, the sockets stay open until that timeout.
    pub(super) fn close_sockets(&self, generation: u64) {
        let Ok(gone) = self.with_lb(|lb| Ok(lb.take_removed_addresses())) else { return };
        // After a start no task is known yet, so missing tasks are not gone.
        if gone.is_empty() || generation == 0 {
            return;
        }
        let namespaces: Vec<PathBuf> =
            self.core.read().local.values().map(|endpoint| endpoint.netns.clone()).collect();
        let unwanted = |c: &Connected| {
            if c.transport != Transport::Tcp {
                return gone.contains(&c.peer.ip());
            }
            let is_stranded = self.with_lb(|lb| {
                let backend = lb.backend_of(c.local, c.peer);
                Ok(gone.contains(&backend) && !lb.is_waiting(c.local, c.peer))
            });
            is_stranded.unwrap_or_default()
        };
        for path in namespaces {
            close_in(&path, "whose peer is gone", unwanted);
        }
    }
}

/// Closes the unwanted sockets of a network namespace. `which` describes them for the log.
pub(super) fn close_in(path: &Path, which: &str, unwanted: impl Fn(&Connected) -> bool + Send) {
    let closed = NetNs::open(path)
        .and_then(|netns| netns.run_in(|| destroy_sockets(unwanted)))
        .and_then(|closed| closed);
    match closed {
        Ok(0) | Err(LinksError::NoNetNs { .. }) => {}
        Ok(sockets) => tracing::info!(netns = %path.display(), sockets, "closed sockets {which}"),
        Err(error @ LinksError::NoDestroy) => {
            static LOGGED: Once = Once::new();
            LOGGED.call_once(|| {
                tracing::warn!("connections to lost tasks stay open until TCP times out: {error}");
            });
        }
        Err(error) => tracing::warn!(netns = %path.display(), %error, "cannot close sockets"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flapping_paths_change_the_table_once_a_second_and_a_later_failure_at_once() {
        let start = Instant::now();
        let mut pace = ChangePace { full_at: start };
        let mut now = start;
        for _ in 1..CHANGE_BURST {
            assert_eq!(pace.handle_change(now), start);
        }
        for _ in 0..60 {
            now = pace.handle_change(now);
        }
        assert_eq!(now - start, Duration::from_secs(60));
        now += CHANGE_INTERVAL * 2;
        assert_eq!(pace.handle_change(now), now);
    }
}

//! Servers of the host whose clients the routing mesh takes. Pure.
use shoal_model::NodeHealth;
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

/// Listing the host's sockets scans a large table of the kernel, which an idle node should seldom do. A
/// server that starts after its port was published is therefore found this much later.
const QUIET_INTERVAL: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(super) struct HiddenServers {
    /// The ports of the last comparison, and its time.
    compared: BTreeSet<u16>,
    compared_at: Option<Instant>,
    has_found: bool,
}

impl HiddenServers {
    /// Returns those of the mesh's TCP ports at which a program of the host listens.
    pub(super) fn update(
        &mut self,
        published: BTreeSet<u16>,
        listening: impl FnOnce() -> BTreeSet<u16>,
        now: Instant,
    ) -> Vec<u16> {
        let is_due = self.has_found
            || !published.is_subset(&self.compared)
            || self.compared_at.is_some_and(|at| now >= at + QUIET_INTERVAL);
        let mut hidden = Vec::new();
        if is_due && !published.is_empty() {
            hidden.extend(listening().intersection(&published).take(NodeHealth::MAX_ENTRIES));
            tracing::debug!(?hidden, "compared the published ports with the host's servers");
            self.compared_at = Some(now);
        }
        self.compared = published;
        self.has_found = !hidden.is_empty();
        hidden
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hosts_sockets_are_listed_for_new_ports_while_a_server_is_hidden_and_seldom_otherwise() {
        let start = Instant::now();
        let mut servers = HiddenServers::default();
        let not_listed = || panic!("the sockets were listed");
        assert!(servers.update([].into(), not_listed, start).is_empty());
        assert!(servers.update([80].into(), || [22].into(), start).is_empty());
        assert!(servers.update([80].into(), not_listed, start).is_empty());
        for _ in 0..2 {
            assert_eq!(servers.update([22, 80].into(), || [22, 25].into(), start), [22]);
        }
        assert!(servers.update([22, 80].into(), || [25].into(), start).is_empty());
        assert!(servers.update([80].into(), not_listed, start).is_empty());
        assert_eq!(servers.update([80].into(), || [80].into(), start + QUIET_INTERVAL), [80]);
    }
}

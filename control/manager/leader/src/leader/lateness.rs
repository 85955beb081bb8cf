//! Gives all nodes more time when many are late at once. Pure.
//!
//! Hosts rarely fail together. It is more likely that the leader, its network or a shared machine is
//! overloaded, and replacing tasks would add to that load. A few nodes cannot cause an allowance, so
//! small clusters and single failures keep the usual timeouts.
use shoal_decisions::HEARTBEAT;
use shoal_model::Timestamp;
use std::{collections::BTreeMap, time::Duration};

/// Late heartbeats show overload if they come from this many nodes, and from a tenth of all.
const MIN_LATE_NODES: usize = 5;
/// How long a late heartbeat counts.
const MEMORY: Duration = Duration::from_secs(15);
/// The slowest node of an overloaded cluster may be this many times later than those nodes.
const DELAY_FACTOR: u32 = 8;
/// A dead node is noticed at most this much later, even if the overload never ends.
const MAX_ALLOWANCE: Duration = Duration::from_secs(60);

/// Silence alone counts only from this many nodes, and from more than half of all. The loss of a
/// rack or of one zone in three is therefore handled at once.
const MIN_SILENT_NODES: usize = 10;
/// The allowance in that case. It covers the restart of a switch.
const SILENCE_ALLOWANCE: Duration = Duration::from_secs(40);

/// The nodes that are not down, in one round of the watchdog.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Census {
    pub(super) nodes: usize,
    /// Those for which [`Lateness::is_late`] holds.
    pub(super) late: usize,
}

struct LateHeartbeat {
    delay: Duration,
    received: Timestamp,
}

pub(super) struct Lateness {
    /// Time between a node's heartbeats.
    pub(super) interval: Duration,
    /// Each node's last late heartbeat within [`MEMORY`].
    recent: BTreeMap<String, LateHeartbeat>,
    allowance: Duration,
}

impl Default for Lateness {
    fn default() -> Lateness {
        Lateness { interval: HEARTBEAT, recent: BTreeMap::new(), allowance: Duration::ZERO }
    }
}

impl Lateness {
    /// Records a message that has ended this much silence.
    pub(super) fn handle_message(&mut self, node: &str, silence: Duration, now: Timestamp) {
        if silence >= self.interval * 2 {
            let heartbeat = LateHeartbeat { delay: silence - self.interval, received: now };
            self.recent.insert(node.to_owned(), heartbeat);
        }
    }

    /// Whether the node's heartbeat is overdue, or recently was. Nodes that are cut off together
    /// are all overdue before the first is down.
    pub(super) fn is_late(&self, node: &str, silence: Duration) -> bool {
        silence >= self.interval * 3 / 2 || self.recent.contains_key(node)
    }

    /// Returns how much longer than usual nodes may be silent in this round of the watchdog.
    pub(super) fn handle_round(&mut self, census: Census, now: Timestamp) -> Duration {
        self.recent.retain(|_, heartbeat| now.since(heartbeat.received) < MEMORY);
        let mut delays: Vec<Duration> = self.recent.values().map(|late| late.delay).collect();
        delays.sort_unstable();
        let many = MIN_LATE_NODES.max(census.nodes / 10);
        let mut wanted = match delays.iter().nth_back(many - 1) {
            Some(delay) => (*delay * DELAY_FACTOR).min(MAX_ALLOWANCE),
            None => Duration::ZERO,
        };
        if census.late >= MIN_SILENT_NODES && census.late > census.nodes / 2 {
            wanted = wanted.max(SILENCE_ALLOWANCE);
        }
        if self.allowance.is_zero() && !wanted.is_zero() {
            tracing::warn!(
                late = census.late,
                allowance = ?wanted,
                "many nodes are late at once; waiting longer before marking nodes down"
            );
        }
        // It shrinks in steps, so that a silent node's tunnel is checked before the node is lost.
        self.allowance = wanted.max(self.allowance.saturating_sub(self.interval));
        self.allowance
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Timestamp = Timestamp(0);

    fn after_late_heartbeats(nodes: usize, silence_seconds: u64) -> Lateness {
        let mut lateness = Lateness::default();
        for node in 0..nodes {
            lateness.handle_message(&node.to_string(), Duration::from_secs(silence_seconds), START);
        }
        lateness
    }

    #[test]
    fn only_the_silence_of_most_nodes_of_a_large_cluster_counts() {
        let allowance =
            |late, nodes| Lateness::default().handle_round(Census { nodes, late }, START);
        assert_eq!(allowance(8, 9), Duration::ZERO);
        assert_eq!(allowance(50, 100), Duration::ZERO);
        assert_eq!(allowance(51, 100), SILENCE_ALLOWANCE);
    }

    #[test]
    fn the_allowance_follows_the_delay_of_a_tenth_of_the_nodes_up_to_its_limit() {
        let allowance = |late, silence| {
            let census = Census { nodes: 100, late };
            after_late_heartbeats(late, silence).handle_round(census, START).as_secs()
        };
        assert_eq!([1, 2, 4, 600].map(|silence| allowance(10, silence)), [0, 8, 24, 60]);
        assert_eq!(allowance(9, 600), 0);
    }

    #[test]
    fn the_allowance_ends_in_steps_once_heartbeats_are_on_time() {
        let mut lateness = after_late_heartbeats(10, 2);
        let census = Census { nodes: 100, late: 0 };
        lateness.handle_round(census, START);
        for seconds in [7, 6, 5, 4, 3, 2, 1, 0, 0] {
            assert_eq!(lateness.handle_round(census, START.after(MEMORY)).as_secs(), seconds);
        }
    }
}

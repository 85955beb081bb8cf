//! Finds the nodes whose heartbeats suggest that they are far from the leader. Only then are round
//! trips measured, so a cluster on one LAN pays nothing for sites.
use shoal_model::{SAME_SITE, Timestamp};
use std::{collections::BTreeMap, time::Duration};

/// Slow heartbeats in a row that are needed of a node that has never sent a quick one.
const FIRST_STREAK: u32 = 3;
/// The same for other nodes, whose heartbeats are more likely to be held up by load.
const LATER_STREAK: u32 = 60;
/// In a larger cluster, every node needs the long streak. After an election, all nodes return at
/// once and hold each other up.
const FEW_NODES: usize = 32;
/// How long slow heartbeats count for nothing after a measurement has contradicted them.
const EXCUSE: Duration = Duration::from_secs(3_600);

#[derive(Debug, Default)]
pub(super) struct Heartbeats {
    /// By node id.
    lines: BTreeMap<String, Line>,
    /// What the leader's load may add to a heartbeat now.
    leader_delay: Duration,
}

#[derive(Debug, Default)]
struct Line {
    slow_streak: u32,
    was_quick: bool,
    excused_until: Option<Timestamp>,
}

impl Line {
    fn is_suspect(&self, nodes: usize, now: Timestamp) -> bool {
        let needed = if self.was_quick || nodes > FEW_NODES { LATER_STREAK } else { FIRST_STREAK };
        self.slow_streak >= needed && self.excused_until.is_none_or(|until| now >= until)
    }
}

impl Heartbeats {
    /// The heartbeats of the leader's own node cross no network, so they show only its load.
    pub(super) fn handle_own_round_trip(&mut self, round_trip: Duration) {
        self.leader_delay = if round_trip > SAME_SITE { round_trip } else { Duration::ZERO };
    }

    pub(super) fn handle_round_trip(&mut self, node: &str, round_trip: Duration) {
        let line = self.lines.entry(node.to_owned()).or_default();
        if round_trip > SAME_SITE + self.leader_delay {
            line.slow_streak = line.slow_streak.saturating_add(1);
        } else if round_trip <= SAME_SITE {
            line.slow_streak = 0;
            line.was_quick = true;
        }
    }

    /// Notes that the node was measured to be near the leader.
    pub(super) fn excuse(&mut self, node: &str, now: Timestamp) {
        if let Some(line) = self.lines.get_mut(node) {
            line.excused_until = Some(now.after(EXCUSE));
        }
    }

    pub(super) fn is_suspect(&self, node: &str, now: Timestamp) -> bool {
        self.lines.get(node).is_some_and(|line| line.is_suspect(self.len(), now))
    }

    pub(super) fn was_quick(&self, node: &str) -> bool {
        self.lines.get(node).is_some_and(|line| line.was_quick)
    }

    pub(super) fn suspects(&self, now: Timestamp) -> impl Iterator<Item = &String> {
        self.lines
            .iter()
            .filter(move |(_, line)| line.is_suspect(self.len(), now))
            .map(|(node, _)| node)
    }

    pub(super) fn len(&self) -> usize {
        self.lines.len()
    }

    pub(super) fn retain(&mut self, exists: impl Fn(&str) -> bool) {
        self.lines.retain(|node, _| exists(node));
    }
}

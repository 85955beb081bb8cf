//! Finds the nodes whose heartbeats suggest that they are far from the leader. Only then are round
//! trips measured, so a cluster on one LAN pays nothing for sites.
use shoal_model::{SAME_SITE, Timestamp};
use std::{collections::BTreeMap, time::Duration};

/// Slow heartbeats in a row that are needed of a node that has never sent a quick one.
const FIRST_STREAK: u32 = 3;
/// The same for other nodes, whose heartbeats are more likely to be held up by load.
const LATER_STREAK: u32 = 60;
/// How long slow heartbeats count for nothing after a measurement has contradicted them.
const EXCUSE: Duration = Duration::from_secs(3_600);

/// By node id.
#[derive(Debug, Default)]
pub(super) struct Heartbeats(BTreeMap<String, Line>);

#[derive(Debug, Default)]
struct Line {
    slow_streak: u32,
    was_quick: bool,
    excused_until: Option<Timestamp>,
}

impl Line {
    fn is_suspect(&self, now: Timestamp) -> bool {
        let needed = if self.was_quick { LATER_STREAK } else { FIRST_STREAK };
        self.slow_streak >= needed && self.excused_until.is_none_or(|until| now >= until)
    }
}

impl Heartbeats {
    pub(super) fn handle_round_trip(&mut self, node: &str, round_trip: Duration) {
        let line = self.0.entry(node.to_owned()).or_default();
        if round_trip > SAME_SITE {
            line.slow_streak = line.slow_streak.saturating_add(1);
        } else {
            line.slow_streak = 0;
            line.was_quick = true;
        }
    }

    /// Notes that the node was measured to be near the leader.
    pub(super) fn excuse(&mut self, node: &str, now: Timestamp) {
        if let Some(line) = self.0.get_mut(node) {
            line.excused_until = Some(now.after(EXCUSE));
        }
    }

    pub(super) fn is_suspect(&self, node: &str, now: Timestamp) -> bool {
        self.0.get(node).is_some_and(|line| line.is_suspect(now))
    }

    pub(super) fn suspects(&self, now: Timestamp) -> impl Iterator<Item = &String> {
        self.0.iter().filter(move |(_, line)| line.is_suspect(now)).map(|(node, _)| node)
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn retain(&mut self, exists: impl Fn(&str) -> bool) {
        self.0.retain(|node, _| exists(node));
    }
}

//! Chooses the nodes whose round trip is measured next. The engine measures only paths with traffic,
//! so an avoided node would otherwise stay far forever. Pure.
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// Nodes in one measurement. The others wait for a later one.
const BATCH: usize = 16;
/// Time between two batches of repeated measurements.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);

/// A node with a task of a service that prefers near tasks.
pub(crate) struct Candidate {
    pub(crate) public_key: String,
    pub(crate) is_measured: bool,
}

pub(crate) struct ProbeSchedule {
    /// When each node was last chosen, by its public key.
    chosen: BTreeMap<String, Instant>,
    next_refresh: Instant,
}

impl ProbeSchedule {
    pub(crate) fn new(now: Instant) -> ProbeSchedule {
        ProbeSchedule { chosen: BTreeMap::new(), next_refresh: now + REFRESH_INTERVAL }
    }

    /// The public keys to measure now: new nodes at once, the others in turn.
    pub(crate) fn poll_batch(
        &mut self,
        mut nodes: Vec<Candidate>,
        now: Instant,
    ) -> BTreeSet<String> {
        if now >= self.next_refresh {
            self.next_refresh = now + REFRESH_INTERVAL;
            let present: BTreeSet<&String> = nodes.iter().map(|node| &node.public_key).collect();
            self.chosen.retain(|key, _| present.contains(key));
            nodes.sort_by_key(|node| self.chosen.get(&node.public_key).copied());
        } else {
            nodes.retain(|node| !node.is_measured && !self.chosen.contains_key(&node.public_key));
        }
        let batch = BTreeSet::from_iter(nodes.into_iter().take(BATCH).map(|node| node.public_key));
        self.chosen.extend(batch.iter().map(|key| (key.clone(), now)));
        batch
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unmeasured_nodes_are_tried_once_and_then_all_take_turns() {
        let node =
            |number| Candidate { public_key: format!("{number}"), is_measured: number >= 20 };
        let nodes = || (0..48).map(node).collect();
        let start = Instant::now();
        let mut schedule = ProbeSchedule::new(start);
        for expected in [16, 4, 0] {
            assert_eq!(schedule.poll_batch(nodes(), start).len(), expected);
        }
        let mut refreshed = BTreeSet::new();
        for round in 1..=3 {
            let now = start + REFRESH_INTERVAL * round;
            refreshed.extend(schedule.poll_batch(nodes(), now));
            assert!(schedule.poll_batch(nodes(), now).is_empty());
        }
        assert_eq!(refreshed.len(), 48);
    }
}

//! When the leader updates nodes. Pure.
//!
//! A message and its acknowledgement cost the leader more than the rows in it. So the more nodes an update
//! has reached, the longer the next one collects changes. A change after a quiet time is sent at once.
use std::time::Duration;
use tokio::time::Instant;

/// Time after an update for each node that it has affected, and its bounds. The longest is a twentieth of
/// the time for which a task waits for its release.
const PER_AFFECTED: Duration = Duration::from_micros(500);
const MIN_INTERVAL: Duration = Duration::from_millis(20);
const MAX_INTERVAL: Duration = Duration::from_millis(250);

/// Time between two updates for all nodes, per session: ten thousand nodes get one a second. Without it,
/// every node would get a message for every other node that joins.
const COMMON_PER_SESSION: Duration = Duration::from_micros(100);
/// The same if only the list of subnets has changed. A node on such a network gets it with its task.
const SUBNETS_PER_SESSION: Duration = Duration::from_millis(2);
const MAX_COMMON_INTERVAL: Duration = Duration::from_secs(5);

/// Time from an update that has affected so many nodes to the next one.
pub(super) fn interval(affected: usize) -> Duration {
    times(PER_AFFECTED, affected).clamp(MIN_INTERVAL, MAX_INTERVAL)
}

fn times(each: Duration, count: usize) -> Duration {
    each * u32::try_from(count).unwrap_or(u32::MAX)
}

/// The updates for all nodes.
#[derive(Default)]
pub(super) struct CommonUpdates {
    last: Option<Instant>,
    /// `None`: nothing has changed since the last one.
    pub(super) due: Option<Instant>,
}

impl CommonUpdates {
    pub(super) fn handle_change(&mut self, only_subnets: bool, sessions: usize, now: Instant) {
        let each = if only_subnets { SUBNETS_PER_SESSION } else { COMMON_PER_SESSION };
        let due =
            self.last.map_or(now, |last| last + times(each, sessions).min(MAX_COMMON_INTERVAL));
        self.due = Some(self.due.map_or(due, |other| other.min(due)));
    }

    /// Whether all nodes are to be updated now.
    pub(super) fn poll(&mut self, now: Instant) -> bool {
        let is_due = self.due.is_some_and(|due| due <= now);
        if is_due {
            (self.last, self.due) = (Some(now), None);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_updates_of_many_nodes_delay_the_next_one() {
        assert_eq!(
            [0, 40, 200, 10_000].map(|nodes| interval(nodes).as_millis()),
            [20, 20, 100, 250]
        );
    }

    #[test]
    fn subnets_wait_longer_than_other_changes_and_delay_none() {
        let (mut updates, start) = (CommonUpdates::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        updates.handle_change(true, 1_000, start);
        assert!(updates.poll(start));
        for (only_subnets, due) in [(true, 2_000), (false, 100), (true, 100)] {
            updates.handle_change(only_subnets, 1_000, at(1));
            assert_eq!(updates.due, Some(at(due)));
        }
        assert_eq!([99, 100, 3_000].map(|ms| updates.poll(at(ms))), [false, true, false]);
    }
}

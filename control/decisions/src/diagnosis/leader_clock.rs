//! Signs of a wrong clock on the leader that need no other node's report, which it may prevent.
use super::{finding, list, reports::span};
use crate::protection::utc;
use shoal_model::{Fault, Finding, Node, NodeState, Severity, State, Timestamp};
use std::time::Duration;

/// A smaller error is left to the comparison between nodes.
const MIN_ERROR: Duration = Duration::from_secs(90 * 60);
/// Times from the future may stay in the state for years, so a leader mentions them only this long.
const REPORTED_FOR: Duration = Duration::from_secs(86_400);

/// The leader's clock.
#[derive(Clone, Copy, Debug)]
pub struct LeaderClock<'a> {
    /// Host name of the leader.
    pub hostname: &'a str,
    /// What it shows.
    pub now: Timestamp,
    /// How long this manager has led.
    pub led_for: Duration,
    /// Lifetime of the nodes' certificates.
    pub lifetime: Duration,
}

impl LeaderClock<'_> {
    /// What the state says against this clock.
    pub fn finding(&self, state: &State) -> Option<Finding> {
        self.behind(state).or_else(|| self.ahead(state))
    }

    fn behind(&self, state: &State) -> Option<Finding> {
        let error = state.latest().since(self.now);
        if error < MIN_ERROR || self.led_for > REPORTED_FOR {
            return None;
        }
        let created = state.cluster.as_ref()?.meta.created;
        Some(if created.since(self.now) >= MIN_ERROR {
            let error = span(created.since(self.now));
            self.suspect(Severity::Warning, &format!("{error} before the cluster was created"))
        } else {
            let sign = format!(
                "{} before the cluster's last change: it is behind, or a manager's was ahead",
                span(error)
            );
            self.suspect(Severity::Notice, &sign)
        })
    }

    fn ahead(&self, state: &State) -> Option<Finding> {
        // A node renews its certificate long before the end, so it cannot expire while the node is up.
        let is_locked_out = |node: &&Node| {
            let begin = node.tls.as_ref().and_then(|tls| tls.since);
            let end = begin.map(|begin| begin.after(self.lifetime + MIN_ERROR));
            let down = node.down_since.map(|since| since.min(self.now));
            node.status.state == NodeState::Down && end.is_some_and(|end| Some(end) < down)
        };
        let names = Vec::from_iter(state.nodes.values().filter(is_locked_out).map(Node::hostname));
        let sign =
            format!("by which the certificates of {} have expired: it may be ahead", list(&names));
        (!names.is_empty()).then(|| self.suspect(Severity::Warning, &sign))
    }

    fn suspect(&self, severity: Severity, sign: &str) -> Finding {
        let what = format!("the leader's clock shows {}, {sign}", utc(self.now));
        let remedy = format!(
            "if that time is wrong, run a time service on {}; recovery is then automatic",
            self.hostname
        );
        finding(severity, Fault::ClockWrong, "cluster", what, remedy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{cluster_status, testing::World};
    use shoal_model::{NodeHealth, NodeTls};
    use std::sync::Arc;

    const DAY: Duration = Duration::from_secs(86_400);

    #[test]
    fn of_two_clocks_the_one_from_before_the_cluster_existed_is_blamed() {
        let world = World::with_database("");
        let reports = [("n1", 0), ("n2", 3_600)].map(|(node, clock_ahead_seconds)| {
            (node.to_owned(), Arc::new(NodeHealth { clock_ahead_seconds, ..NodeHealth::default() }))
        });
        let behind = Timestamp(world.now.0 - 3_600_000_000_000);
        let all = cluster_status(&world.state, &reports.into(), behind).findings;
        let wrong = all.iter().find(|found| found.fault == Fault::ClockWrong).unwrap();
        assert_eq!(wrong.object, "node host-n1");
    }

    #[test]
    fn a_clock_that_contradicts_the_state_is_named() {
        let mut world = World::with_database("");
        let right = world.now;
        let clock = LeaderClock { hostname: "a", now: right, led_for: DAY, lifetime: 90 * DAY };
        world.set_node("n2", |node| {
            node.tls = Some(NodeTls { since: Some(right), ..NodeTls::default() })
        });
        assert_eq!(clock.finding(&world.state), None);

        let behind = LeaderClock { now: Timestamp(right.0 - 3 * 3_600_000_000_000), ..clock };
        assert_eq!(behind.finding(&world.state).unwrap().severity, Severity::Warning);

        world.pass(400 * 86_400_000);
        world.lose("n2");
        let ahead = LeaderClock { now: world.now, ..clock }.finding(&world.state).unwrap();
        assert!(ahead.what.contains("host-n2 have expired"), "{ahead:?}");

        assert_eq!(clock.finding(&world.state).unwrap().severity, Severity::Notice);
        assert_eq!(LeaderClock { led_for: 2 * DAY, ..clock }.finding(&world.state), None);
    }
}

//! Nodes that have just come back. Their own reports, and those of their peers, still have the paths and
//! connections that failed while they were away.
use super::HealthReports;
use shoal_model::{NodeHealth, State, Task, Timestamp};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// Within this time after a node's return its paths are measured and reported anew, also by nodes of
/// earlier versions.
const PATH_TIME: Duration = Duration::from_secs(20);
/// Within this time the longest ejection has ended, and that was reported.
const EJECTION_TIME: Duration = Duration::from_secs(75);
/// Connections may still fail for this time, until the node has its table and its tunnels.
const SETTLING_TIME: Duration = Duration::from_secs(5);

/// When nodes that were down have returned, by their ids.
#[derive(Debug, Default)]
pub struct Returns(BTreeMap<String, Timestamp>);

impl Returns {
    /// Notes that a node is back.
    pub fn handle_return(&mut self, node: &str, now: Timestamp) {
        self.0.insert(node.to_owned(), now);
    }

    /// Removes from the reports what is left over from the time in which a node was away.
    pub fn excuse(&mut self, state: &State, reports: &mut HealthReports, now: Timestamp) {
        self.0.retain(|_, at| *at <= now && now.since(*at) < EJECTION_TIME);
        if !self.0.is_empty() {
            for (node, health) in reports {
                self.excuse_report(state, node, Arc::make_mut(health), now);
            }
        }
    }

    fn excuse_report(&self, state: &State, node: &str, health: &mut NodeHealth, now: Timestamp) {
        let returned = |other: Option<&str>| {
            self.0.get(node).max(other.and_then(|other| self.0.get(other))).copied()
        };
        health.paths.retain(|path| {
            let other = state.nodes_with_key(&path.public_key).next();
            returned(other).is_none_or(|at| now.since(at) >= PATH_TIME)
        });
        let ahead = health.clock_ahead_seconds.saturating_mul(1_000_000_000);
        let is_later = |time: Timestamp, task: &Task| {
            let time = Timestamp(time.0.saturating_sub(ahead));
            returned(task.occupied_node()).is_none_or(|at| time > at.after(SETTLING_TIME))
        };
        health
            .ejected
            .retain(|one| state.tasks.get(&one.task).is_some_and(|task| is_later(one.since, task)));
        let avoided = &mut health.traffic.avoided;
        avoided
            .retain(|one| state.tasks.get(&one.task).is_some_and(|task| is_later(one.since, task)));
        health.traffic.overloaded.retain(|one| {
            state.tasks_of_service(&one.service).all(|task| is_later(one.since, task))
        });
        health.failing_ports.retain(|one| {
            state.tasks_of_service(&one.service).all(|task| is_later(one.last, task))
        });
    }
}

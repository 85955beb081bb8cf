//! The loops around the survey of sites and the observed calls, like `sites.rs` and `callees.rs` in
//! `control/manager/leader/src/leader`.
use super::{Waiter, World};
use crate::log::Author;
use shoal_decisions::{ObservedCalls, SiteSurvey};
use shoal_model::Timestamp;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);

/// The cores of one term.
pub(super) struct SiteTask {
    survey: SiteSurvey,
    pub(super) calls: ObservedCalls,
    next_round: Timestamp,
}

impl World {
    pub(super) fn survey_sites(&mut self, m: usize) {
        let now = self.uptime();
        let state = &self.peers[m].state;
        let Some(lines) = &mut self.geography else { return };
        let Some(leadership) = &mut self.leaderships[m] else { return };
        let task = leadership.sites.get_or_insert_with(|| SiteTask {
            survey: SiteSurvey::new(self.agents[m].node_id.clone()),
            calls: ObservedCalls::default(),
            next_round: now,
        });
        if now < task.next_round {
            return;
        }
        task.next_round = now.after(INTERVAL);
        let host_of = |node: &str| self.agents.iter().position(|agent| agent.node_id == node);
        let mut measure =
            |from: &str, to: &str| lines.round_trip(host_of(from)?, host_of(to)?, self.now);
        for node in leadership.sessions.keys() {
            if let Some(round_trip) = measure(&self.agents[m].node_id, node) {
                task.survey.handle_heartbeat(node, round_trip);
            }
        }
        for probe in task.survey.poll_probes(state, now) {
            if !leadership.sessions.contains_key(&probe.landmark) {
                task.survey.handle_failure(&probe, now);
                continue;
            }
            let nodes = probe.nodes.iter();
            let round_trips =
                nodes.filter_map(|node| Some((node.clone(), measure(&probe.landmark, node)?)));
            task.survey.handle_round_trips(&probe, &round_trips.collect(), now);
        }
        let all = [task.survey.poll_changes(state, now), task.calls.poll_changes(state, now)];
        for changes in all.into_iter().filter(|changes| !changes.is_empty()) {
            self.propose(m, Author::Manager, changes, Waiter::Ignored);
        }
    }
}

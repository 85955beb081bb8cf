//! The leader's cores that read the nodes' reports of traffic.
use super::{Waiter, World};
use crate::{event::Event, log::Author, time::MS, traffic::TrafficReport};

impl World {
    /// A node's report arrives.
    pub(super) fn handle_traffic(&mut self, m: usize, node: &str, report: &TrafficReport) {
        self.scaler_takes(m, report);
        self.note("traffic", m as u64, (node.len() + report.cpu.len()) as u64);
        let now = self.uptime();
        let Some(leadership) = &mut self.leaderships[m] else { return };
        leadership.judge.handle_traffic(&self.peers[m].state, &report.traffic, now);
        leadership.judge.handle_calls(&self.peers[m].state, &report.calls, now);
        if let Some(sites) = &mut leadership.sites {
            sites.calls.handle_report(&self.peers[m].state, &report.sampled_calls, now);
        }
    }

    /// The cores decide, as long as the term lasts. Only a simulation with traffic has this event.
    pub(crate) fn follow_traffic(&mut self, m: usize, leadership: u64) {
        if self.requests.is_none() || self.leadership(m, leadership).is_none() {
            return;
        }
        self.scale(m);
        self.survey_sites(m);
        self.after(250 * MS, Event::FollowTraffic { m, leadership });
        self.judge_updates(m);
    }

    /// Like `control/manager/leader/src/leader/verdicts.rs`.
    fn judge_updates(&mut self, m: usize) {
        let now = self.uptime();
        let Some(leadership) = &mut self.leaderships[m] else { return };
        for change in leadership.judge.poll_changes(&self.peers[m].state, now) {
            self.propose(m, Author::Manager, vec![change], Waiter::Ignored);
        }
    }
}

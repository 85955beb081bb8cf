//! The leader's cores that read the nodes' reports of traffic.
use super::World;
use crate::{event::Event, time::MS, traffic::TrafficReport};

impl World {
    /// A node's report arrives.
    pub(super) fn handle_traffic(&mut self, m: usize, node: &str, report: &TrafficReport) {
        self.scaler_takes(m, report);
        self.note("traffic", m as u64, (node.len() + report.cpu.len()) as u64);
    }

    /// The cores decide, as long as the term lasts. Only a simulation with traffic has this event.
    pub(crate) fn follow_traffic(&mut self, m: usize, leadership: u64) {
        if self.requests.is_none() || self.leadership(m, leadership).is_none() {
            return;
        }
        self.scale(m);
        self.after(250 * MS, Event::FollowTraffic { m, leadership });
    }
}

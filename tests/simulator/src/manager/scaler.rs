//! The loop around the scaler, like `control/manager/leader/src/leader/scaler.rs`.
use super::{Waiter, World};
use crate::{log::Author, traffic::TrafficReport};
use shoal_decisions::{RequestLoad, SCALE_INTERVAL, Scaler, Sight};
use shoal_model::{Change, Timestamp};
use std::time::Duration;

/// The scaler of one term.
#[derive(Default)]
pub(super) struct ScalerTask {
    core: Scaler,
    next_tick: Timestamp,
}

impl World {
    pub(super) fn scaler_takes(&mut self, m: usize, report: &TrafficReport) {
        let (now, state) = (self.uptime(), &self.peers[m].state);
        let Some(leadership) = &mut self.leaderships[m] else { return };
        let core = &mut leadership.scaler.core;
        core.follow(state, now);
        let period = Duration::from_micros(report.traffic.micros);
        for (id, counted) in &report.traffic.services {
            let busy = counted.demand();
            core.handle_requests(id, RequestLoad { period, busy, is_used: true }, now);
        }
        for (task, used) in &report.cpu {
            state.tasks.get(task).into_iter().for_each(|task| core.handle_cpu(task, *used, now));
        }
        let changes = core.poll_wakes(state);
        self.propose_replicas(m, changes);
    }

    pub(super) fn scale(&mut self, m: usize) {
        let (now, state) = (self.uptime(), &self.peers[m].state);
        let leadership = self.leaderships[m].as_mut();
        let Some(leadership) = leadership.filter(|l| l.scaler.next_tick <= now) else { return };
        let reporting = leadership.sessions.keys().cloned().collect();
        let ScalerTask { core, next_tick } = &mut leadership.scaler;
        *next_tick = now.after(SCALE_INTERVAL);
        core.follow(state, now);
        let changes = core.scale(state, &Sight { reporting, ..Sight::default() }, now);
        self.propose_replicas(m, changes);
    }

    fn propose_replicas(&mut self, m: usize, changes: Vec<Change>) {
        if !changes.is_empty() {
            self.propose(m, Author::Manager, changes, Waiter::Ignored);
        }
    }
}

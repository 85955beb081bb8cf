//! Restarts without a manager, like `control/node/agent/src/runner/offline.rs`.
use super::{Order, Stage};
use crate::{stats::Count, time::Ns, volumes::volume_of, world::World};
use shoal_decisions::offline::{Ended, Ending, restart_delay};
use std::{rc::Rc, time::Duration};

/// How a container has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum End {
    Exit(i64),
    Reboot,
}

impl World {
    pub(super) fn restart_or_report(&mut self, host: usize, task: &Rc<str>, end: End) {
        match self.offline_delay(host, task, end) {
            Some(delay) => self.step(host, task, Stage::Offline(end), delay),
            None => self.report_end(host, task, end),
        }
    }

    fn offline_delay(&self, host: usize, task: &str, end: End) -> Option<Ns> {
        let agent = &self.agents[host];
        if !self.config.works_offline || agent.is_connected() {
            return None;
        }
        let runner = agent.runners.get(task)?;
        let Order::Assigned(all, at) = &runner.order else { return None };
        let ended = Ended {
            assigned: &all.tasks[*at],
            ending: match end {
                End::Exit(0) => Ending::Complete,
                End::Exit(_) => Ending::Failed,
                End::Reboot => Ending::Reboot,
            },
            restarts: runner.restarts,
            has_unfenced_standby: false,
            has_files: self.supplies(host, task).is_ok(),
            offline_for: Duration::from_nanos(self.now - agent.offline_since),
        };
        restart_delay(ended).ok()?.as_nanos().try_into().ok()
    }

    /// No manager has responded during the delay.
    pub(super) fn restart_offline(&mut self, host: usize, task: &Rc<str>) {
        let agent = &mut self.agents[host];
        let Some(runner) = agent.runners.get_mut(task) else { return };
        runner.restarts += 1;
        self.stats.add(Count::OfflineRestarts);
        if runner.order.task().and_then(volume_of).is_some() {
            self.stats.add(Count::OfflineWriters);
        }
        agent.containers.remove(task);
        self.prepare(host, task);
    }
}

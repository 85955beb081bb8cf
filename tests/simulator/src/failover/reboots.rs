//! Power cuts after which the writer's host reaches no manager, and takeovers by hand meanwhile.
use super::{Night, VOLUME};
use crate::stats::Count;
use shoal_decisions::{
    offline::{Ended, Ending, restart_delay},
    standby,
};
use shoal_model::{AssignedTask, Task, TaskState, TaskStatus};
use std::time::Duration;

/// The longest time for which a host's line stays down after its power has returned, in ticks.
const MAX_OUTAGE: u64 = 150;

impl Night {
    /// The database ends with the power, and the line returns later.
    pub(super) fn cut_power_and_line(&mut self, index: usize, until: u64) {
        let host = &mut self.hosts[index];
        host.is_stopped = host.has_task;
        host.cut_until = until + self.rng.below(MAX_OUTAGE);
    }

    /// An operator has made sure that the writer's host is off, as the command asks.
    pub(super) fn take_over_by_hand(&mut self) {
        let writer = self.writer();
        let Some(leader) = &self.leader else { return };
        if self.tick >= self.hosts[writer].off_until || !self.rng.chance(50) {
            return;
        }
        if let Ok(changes) = standby::take_over(&self.state, &leader.standby, VOLUME, self.now()) {
            self.note("takeover-by-hand", writer);
            self.stats.add(Count::ManualTakeovers);
            self.apply(changes);
        }
    }

    /// Like `control/node/agent/src/runner/offline.rs`. With a lease, `Host::writes` waits for one.
    pub(super) fn restart_offline(&mut self, index: usize) {
        let host = &self.hosts[index];
        if !host.is_stopped || self.tick < host.off_until || host.is_led(self.tick) {
            return;
        }
        let duties = host.node.duties();
        let since_boot = Duration::from_secs(self.tick - host.off_until);
        let ended = Ended {
            assigned: &self.database(),
            ending: Ending::Reboot,
            restarts: 0,
            has_unfenced_standby: duties.with_standby().contains(VOLUME)
                && !duties.leased.contains(VOLUME),
            has_files: true,
            offline_for: Duration::ZERO,
        };
        if restart_delay(ended).is_ok_and(|delay| since_boot >= delay) {
            self.hosts[index].is_stopped = false;
            self.note("restart", index);
            self.stats.add(Count::OfflineRestartsWithStandby);
        }
    }

    /// The task, as its host has saved it.
    fn database(&self) -> AssignedTask {
        let service = &self.state.services["db"];
        let spec = service.spec.task_template.clone().expect("it has a mount").into();
        let status = TaskStatus::new(TaskState::Running, Default::default());
        let task = Task {
            name: "db.1.task".to_owned(),
            slot: 1,
            spec_version: service.spec_version,
            ..Task::new("task".to_owned(), service.id.clone(), spec, status)
        };
        AssignedTask {
            task,
            service_name: service.name().to_owned(),
            service_labels: Default::default(),
            service_removed: false,
            networks: Vec::new(),
            registry_auth: None,
            image_id: None,
            own_volumes: vec![VOLUME.to_owned()],
        }
    }
}

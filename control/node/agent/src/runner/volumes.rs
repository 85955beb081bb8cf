//! The start of a task that owns volumes.
use super::{Order, RunnerContext, Stop, check_stop, failed, stop_requested};
use crate::container::task_of;
use shoal_containers::{ContainerInfo, ContainerState, HealthStatus};
use shoal_decisions::starts::{Leaver, Obstacle, obstacle};
use shoal_model::{AssignedTask, TaskState, binds::is_system_path, data::DataId};
use std::{pin::pin, time::Duration};
use tokio::{sync::watch, time::sleep};

/// Time between two looks at an obstacle whose end nothing announces, such as a start that fails.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);

impl RunnerContext {
    /// Waits until the task's own volumes are current, and no task that is to stop has them.
    pub(super) async fn wait_for_volumes(
        &self,
        id: &str,
        orders: &mut watch::Receiver<Order>,
    ) -> Result<(), Stop> {
        let container = self.runtime.inspect(id).map_err(|error| failed(error.to_string()))?;
        let written = written_by(&container);
        let volumes = self.runtime.volumes();
        let (mut changes, mut reported) = (volumes.changes(), String::new());
        loop {
            let order = orders.borrow().clone();
            let Order::Assigned(assigned) = order else { return Err(Stop::Requested) };
            let has_data = !written.is_empty() || !assigned.own_volumes.is_empty();
            let others = if has_data { self.runtime.list() } else { Vec::new() };
            let leavers = Vec::from_iter(others.iter().filter_map(|other| self.leaver(other)));
            let predecessor = others.iter().find_map(|other| {
                let leaver = self.leaver(other)?;
                leaver.precedes(&written, self.is_orphan(task_of(other)?)).then_some(leaver)
            });
            let found = obstacle(&assigned, &leavers, |name| volumes.mark(name).superseded);
            let found = found.or(predecessor.as_ref().map(Obstacle::Writer));
            let leases = self.runtime.leases();
            let mut leased = assigned.own_volumes.iter().chain(&container.spec.storage_lease);
            let unleased = leased.find(|name| leases.has_ended(name));
            let found = found.or(unleased.map(|name| Obstacle::Lease(name)));
            let Some(message) = found.map(|found| found.to_string()) else {
                return check_stop(orders);
            };
            if message != reported {
                self.report(&assigned.task.id, TaskState::Ready, &message, None, None);
                reported = message;
            }
            tokio::select! {
                () = stop_requested(orders) => return Err(Stop::Requested),
                // Cannot fail: `volumes` holds the sender.
                _ = changes.changed() => {}
                () = sleep(LOOK_INTERVAL) => {}
            }
        }
    }

    /// Nothing serves in the place of a task whose volume has moved, so it is probed early. One with a
    /// new volume is not: a database may pass its check while it still sets itself up.
    pub(super) async fn wait_until_healthy(
        &self,
        assigned: &AssignedTask,
        id: &str,
        orders: &mut watch::Receiver<Order>,
    ) -> Result<(), Stop> {
        let (volumes, task) = (self.runtime.volumes(), &assigned.task.id);
        let has_moved = assigned.own_volumes.iter().any(|name| volumes.mark(name).has_moved());
        let mut healthy = pin!(self.wait_for_health(task, id, orders, HealthStatus::Healthy));
        tokio::select! {
            outcome = &mut healthy => outcome,
            () = self.runtime.probe_early(id), if has_moved => healthy.await,
        }
    }

    /// The order to stop may arrive later than the news of the service's removal.
    fn is_orphan(&self, task: &str) -> bool {
        !self.with_service.lock().contains(task)
    }

    fn leaver(&self, container: &ContainerInfo) -> Option<Leaver> {
        let task = task_of(container)?;
        if !self.is_orphan(task) && self.wanted.lock().contains(task) {
            return None;
        }
        let runs = container.state == ContainerState::Running;
        // The report is read later than the container's state, so it may be a step ahead.
        let reported = self.reports.get(task).map(|status| status.state);
        let starts = container.state == ContainerState::Created
            && matches!(reported, Some(TaskState::Starting | TaskState::Running));
        (runs || starts).then(|| Leaver {
            name: container.name.clone(),
            runs,
            volumes: written_by(container),
        })
    }
}

fn written_by(container: &ContainerInfo) -> Vec<DataId> {
    let writable = container.mounts.iter().filter(|mount| mount.read_write);
    let data = writable.filter_map(|mount| {
        let source = mount.source.to_string_lossy();
        match mount.kind {
            "volume" => Some(DataId::parse(&mount.name)),
            "bind" if !is_system_path(&source) => Some(DataId::parse(&source)),
            _ => None,
        }
    });
    data.collect()
}

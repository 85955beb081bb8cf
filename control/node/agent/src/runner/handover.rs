//! Delays the container of a task that needs something which its running predecessor still holds.
use super::{Order, RunnerContext, Stop, is_stop_order, stop_requested};
use shoal_model::{AssignedTask, Network, TaskState, binds::mounts_of, docker};
use shoal_volumes::LOCAL;
use std::time::Duration;
use tokio::{sync::watch, time::sleep};

/// Time between two checks of a predecessor that the managers no longer wait for.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

impl RunnerContext {
    /// Call this once the node has the task's image, files and secrets. If the container cannot be
    /// created beside the predecessor, this reports the task as prepared and waits for its turn.
    pub(super) async fn wait_for_handover(
        &self,
        assigned: &AssignedTask,
        orders: &mut watch::Receiver<Order>,
    ) -> Result<(), Stop> {
        let task = &assigned.task;
        let Some(predecessor) = task.replaces.as_deref() else { return Ok(()) };
        let is_here = self.plane.netns_of(predecessor).is_some();
        // Such a network may have only one address for the service.
        let needs_address = is_here && assigned.networks.iter().any(Network::is_node_local);
        // In a swap, a task of another service has them.
        let needs_ports = !task.host_ports.is_empty();
        let needs_volume = mounts_of(&task.spec).iter().any(is_of_plugin);
        if !needs_address && !needs_ports && !needs_volume && !task.lacks_addresses {
            return Ok(());
        }
        tracing::debug!(
            task = task.id,
            predecessor,
            needs_address,
            needs_ports,
            needs_volume,
            task.lacks_addresses,
            "creating the container only after its predecessor has ended"
        );
        self.report(&task.id, TaskState::Ready, "prepared", None, None);
        self.wait_for_start(orders).await?;
        while self.holds_network(predecessor) {
            tokio::select! {
                () = stop_requested(orders) => return Err(Stop::Requested),
                () = sleep(CHECK_INTERVAL) => {}
            }
        }
        if needs_address {
            // An ended task otherwise keeps its addresses for some seconds.
            self.plane.detach(predecessor).await;
        }
        Ok(())
    }

    fn holds_network(&self, task: &str) -> bool {
        let has_ended = self.reports.get(task).is_some_and(|status| status.state.is_terminal());
        self.plane.netns_of(task).is_some() && !has_ended
    }
}

/// Updates a task that was assigned before it had all of its addresses.
pub(super) async fn wait_for_addresses(
    assigned: &mut AssignedTask,
    orders: &mut watch::Receiver<Order>,
) -> Result<(), Stop> {
    if !assigned.task.lacks_addresses {
        return Ok(());
    }
    let is_decided = |order: &Order| {
        is_stop_order(order) || matches!(order, Order::Assigned(new) if !new.task.lacks_addresses)
    };
    let order = orders.wait_for(is_decided).await.map(|order| order.clone());
    match order {
        Ok(Order::Assigned(new)) if new.task.is_wanted() => {
            *assigned = *new;
            Ok(())
        }
        Ok(_) => Err(Stop::Requested),
        // The daemon ends, and cancels this runner.
        Err(_) => std::future::pending().await,
    }
}

/// A plugin may attach its volume to only one container at a time.
fn is_of_plugin(mount: &docker::Mount) -> bool {
    let driver = mount.volume_options.as_ref().and_then(|options| options.driver_config.as_ref());
    let name = driver.and_then(|driver| driver.name.as_deref());
    name.is_some_and(|name| !name.is_empty() && name != LOCAL)
}

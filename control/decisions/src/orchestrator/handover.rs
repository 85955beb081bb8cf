//! Keeps an old task running until its successor is prepared, where both cannot run at once.
//!
//! ```text
//! successor   created ─▶ placed ─▶ prepared ┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄▶ starts
//! old task    runs ┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄▶ stops ─▶ has ended
//! ```
//! The successor names the old task in [`Task::replaces`]. If the successor is rejected, the restart
//! policy applies to it, and the old task is not affected.
use super::{
    plan::Plan,
    shared_network::awaits_owner,
    slots::{Slots, live},
    updater::Settings,
};
use crate::{port_swaps, volumes::has_data};
use shoal_model::{
    NodeState, Service, Task, TaskState, UpdateStatus,
    bugs::{self, Bug},
};
use std::collections::BTreeSet;

/// Whether the old task must have stopped before its successor starts.
pub(super) fn stops_first(plan: &Plan<'_>, service: &Service, old: &Task) -> bool {
    // Two tasks at once would both write the slot's volume.
    !Settings::of(service).start_first || has_data(plan.state, service, old)
}

/// Whether the old task can keep serving while its successor is prepared.
pub(super) fn can_wait(plan: &Plan<'_>, old: &Task) -> bool {
    old.status.state == TaskState::Running && !plan.is_touched(old) && !plan.is_lost(old)
}

/// Whether `task` is the successor that `old` waits for.
pub(super) fn is_successor(task: &Task, old: &Task) -> bool {
    task.replaces.as_deref() == Some(&old.id)
}

/// Why a waiting successor can never start on its node, and has to be placed again.
pub(super) fn dead_end(plan: &Plan<'_>, task: &Task) -> Option<&'static str> {
    task.occupied_node()?;
    let keeps_port = |holder: &Task| {
        holder.is_wanted() && port_swaps::requests_port_of(plan.state, holder, task)
    };
    if task.desired == TaskState::Ready
        && port_swaps::holders(plan.state, task).into_iter().any(keeps_port)
    {
        return Some("another service no longer gives up its port");
    }
    None
}

/// Stops the old tasks whose successors are prepared.
pub(super) fn stop_predecessors(plan: &mut Plan<'_>, service: &Service, slots: &Slots<'_>) {
    // The update may have just failed. The next call knows its new state.
    if plan.changes_service(service) {
        return;
    }
    let state = plan.state;
    let (waiting, switching): (Vec<&Task>, Vec<&Task>) = slots
        .values()
        .flat_map(|slot| live(slot))
        .filter(|task| task.replaces.is_some() && task.status.state < TaskState::Running)
        .partition(|task| state.awaits_handover(task));
    // When a registry returns, the retries of many slots may be prepared at the same time.
    let switching = switching.iter().filter(|task| {
        task.spec_version == service.spec_version && task.status.state >= TaskState::Ready
            // The other service may in turn wait for one of this service's slots.
            && !port_swaps::holders(state, task).into_iter().any(Task::is_wanted)
    });
    let mut allowed = Settings::of(service).parallelism.saturating_sub(switching.count());
    let is_updating = service.update_status.as_ref().is_some_and(UpdateStatus::in_progress);
    for task in waiting {
        if allowed == 0 || plan.is_full() {
            break;
        }
        let Some(old) = state.predecessor(task) else { continue };
        if plan.is_touched(task) || is_updating && plan.holds_update(service, old).is_some() {
            continue;
        }
        if awaits_owner(plan, service, old) {
            continue;
        }
        if can_take_over(plan, task) || bugs::active(Bug::StopUnprepared) {
            plan.retire(old, "its successor is prepared");
            allowed -= 1;
        }
    }
}

/// Whether the task is prepared, and so are the successors of all tasks whose ports it waits for.
fn can_take_over(plan: &mut Plan<'_>, task: &Task) -> bool {
    let state = plan.state;
    let mut seen = BTreeSet::from([&task.id]);
    let mut open = vec![task];
    while let Some(task) = open.pop() {
        if !is_prepared(plan, task) {
            return false;
        }
        for holder in port_swaps::holders(state, task).into_iter().filter(|old| old.is_wanted()) {
            let successor = state
                .tasks_of_service(&holder.service_id)
                .find(|new| new.is_wanted() && is_successor(new, holder));
            let Some(successor) = successor else { return false };
            if seen.insert(&successor.id) {
                open.push(successor);
            }
        }
    }
    true
}

/// Whether only older tasks keep the task from starting.
fn is_prepared(plan: &mut Plan<'_>, task: &Task) -> bool {
    task.status.state == TaskState::Ready
        && plan.node_of(task).is_some_and(|node| node.status.state != NodeState::Down)
        && plan.is_due(task.not_before)
}

/// Whether the task may have been given ports or resources that `old` still uses.
pub(super) fn shares_room(task: &Task, old: &Task) -> bool {
    let needs_room = !task.host_ports.is_empty()
        || !task.assigned_generic_resources.is_empty()
        || task.reservations() != (0, 0);
    needs_room && is_successor(task, old) && task.node_id == old.node_id
}

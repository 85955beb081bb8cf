//! While an update is paused, a slot that it has not replaced restarts with its old specification.
//!
//! The new specification has failed. If restarts used it, each crash or reboot would take another
//! replica down until somebody fixes the update.
use super::{
    plan::{Plan, SlotId},
    reconcile_slot::restart_at,
    restart,
    slots::live,
};
use shoal_model::{
    Service, Task, TaskState, UpdateStatus,
    binds::mounts_of,
    docker::{MountType, TaskSpec},
};
use std::collections::BTreeSet;

/// Restarts the slot's old task if it has ended or is lost. Returns whether it did.
pub(super) fn restart_old_task<'a>(
    plan: &mut Plan<'a>,
    service: &'a Service,
    slot_id: SlotId<'a>,
    slot: &[&'a Task],
) -> bool {
    if !service.update_status.as_ref().is_some_and(UpdateStatus::is_paused) {
        return false;
    }
    let Some(old) = last_started(slot) else { return false };
    let is_gone = !old.is_wanted() || old.status.state.is_terminal() || plan.is_lost(old);
    let has_started =
        |task: &Task| matches!(task.status.state, TaskState::Starting | TaskState::Running);
    if !is_gone
        // The old specification cannot be prepared either.
        || old.status.state == TaskState::Rejected
        || plan.is_current(service, old)
        || live(slot).any(|task| task.id != old.id && has_started(task))
        || !service.spec.task_template.as_ref().is_some_and(|new| is_placed_alike(&old.spec, new))
        || !restart::should_restart(plan, service, old, slot)
    {
        return false;
    }
    for task in live(slot) {
        plan.retire(task, "its slot restarts with the old specification, as the update is paused");
    }
    let new = restart::successor_of_version(old.spec_version, old, slot_id, restart_at(plan, old));
    plan.create_like(service, old, new.succeeding([old], false));
    true
}

/// The oldest live task. Without one, the newest task that was more than a waiting successor.
fn last_started<'a>(slot: &[&'a Task]) -> Option<&'a Task> {
    let has_only_waited = |task: &Task| {
        task.replaces.is_some()
            && task.times.running.is_none()
            && task.status.container.is_none()
            && task.status.state != TaskState::Failed
    };
    live(slot).last().or_else(|| slot.iter().copied().find(|task| !has_only_waited(task)))
}

/// Claims, moves and failovers follow the service's current constraints and volumes. A task with
/// other ones could start without its data, or find no node.
fn is_placed_alike(old: &TaskSpec, new: &TaskSpec) -> bool {
    constraints(old) == constraints(new) && data_sources(old).is_subset(&data_sources(new))
}

fn constraints(spec: &TaskSpec) -> BTreeSet<&String> {
    spec.placement.iter().flat_map(|placement| &placement.constraints).flatten().collect()
}

fn data_sources(spec: &TaskSpec) -> BTreeSet<&String> {
    mounts_of(spec)
        .iter()
        .filter(|mount| matches!(mount.typ, Some(MountType::VOLUME | MountType::BIND)))
        .filter_map(|mount| mount.source.as_ref())
        .collect()
}

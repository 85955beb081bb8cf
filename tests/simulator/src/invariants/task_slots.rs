//! Slots of tasks, and their relation to their services.

use shoal_model::{Availability, NodeState, Service, State, Task, TaskState, UpdateStatus, docker};
use std::collections::BTreeMap;

/// The task's slot: its number, or its node for global services and jobs. It is part of the task's
/// name, so that it is known even after the service is removed.
pub(super) fn slot_of(task: &Task) -> &str {
    task.name.split('.').nth(1).unwrap_or_default()
}

/// Tasks of a service by slot, without those that are being removed.
pub(super) fn tasks_by_slot<'a>(
    state: &'a State,
    service: &Service,
) -> BTreeMap<&'a str, Vec<&'a Task>> {
    let mut tasks_by_slot: BTreeMap<&str, Vec<&Task>> = BTreeMap::new();
    for task in state.tasks_of_service(&service.id).filter(|t| t.desired != TaskState::Remove) {
        tasks_by_slot.entry(slot_of(task)).or_default().push(task);
    }
    tasks_by_slot
}

/// Whether a task of this version may be current.
pub(super) fn may_be_current(service: &Service, task: &Task) -> bool {
    task.spec_version == service.spec_version
        || service.placement_versions.contains(&task.spec_version)
}

/// Whether the task may count as lost in version `read`.
pub(super) fn may_be_lost(state: &State, task: &Task, read: u64) -> bool {
    let Some(node) = &task.node_id else { return false };
    state.nodes.get(node).is_none_or(|n| {
        n.meta.version > read
            || n.status.state == NodeState::Down
            || n.availability == Availability::Drain
    })
}

/// Whether the service's update or rollback starts new tasks first.
pub(super) fn starts_first(service: &Service) -> bool {
    use docker::{
        ServiceSpecRollbackConfigOrderEnum as Back, ServiceSpecUpdateConfigOrderEnum as Forth,
    };
    match service.update_status.as_ref().is_some_and(UpdateStatus::is_rollback) {
        true => {
            let config = service.spec.rollback_config.as_ref();
            config.and_then(|c| c.order) == Some(Back::START_FIRST)
        }
        false => {
            let config = service.spec.update_config.as_ref();
            config.and_then(|c| c.order) == Some(Forth::START_FIRST)
        }
    }
}

/// Whether one of the tasks waits for the other to end, so that both may have the same room.
pub(super) fn take_turns(one: &Task, other: &Task) -> bool {
    let waits = |task: &Task, old: &Task| {
        task.replaces.as_deref() == Some(&old.id) && task.status.state <= TaskState::Ready
    };
    waits(one, other) || waits(other, one)
}

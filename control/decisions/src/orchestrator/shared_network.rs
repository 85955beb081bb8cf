//! Orders the updates of a network's owner and of the services that share that network.
//!
//! A task ends with the task whose namespace it has joined. If both services are updated, a successor
//! that started first would be stopped moments later, perhaps in the middle of a migration. So the old
//! task keeps running until its node stops it together with the old owner.
use super::{plan::Plan, restart::ended_by_itself};
use shoal_model::{PlacementGroup, Service, SharedNetwork, Task, TaskState, UpdateStatus};

/// Whether the service's update may depend on the tasks of another service.
pub(super) fn may_wait(service: &Service) -> bool {
    SharedNetwork::of_service(&service.spec).is_some()
        && service.update_status.as_ref().is_some_and(UpdateStatus::in_progress)
}

/// Whether a successor of `old` would join a task that is about to be replaced.
pub(super) fn awaits_owner(plan: &mut Plan<'_>, service: &Service, old: &Task) -> bool {
    let state = plan.state;
    let Some(shared) = SharedNetwork::of_service(&service.spec) else { return false };
    let Some(owner) = state.service_named(shared.owner) else { return false };
    // A task that is younger than the update may already have joined a new owner, which may in turn
    // wait for the successor's ports.
    let will_reach_task = owner
        .update_status
        .as_ref()
        .is_none_or(|update| update.in_progress() && old.meta.created <= update.began);
    if !may_wait(service)
        || !will_reach_task
        || SharedNetwork::of(&old.spec).is_none_or(|joined| joined.owner != shared.owner)
        || SharedNetwork::of_service(&owner.spec).is_some()
        || PlacementGroup::of(&owner.spec) != PlacementGroup::of(&service.spec)
    {
        return false;
    }
    let mut has_outdated_owner = false;
    for task in state.tasks_of_service(&owner.id) {
        let runs_here = task.node_id == old.node_id && task.status.state == TaskState::Running;
        if !plan.is_current(owner, task) {
            has_outdated_owner |= runs_here;
        } else if runs_here || is_stuck(owner, task) {
            return false;
        }
    }
    if has_outdated_owner {
        tracing::debug!(task = old.id, owner = shared.owner, "waiting for the network's new owner");
    }
    has_outdated_owner
}

/// Whether a new task of the owner shows that its update may never finish. It may even need room that
/// the waiting update would free.
fn is_stuck(owner: &Service, task: &Task) -> bool {
    let finds_no_node = task.status.state == TaskState::Pending && !task.status.err.is_empty();
    // After a rollback, tasks that failed long ago are current again.
    let has_failed = ended_by_itself(task)
        && owner.update_status.as_ref().is_some_and(|update| task.meta.created >= update.began);
    finds_no_node || has_failed
}

//! Restart policy: whether an ended task gets a successor, and when.
use super::{
    plan::{NewTask, Plan, SlotId},
    reconcile_slot::waiting_task,
    slots::is_live,
};
use crate::spec::nanos;
use shoal_model::{
    MadeBy, PlacementGroup, Service, SharedNetwork, State, Task, TaskState, Timestamp,
    bugs::{self, Bug},
    docker::TaskSpecRestartPolicyConditionEnum as Condition,
    replicas_of,
};
use std::{collections::BTreeMap, time::Duration};

/// Docker's default delay between the end of a task and the start of its replacement.
const DEFAULT_DELAY: Duration = Duration::from_secs(5);

/// Delay between the end of `task` and the start of its successor.
pub(super) fn delay(task: &Task) -> Duration {
    task.spec.restart_policy.as_ref().and_then(|p| p.delay).map_or(DEFAULT_DELAY, nanos)
}

/// Maximum number of restarts that are counted in the history, for policies with a window. A larger
/// limit is never reached.
const MAX_COUNTED: u64 = 1_000;

/// Maximum number of restarts in a slot; 0 for no limit.
pub(super) fn max_attempts(task: &Task) -> u64 {
    let asked = task.spec.restart_policy.as_ref().and_then(|p| p.max_attempts).unwrap_or(0);
    u64::try_from(asked).unwrap_or(0)
}

/// Number of tasks in the history that are needed to count a slot's restarts.
pub(super) fn tasks_to_count(task: &Task) -> usize {
    match max_attempts(task) {
        0 => 1,
        limit => usize::try_from(limit.min(MAX_COUNTED)).unwrap_or(0) + 1,
    }
}

/// The successor of `last` in its slot.
pub(super) fn successor<'a>(
    service: &Service,
    last: &Task,
    slot_id: SlotId<'a>,
    not_before: Timestamp,
) -> NewTask<'a> {
    successor_of_version(service.spec_version, last, slot_id, not_before)
}

/// The same for a successor that gets this version of the specification.
pub(super) fn successor_of_version<'a>(
    spec_version: u64,
    last: &Task,
    slot_id: SlotId<'a>,
    not_before: Timestamp,
) -> NewTask<'a> {
    let before = if last.spec_version == spec_version { last.restarts } else { 0 };
    let fails = last.spec_version == spec_version && ended_by_itself(last);
    let failing_since = last.failing_since().filter(|_| fails);
    if last.times.stopped_for_move && !fails || has_lost_network(last) {
        // A move uses up none of the restart policy's attempts.
        return NewTask { restarts: before, ..waiting_task(slot_id, not_before, MadeBy::Scale) };
    }
    NewTask {
        restarts: before + 1,
        failing_since,
        ..waiting_task(slot_id, not_before, MadeBy::Restart)
    }
}

/// Whether the task ended by itself, not on request.
pub(super) fn ended_by_itself(task: &Task) -> bool {
    matches!(task.status.state, TaskState::Complete | TaskState::Failed | TaskState::Rejected)
}

/// Whether the task's end, however early, says nothing against its specification.
pub(super) fn is_blameless(service: &Service, task: &Task) -> bool {
    let is_regrouped = task.times.stopped_for_move && PlacementGroup::of(&service.spec).is_some();
    has_finished(service, task) || has_lost_network(task) || is_regrouped && !ended_by_itself(task)
}

/// Whether it is a one-time step that has done its work.
fn has_finished(service: &Service, task: &Task) -> bool {
    task.status.state == TaskState::Complete
        && task.times.stop_requested.is_none()
        && service.may_finish()
}

/// When the last task of a replicated or global service has exited, if all its tasks have exited
/// with 0 and none is restarted.
pub fn finished_at(state: &State, service: &Service) -> Option<Timestamp> {
    if service.mode().is_job() || state.tasks_of_service(&service.id).any(Task::is_wanted) {
        return None;
    }
    let mut tasks = Vec::from_iter(state.tasks_of_service(&service.id));
    tasks.sort_by_key(|task| task.meta.created);
    let newest = BTreeMap::from_iter(tasks.into_iter().map(|task| {
        let node = if service.mode().is_global() { task.node_id.as_deref() } else { None };
        ((task.slot, node), task)
    }));
    let is_done = |task: &&Task| {
        let condition = task.spec.restart_policy.as_ref().and_then(|policy| policy.condition);
        let stays_ended = matches!(condition, Some(Condition::NONE | Condition::ON_FAILURE));
        task.spec_version == service.spec_version
            && task.status.state == TaskState::Complete
            && task.times.stop_requested.is_none()
            && (stays_ended || service.may_finish())
    };
    let has_all_slots = newest.len() as u64 >= replicas_of(&service.spec);
    if !has_all_slots || !newest.values().all(is_done) {
        return None;
    }
    newest.values().map(|task| task.status.since).max()
}

/// Whether its node has stopped it because the task whose network it shared has ended.
fn has_lost_network(task: &Task) -> bool {
    task.status.state == TaskState::Shutdown
        && task.times.stop_requested.is_none()
        && SharedNetwork::of(&task.spec).is_some()
}

/// Whether `last` gets a successor, by the policy that it was made with. `slot` contains the tasks
/// of its slot, newest first.
///
/// Restarts of the same specification count. With a window, only those count that were made within
/// it before the end of `last`. If `last` was asked to stop because its node was lost, that time is
/// used instead of its end. The answer must not depend on anything that may change later, such as
/// an end that is reported late. A slot that was given up stays so until its specification changes.
pub(super) fn should_restart(
    plan: &Plan<'_>,
    service: &Service,
    last: &Task,
    slot: &[&Task],
) -> bool {
    // Not even a volume's move repeats a command of `compose run`.
    if service.run_of().is_some() {
        return false;
    }
    let policy = last.spec.restart_policy.as_ref();
    let complete = last.status.state == TaskState::Complete;
    if last.times.stopped_for_move && !ended_by_itself(last) || has_lost_network(last) {
        return true;
    }
    if has_finished(service, last) {
        return false;
    }
    match policy.and_then(|p| p.condition) {
        Some(Condition::NONE) => return false,
        Some(Condition::ON_FAILURE) if complete => return false,
        // A completed job is not run again.
        _ if complete && service.mode().is_job() => return bugs::active(Bug::RunAgain),
        _ => {}
    }
    let limit = max_attempts(last);
    if limit == 0 {
        // A run that is tried without end would keep all later ones away.
        return service.schedule().is_none();
    }
    let window = policy.and_then(|p| p.window).map(nanos).filter(|w| !w.is_zero());
    if window.is_none() && last.restarts >= limit {
        return false;
    }
    let known = [last.times.stop_requested, last.times.ended].into_iter().flatten().min();
    // A live task that has not ended is stopped now.
    let end = known.unwrap_or(if is_live(last) { plan.now } else { last.status.since });
    let same = slot
        .iter()
        .skip_while(|t| t.id != last.id)
        .take_while(|t| t.spec_version == last.spec_version);
    let restarts = same.filter(|t| t.made_by == MadeBy::Restart);
    let counts = |t: &&&Task| window.is_none_or(|w| t.meta.created.after(w) > end);
    (restarts.filter(counts).count() as u64) < limit
}

#[cfg(test)]
mod tests;

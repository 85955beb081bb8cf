//! Limits the number of ended tasks in a slot's history (`docker service ps`).
use super::{
    plan::Plan,
    rebalance, restart,
    slots::{self, Slots},
    updater,
};
use shoal_model::{
    Cluster, Service, Task, TaskState,
    bugs::{self, Bug},
};

/// Docker's default, if the cluster's specification has none.
const DEFAULT_LIMIT: i64 = 5;

/// Limit for a negative value, which means unlimited in Docker.
const MAX_KEPT: usize = 1_000;

/// Deletes the oldest ended tasks of each slot beyond the limit.
///
/// Some ended tasks are kept beyond the limit:
///
/// - the newest one, because a slot that was given up must not look like a new one
/// - completed tasks of a job's present iteration
/// - tasks that are needed to count restarts
/// - tasks that the present update counts
/// - failed moves, until the next attempt
/// - the one whose container has the slot's files
pub(super) fn reap<'a>(plan: &mut Plan<'a>, service: &Service, slots: &Slots<'a>) {
    let limit = limit(plan.state.cluster.as_ref());
    let in_progress = service.update_status.as_ref().is_some_and(|u| u.in_progress());
    for slot in slots.values() {
        let keep = limit.max(slot.first().map_or(1, |t| restart::tasks_to_count(t)));
        let surplus = slot.len().saturating_sub(keep);
        if surplus == 0 || bugs::active(Bug::KeepHistory) {
            continue;
        }
        let oldest_first = slot.iter().skip(1).rev().copied();
        let ended = oldest_first.filter(|t| {
            // Completed tasks of a job stay live. Those of earlier iterations are history.
            t.status.state.is_terminal() && (!slots::is_live(t) || t.job_iteration.is_some())
        });
        // Without its completed task the slot would run again.
        let ended = ended.filter(|t| !is_done(service, t));
        let counted = |t: &Task| in_progress && updater::is_of_update(service, t);
        let needless = ended.filter(|t| {
            !counted(t) && !plan.holders.contains(service, t) && !rebalance::is_backing_off(plan, t)
        });
        let surplus: Vec<&Task> = needless.take(surplus).collect();
        surplus.into_iter().for_each(|task| plan.delete(task));
    }
}

/// Whether the task completed in the job's present iteration.
fn is_done(service: &Service, task: &Task) -> bool {
    task.status.state == TaskState::Complete
        && task.job_iteration.is_some()
        && task.job_iteration == service.iteration()
}

/// Maximum number of tasks in a slot, live and ended together, as in Docker.
fn limit(cluster: Option<&Cluster>) -> usize {
    let asked = cluster.and_then(|c| c.spec.orchestration.as_ref());
    let asked = asked.and_then(|o| o.task_history_retention_limit).unwrap_or(DEFAULT_LIMIT);
    usize::try_from(asked).unwrap_or(MAX_KEPT)
}

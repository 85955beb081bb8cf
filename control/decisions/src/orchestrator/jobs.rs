//! Jobs: tasks that must complete once. Every update of the service begins a new iteration.
use super::{
    global::{is_on_hold, may_run, reconcile_paused},
    plan::{Plan, SlotId, is_invalid},
    reaper,
    reconcile_slot::restart_at,
    restart,
    slots::{self, Slots, live},
};
use shoal_model::{
    NodeState, Service, Task, TaskState,
    bugs::{self, Bug},
};

/// Progress of a job's slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Progress {
    /// Its task has completed.
    Done,
    /// Its task is active or waits.
    UnderWay,
    /// Its task failed, and is not retried before the next iteration.
    GivenUp,
}

/// Progress of all slots in the present iteration.
#[derive(Clone, Copy, Default)]
pub(super) struct Run {
    pub(super) goes_on: bool,
    pub(super) has_failed: bool,
}

impl Run {
    fn count(&mut self, progress: Progress) {
        self.goes_on |= progress == Progress::UnderWay;
        self.has_failed |= progress == Progress::GivenUp;
    }
}

/// Replicated jobs: `total` slots from 0, at most `concurrent` of them active.
pub(super) fn replicated<'a>(
    plan: &mut Plan<'a>,
    service: &'a Service,
    concurrent: u64,
    total: u64,
) -> Run {
    let slots = slots::of(plan, service);
    let (mut under_way, mut run) = (0, Run::default());
    let mut taken = Vec::new();
    for (slot_id, tasks) in &slots {
        if service.schedule().is_none() {
            end_earlier_iterations(plan, service, tasks);
        }
        let present = of_iteration(service, tasks);
        if let Some(progress) = reconcile_job_slot(plan, service, *slot_id, &present) {
            under_way += u64::from(progress == Progress::UnderWay);
            run.count(progress);
            taken.push(*slot_id);
        }
    }
    let free = (0..total).map(SlotId::Slot).filter(|slot_id| taken.binary_search(slot_id).is_err());
    let more = u64::from(bugs::active(Bug::ExceedConcurrent));
    let most = usize::try_from((concurrent + more).saturating_sub(under_way)).unwrap_or(usize::MAX);
    for slot_id in free.take(most.min(plan.remaining())) {
        plan.fill(service, slot_id);
    }
    reaper::reap(plan, service, &slots);
    Run { goes_on: run.goes_on || (taken.len() as u64) < total, ..run }
}

/// Global jobs: one task on each suitable node, including later ones.
pub(super) fn global<'a>(plan: &mut Plan<'a>, service: &'a Service) -> Run {
    let (mut slots, mut run) = (slots::of(plan, service), Run::default());
    remove_earlier_iterations(plan, service, &mut slots);
    let state = plan.state;
    for node in state.nodes.values() {
        let slot_id = SlotId::Node(&node.id);
        let tasks =
            &of_iteration(service, slots.get(&slot_id).map(Vec::as_slice).unwrap_or_default());
        if is_invalid(Some(service), node) || !may_run(plan, service, node) {
            live(tasks).filter(|t| !is_done(t)).for_each(|task| {
                plan.retire(task, "its node is down, drained or no longer eligible")
            });
        } else if is_on_hold(node) {
            run.goes_on |= live(tasks).any(|t| t.is_assigned() && !t.status.state.is_terminal());
            reconcile_paused_unless_done(plan, tasks);
        } else if let Some(progress) = reconcile_job_slot(plan, service, slot_id, tasks) {
            run.count(progress);
        } else {
            run.goes_on = true;
            if node.status.state == NodeState::Ready && !plan.is_full() {
                plan.fill(service, slot_id);
            }
        }
    }
    reaper::reap(plan, service, &slots);
    run
}

fn is_done(task: &Task) -> bool {
    task.status.state == TaskState::Complete
}

fn of_iteration<'a>(service: &Service, slot: &[&'a Task]) -> Vec<&'a Task> {
    slot.iter().copied().filter(|t| t.job_iteration == service.iteration()).collect()
}

/// Stops tasks of earlier iterations. Ended ones stay as history.
fn end_earlier_iterations(plan: &mut Plan<'_>, service: &Service, slot: &[&Task]) {
    for task in slot.iter().filter(|t| t.job_iteration != service.iteration()) {
        if !task.status.state.is_terminal() {
            plan.remove(task, "the job has a newer run");
        } else if may_still_run(task) {
            plan.retire(task, "the job has a newer run");
        }
    }
}

/// Whether the node may still run the task. This includes tasks that the manager rejected because
/// the node no longer suits them.
pub(super) fn may_still_run(task: &Task) -> bool {
    let state = task.status.state;
    slots::is_live(task) && (!state.is_terminal() || state == TaskState::Rejected)
}

/// Removes tasks of removed nodes, and without a schedule those of earlier iterations.
fn remove_earlier_iterations(plan: &mut Plan<'_>, service: &Service, slots: &mut Slots<'_>) {
    let state = plan.state;
    for (slot_id, tasks) in slots.iter_mut() {
        let here = matches!(slot_id, SlotId::Node(id) if state.nodes.contains_key(*id));
        tasks.retain(|task| {
            let kept =
                here && (task.job_iteration == service.iteration() || service.schedule().is_some());
            if !kept {
                plan.remove(task, "its node was removed or the job has a newer run");
            }
            kept
        });
    }
}

/// Reconciles a slot. `slot` contains its tasks of this iteration, newest first. Returns `None` if
/// there are none.
fn reconcile_job_slot<'a>(
    plan: &mut Plan<'a>,
    service: &'a Service,
    slot_id: SlotId<'a>,
    slot: &[&'a Task],
) -> Option<Progress> {
    if slot.iter().any(|t| is_done(t)) && !bugs::active(Bug::RunAgain) {
        // A successor of a lost task that has completed after all is not needed.
        slot.iter()
            .filter(|t| may_still_run(t))
            .for_each(|task| plan.retire(task, "its slot has completed"));
        return Some(Progress::Done);
    }
    let Some(task) = live(slot).next() else {
        let last = slot.first()?;
        // A node that was unsuitable for a while starts again. A numbered slot stays given up.
        let anew = matches!(slot_id, SlotId::Node(_)) && !restart::ended_by_itself(last);
        if !anew && !restart::should_restart(plan, service, last, slot) {
            return Some(Progress::GivenUp);
        }
        let not_before = restart_at(plan, last);
        plan.create(service, restart::successor(service, last, slot_id, not_before));
        return Some(Progress::UnderWay);
    };
    if !task.status.state.is_terminal() && !plan.is_lost(task) {
        if task.desired == TaskState::Ready {
            plan.start_when_due(task, slot);
        }
        return Some(Progress::UnderWay);
    }
    if restart::ended_by_itself(task) && plan.is_delayed(task, slot) {
        return Some(Progress::UnderWay);
    }
    plan.retire(task, "it has ended or lost its node");
    if !restart::should_restart(plan, service, task, slot) {
        return Some(Progress::GivenUp);
    }
    let not_before = restart_at(plan, task);
    plan.create(service, restart::successor(service, task, slot_id, not_before));
    Some(Progress::UnderWay)
}

fn reconcile_paused_unless_done(plan: &mut Plan<'_>, slot: &[&Task]) {
    if !slot.iter().any(|t| is_done(t)) {
        reconcile_paused(plan, slot);
    }
}

#[cfg(test)]
mod tests;

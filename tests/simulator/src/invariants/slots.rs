//! A slot has one wanted task, and during an update at most one of each version. At rest every slot
//! of a replicated service has one, unless there is a reason.
use super::{Invariant, Rest, Step, Verdict, rebalance, slot_of, starts_first, tasks_by_slot};
use shoal_model::{
    MadeBy, Mode, Service, Task, TaskState, Timestamp,
    docker::TaskSpecRestartPolicyConditionEnum as Condition,
};

pub(super) struct Slots;

impl Invariant for Slots {
    fn name(&self) -> &'static str {
        "slots"
    }

    fn applied(&mut self, step: &Step<'_>) -> Verdict {
        for (old, task) in step.tasks_put() {
            if old.is_some() || !is_wanted(task) {
                continue;
            }
            for other in step.others_of_slot(task) {
                // A task that is being moved continues until the other one runs.
                let moved = rebalance::is_under_way(task);
                let same = other.spec_version == task.spec_version && !moved;
                if same && is_wanted(other) && !other.status.state.is_terminal() {
                    return Err(format!(
                        "{} and {} are both wanted in slot {} of {}",
                        other.id,
                        task.id,
                        slot_of(task),
                        task.service_id
                    ));
                }
            }
        }
        Ok(())
    }

    fn at_rest(&mut self, rest: &Rest<'_>) -> Verdict {
        rest.state.services.values().try_for_each(|service| at_rest(rest, service))
    }
}

pub(super) fn is_wanted(task: &Task) -> bool {
    task.desired <= TaskState::Running
}

fn at_rest(rest: &Rest<'_>, service: &Service) -> Verdict {
    let Mode::Replicated { replicas } = service.mode() else { return Ok(()) };
    let slots = tasks_by_slot(rest.state, service);
    if slots.len() as u64 != replicas {
        return Err(format!("{} has {} slots, not {replicas}", service.name(), slots.len()));
    }
    slots.iter().try_for_each(|(slot, tasks)| has_its_task(rest, service, slot, tasks))
}

/// The slot has one wanted task, or a reason for none.
pub(super) fn has_its_task(
    rest: &Rest<'_>,
    service: &Service,
    slot: &str,
    tasks: &[&Task],
) -> Verdict {
    let name = service.name();
    let wanted = || tasks.iter().filter(|t| is_wanted(t) && !t.status.state.is_terminal());
    let moves = wanted().filter(|t| rebalance::is_under_way(t)).count();
    let unprepared =
        |task: &Task| task.desired == TaskState::Ready || task.status.state < TaskState::Ready;
    let successors = usize::from(wanted().any(|task| unprepared(task)));
    let wanted = wanted().count();
    if wanted.saturating_sub(moves.max(successors)) > 1 && !starts_first(service) {
        return Err(format!("{wanted} tasks are wanted in slot {slot} of {name}"));
    }
    // A failed move changes nothing, unless no other task is left.
    let counts = |t: &&&Task| t.made_by != MadeBy::Rebalance || t.times.running.is_some();
    let order = |t: &&&Task| rest.tasks.get(&t.id).map(|f| f.order);
    let counted = tasks.iter().filter(counts).max_by_key(order);
    let newest = counted.or_else(|| tasks.iter().max_by_key(order));
    let Some(newest) = newest else { return Err(format!("slot {slot} of {name} has no task")) };
    // The waiting task need not be the newest, which a rollback may have stopped.
    let waits = tasks.iter().any(|t| waits(t, rest.now));
    if wanted == 0 && !waits && !may_give_up(newest, rest.now) {
        let state = newest.status.state;
        return Err(format!("no task is wanted in slot {slot} of {name}; its last is {state:?}"));
    }
    Ok(())
}

/// Whether the restart policy allows no successor of this task.
pub(super) fn may_give_up(task: &Task, now: Timestamp) -> bool {
    let policy = task.spec.restart_policy.as_ref();
    let attempts = policy.and_then(|p| p.max_attempts).unwrap_or(0);
    let by_policy = match policy.and_then(|p| p.condition) {
        // Then not even a lost task gets a successor.
        Some(Condition::NONE) => true,
        Some(Condition::ON_FAILURE) => task.status.state == TaskState::Complete || attempts > 0,
        _ => attempts > 0,
    };
    by_policy || waits(task, now)
}

/// Whether the task ended before its own delay was over, by the present leader's clock. It gets a
/// successor only after that.
pub(super) fn waits(task: &Task, now: Timestamp) -> bool {
    let by_itself =
        matches!(task.status.state, TaskState::Complete | TaskState::Failed | TaskState::Rejected);
    by_itself && is_wanted(task) && now < task.not_before
}

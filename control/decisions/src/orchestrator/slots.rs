//! The tasks of a service by slot, newest first.
use super::plan::{Plan, SlotId};
use crate::serving::Serving;
use shoal_model::{Service, State, Task, TaskState};
use std::collections::BTreeMap;

pub(super) type Slots<'a> = BTreeMap<SlotId<'a>, Vec<&'a Task>>;

/// Slots of a service with their tasks. Tasks with desired state `Remove` are left out, and removed
/// if they have ended and hold no files. Every slot has a task.
pub(super) fn of<'a>(plan: &mut Plan<'a>, service: &Service) -> Slots<'a> {
    let mut slots: Slots<'_> = BTreeMap::new();
    let state = plan.state;
    for task in state.tasks_of_service(&service.id) {
        match task.desired {
            TaskState::Remove if plan.holders.contains(service, task) => {}
            TaskState::Remove => plan.remove(task, "it is marked for removal"),
            _ => slots.entry(SlotId::of(service, task)).or_default().push(task),
        }
    }
    for tasks in slots.values_mut() {
        tasks.sort_by(|a, b| (b.meta.created, &b.id).cmp(&(a.meta.created, &a.id)));
    }
    slots
}

/// Live tasks of a slot, newest first.
pub(super) fn live<'a>(slot: &[&'a Task]) -> impl Iterator<Item = &'a Task> {
    slot.iter().copied().filter(|t| is_live(t))
}

/// Whether the task is live: its desired state is `Ready` or `Running`.
pub(super) fn is_live(task: &Task) -> bool {
    task.desired <= TaskState::Running
}

/// How much clients depend on the slot.
pub(super) fn serving(state: &State, slot: &[&Task]) -> Serving {
    live(slot).map(|task| Serving::of(state, task)).max().unwrap_or(Serving::No)
}

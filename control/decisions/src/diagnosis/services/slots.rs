//! Which slots of a service have no running task.
use crate::filters::{Filters, takes_tasks};
use shoal_model::{Mode, NodeState, Service, State, Task, TaskState, Timestamp};
use std::collections::BTreeMap;

/// The slots of a service that should have a running task. A job has none. Neither does a slot count
/// whose task has done its work and is not restarted.
#[derive(Default)]
pub(super) struct Slots<'a> {
    /// Slots whose task runs.
    pub(super) running: usize,
    /// Those of them whose task follows a failure, and has not run for long.
    pub(super) recovering: usize,
    /// Slots whose task is on a node that is down.
    pub(super) stranded: usize,
    /// Slots that have no task yet.
    pub(super) empty: usize,
    /// Tasks that do not run yet, or are about to be restarted.
    pub(super) waiting: Vec<&'a Task>,
    /// The last tasks of slots that the restart policy has given up.
    pub(super) given_up: Vec<&'a Task>,
}

impl<'a> Slots<'a> {
    pub(super) fn of(state: &'a State, service: &Service, now: Timestamp) -> Slots<'a> {
        let (mut slots, mode) = (Slots::default(), service.mode());
        if mode.is_job() {
            return slots;
        }
        let runs = |task: &Task| {
            task.is_wanted() && task.status.state == TaskState::Running && !is_stranded(state, task)
        };
        let rank = |task: &'a Task| (runs(task), task.is_wanted(), task.meta.created, &task.id);
        let mut deciding: BTreeMap<(u64, Option<&str>), &Task> = BTreeMap::new();
        for task in state.tasks_of_service(&service.id).filter(|t| t.desired != TaskState::Remove) {
            let node = task.node_id.as_deref().filter(|_| mode.is_global());
            let best = deciding.entry((task.slot, node)).or_insert(task);
            if rank(task) > rank(best) {
                *best = task;
            }
        }
        if let Mode::Replicated { replicas } = mode {
            let replicas = usize::try_from(replicas).unwrap_or(usize::MAX);
            slots.empty = replicas.saturating_sub(deciding.len());
        }
        for task in deciding.into_values() {
            if runs(task) {
                let young =
                    task.times.running.is_some_and(|at| now.since(at) <= Task::RECOVERY_TIME);
                slots.running += 1;
                slots.recovering += usize::from(young && task.times.failing_since.is_some());
            } else if task.is_wanted() && is_stranded(state, task) {
                slots.stranded += 1;
            } else if task.is_wanted() {
                slots.waiting.push(task);
            } else if task.status.state != TaskState::Complete
                && (!mode.is_global() || needs_task(state, service, task))
            {
                slots.given_up.push(task);
            }
        }
        slots
    }

    /// Number of all of them.
    pub(super) fn wanted(&self) -> usize {
        let with_task = self.running + self.stranded + self.waiting.len() + self.given_up.len();
        with_task.saturating_add(self.empty)
    }

    /// Whether a slot has no running task because one has failed.
    pub(super) fn has_failed(&self) -> bool {
        let failed = |task: &&Task| task.times.failing_since.or(task.times.ended).is_some();
        !self.given_up.is_empty() || self.waiting.iter().any(failed)
    }
}

/// Whether the task's node is down. Then its status is only the last one that is known.
pub(super) fn is_stranded(state: &State, task: &Task) -> bool {
    let node = task.node_id.as_ref().and_then(|id| state.nodes.get(id));
    node.is_some_and(|node| node.status.state == NodeState::Down)
}

/// Whether a global service still belongs on the node of this task.
fn needs_task(state: &State, service: &Service, last: &Task) -> bool {
    let node = last.node_id.as_ref().and_then(|id| state.nodes.get(id));
    let is_current = last.spec_version == service.spec_version
        || service.placement_versions.contains(&last.spec_version);
    is_current
        && node.is_some_and(|node| {
            let next = last.with_current_spec(service);
            takes_tasks(node) && Filters::of(state, &next).requirements.refusal(node).is_none()
        })
}

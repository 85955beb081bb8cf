//! Number of tasks by state, for metrics.
use shoal_model::{State, TaskState};
use std::collections::BTreeMap;

/// Number of tasks in each state, including states without tasks.
pub fn task_counts(state: &State) -> BTreeMap<TaskState, u64> {
    let mut counts: BTreeMap<TaskState, u64> = TaskState::ALL.iter().map(|s| (*s, 0)).collect();
    for task in state.tasks.values() {
        *counts.entry(task.status.state).or_default() += 1;
    }
    counts
}

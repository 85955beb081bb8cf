//! Marks tasks whose state will never be reported, because their node was removed or has been down
//! for a day.
use super::plan::Plan;
use crate::volumes::sole_writers::is_sole_writer;
use shoal_model::{Task, TaskState};
use std::time::Duration;

/// Time after which tasks on a node that is down are lost for good (swarmkit's value). Otherwise
/// they would keep their addresses and their entries in the history for ever.
const ORPHANED_AFTER: Duration = Duration::from_secs(24 * 3_600);

/// Marks the orphaned tasks of a node. Their services have already replaced them when the node was
/// lost.
pub(super) fn mark_orphans(plan: &mut Plan<'_>, node: &str) {
    let state = plan.state;
    let why = match state.nodes.get(node) {
        None => "node removed",
        Some(node) => match node.down_since {
            Some(since) if plan.is_due(since.after(ORPHANED_AFTER)) => "node down for 24 hours",
            _ => return,
        },
    };
    let now = plan.now;
    let alive = |t: &&Task| t.is_assigned() && !t.status.state.is_terminal();
    for task in state.tasks_of_node(node).filter(alive) {
        // A node that is only cut off may write its storage for longer than a day.
        let service = state.services.get(&task.service_id);
        if service.is_some_and(|service| is_sole_writer(state, service, task)) {
            continue;
        }
        tracing::debug!(task = task.id, node, reason = why, "marking a task as orphaned");
        plan.change_outside_service(task, |t| {
            t.desired = t.desired.max(TaskState::Shutdown);
            t.status.state = TaskState::Orphaned;
            t.status.since = now;
            t.status.message = why.to_owned();
        });
    }
}

#[cfg(test)]
mod tests;

//! Keeps a primary on its drained node until the replicas that the drain displaced run again.
//! Otherwise no replica might be left to take over from it.
use super::{plan::Plan, slots::is_live};
use crate::serving::Serving;
use shoal_model::{Availability, NodeState, Service, Task, TaskState};
use std::time::Duration;

/// If a replica cannot be scheduled or does not start, the drain continues after this time.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// Whether the drain of this task is delayed until the replicas run.
pub(super) fn waits_for_replicas(plan: &mut Plan<'_>, service: &Service, task: &Task) -> bool {
    let state = plan.state;
    let Some(node) = plan.node_of(task) else { return false };
    let is_drained =
        node.availability == Availability::Drain && node.status.state == NodeState::Ready;
    let is_primary = state.service_config(&service.id).traffic.is_single()
        && Serving::of(state, task) == Serving::Ready;
    if !is_drained || !is_primary {
        return false;
    }
    let drained_at = node.meta.updated;
    let is_moving = |other: &Task| {
        let has_to_leave = plan.is_lost(other) && Serving::of(state, other) < Serving::Ready;
        let is_arriving =
            other.meta.created >= drained_at && other.status.state < TaskState::Running;
        is_live(other) && (has_to_leave || is_arriving)
    };
    let has_moving_replica = state.tasks_of_service(&service.id).any(is_moving);
    let waits = has_moving_replica && !plan.is_due(drained_at.after(MAX_WAIT));
    if waits {
        tracing::debug!(task = task.id, "a primary leaves its drained node after the replicas");
    }
    waits
}

//! Keeps a primary on its drained node until the replicas that the drain displaced run again.
//! Otherwise no replica might be left to take over from it.
use super::{plan::Plan, slots::is_live};
use crate::serving::Serving;
use shoal_model::{Availability, NodeState, Service, State, Task, TaskState};
use std::time::Duration;

/// If a replica cannot be scheduled or does not start, the drain continues after this time.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// Whether the drain of this task is delayed until the replicas run.
pub(super) fn waits_for_replicas(plan: &mut Plan<'_>, service: &Service, task: &Task) -> bool {
    let state = plan.state;
    let Some(node) = plan.node_of(task) else { return false };
    let is_drained =
        node.availability == Availability::Drain && node.status.state == NodeState::Ready;
    let is_checked = state.service_config(&service.id).traffic.is_checked;
    if !is_drained || !is_checked || Serving::of(state, task) != Serving::Ready {
        return false;
    }
    let members = members(state, service);
    if !members.iter().any(|id| state.service_config(id).traffic.is_single()) {
        return false;
    }
    let limit = node.meta.updated.after(MAX_WAIT);
    let awaited_until = |other: &Task| {
        if plan.is_lost(other) && Serving::of(state, other) < Serving::Ready {
            return Some(limit);
        }
        let is_arriving = other.status.state < TaskState::Running;
        is_arriving.then(|| other.meta.created.after(MAX_WAIT).min(limit))
    };
    let replicas = members.iter().flat_map(|id| state.tasks_of_service(id));
    let until = replicas.filter(|other| is_live(other)).filter_map(awaited_until).max();
    let waits = until.is_some_and(|until| !plan.is_due(until));
    if waits {
        tracing::debug!(task = task.id, "a primary leaves its drained node after the replicas");
    }
    waits
}

/// The IDs of the service's whole group, or only its own.
fn members<'a>(state: &'a State, service: &'a Service) -> Vec<&'a str> {
    let own = &state.service_config(&service.id).traffic;
    if own.group().is_none() {
        return vec![&service.id];
    }
    state
        .services
        .keys()
        .filter(|id| state.service_config(id).traffic.is_grouped_with(own))
        .collect()
}

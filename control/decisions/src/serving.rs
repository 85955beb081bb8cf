//! The leader's one definition of a task that serves. Pure.
use crate::liveness;
use shoal_model::{
    State, Task, TaskState,
    bugs::{self, Bug},
    checks::Readiness,
};

/// How much clients depend on a task. Voluntary stops take the lowest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Serving {
    /// It is starting, stopping or unhealthy, or its node is down.
    No,
    /// It runs, but passes no readiness check.
    Withdrawn,
    /// Only the second name leads to it.
    SecondName,
    /// It gets the service's traffic.
    Ready,
}

impl Serving {
    pub(crate) fn of(state: &State, task: &Task) -> Serving {
        if !is_backend(state, task) {
            return Serving::No;
        }
        match task.status.container.as_ref().and_then(|container| container.readiness) {
            None | Some(Readiness::Ready) => Serving::Ready,
            Some(Readiness::SecondOnly) => Serving::SecondName,
            Some(Readiness::Withdrawn) => Serving::Withdrawn,
        }
    }
}

/// Whether the task is a backend: running, healthy, not stopping, and on a node that serves. Tables
/// have this, and nodes apply the readiness checks themselves, since that needs no quorum.
pub(crate) fn is_backend(state: &State, task: &Task) -> bool {
    let node = task.node_id.as_ref().and_then(|id| state.nodes.get(id));
    if node.is_some_and(|node| !liveness::serves(state.services.get(&task.service_id), node)) {
        return false;
    }
    let unhealthy = task.status.container.as_ref().is_some_and(|c| c.unhealthy);
    let wanted = task.desired == TaskState::Running || bugs::active(Bug::KeepBackend);
    task.status.state == TaskState::Running && wanted && !unhealthy
}

#[cfg(test)]
mod tests;

//! Host-mode ports that pass from one service to another in an update.
//!
//! If two services swap ports, each successor needs the port of the other service's old task. So a
//! successor may be placed beside a task whose service has given the port up. The old tasks stop
//! when all successors are prepared, and each successor starts when its ports are free.
use crate::spec::host_ports;
use shoal_model::{HostPort, Load, PublishedPort, State, Task};
use std::collections::BTreeSet;

/// Tasks of other services that still have a port which this successor was given.
pub(crate) fn holders<'a>(state: &'a State, task: &Task) -> Vec<&'a Task> {
    if task.replaces.is_none() || task.host_ports.is_empty() || task.times.running.is_some() {
        return Vec::new();
    }
    let needed = held(task);
    neighbours(state, task).filter(|other| !held(other).is_disjoint(&needed)).collect()
}

/// Whether the service of `task` publishes a port that `other` has.
pub(crate) fn requests_port_of(state: &State, task: &Task, other: &Task) -> bool {
    !requested(state, task).is_disjoint(&held(other))
}

/// Whether the task has a port that its service no longer publishes.
pub(crate) fn gives_up_port(state: &State, task: &Task) -> bool {
    !task.host_ports.is_empty() && !held(task).is_subset(&requested(state, task))
}

/// Whether another service on the task's node is waiting for one of its ports.
pub(crate) fn is_awaited(state: &State, task: &Task) -> bool {
    gives_up_port(state, task)
        && neighbours(state, task).any(|other| requests_port_of(state, other, task))
}

/// Removes the ports that other services have given up from the load of `old`'s node, if `old` has
/// a port to pass on itself. Otherwise nobody waits for it, and its successor can wait for a node.
pub(crate) fn discount(state: &State, old: &Task, load: &mut Load) {
    if !is_awaited(state, old) {
        return;
    }
    let needed = requested(state, old);
    for other in neighbours(state, old) {
        if !requested(state, other).is_disjoint(&needed) {
            continue;
        }
        for port in held(other) {
            // With a higher count, the port is already promised to another successor.
            if load.host_ports.get(&port) == Some(&1) {
                load.host_ports.remove(&port);
            }
        }
    }
}

/// Tasks of other services with host-mode ports on the same node.
fn neighbours<'a>(state: &'a State, task: &Task) -> impl Iterator<Item = &'a Task> {
    let on_node = task.occupied_node().into_iter().flat_map(|node| state.tasks_of_node(node));
    on_node.filter(|other| {
        other.service_id != task.service_id
            && other.occupied_node().is_some()
            && !other.host_ports.is_empty()
    })
}

fn held(task: &Task) -> BTreeSet<HostPort> {
    task.host_ports.iter().filter_map(PublishedPort::taken).collect()
}

fn requested(state: &State, task: &Task) -> BTreeSet<HostPort> {
    let service = state.services.get(&task.service_id);
    service.into_iter().flat_map(|service| host_ports(&service.spec)).collect()
}

//! The load of a node: the resources that its tasks use.
use crate::{
    bugs::{self, Bug},
    generic::GenericResource,
    task::{HostPort, PublishedPort, Task, TaskState},
};
use std::collections::BTreeMap;

/// The load of a node. Sums are wide enough for any number of tasks with any reservation.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Load {
    /// Tasks that use resources.
    pub assigned: u64,
    /// Those of them that are wanted. A stopping task still holds its reservations, but does not
    /// count here.
    pub tasks: u64,
    /// Reserved CPU, 10⁻⁹ cores.
    pub nano_cpus: i128,
    /// Reserved memory, bytes.
    pub memory_bytes: i128,
    /// Assigned number of generic resources without names, by kind.
    pub discrete: BTreeMap<String, i64>,
    /// Number of tasks for each assigned named resource, by kind and name.
    pub named: BTreeMap<(String, String), u32>,
    /// Number of tasks for each port in `host` mode.
    pub host_ports: BTreeMap<HostPort, u32>,
}

impl Load {
    /// Adds a task.
    pub fn add(&mut self, task: &Task) {
        let (nano_cpus, memory_bytes) = task.reservations();
        self.assigned += 1;
        self.tasks += u64::from(task.is_wanted());
        self.nano_cpus += i128::from(nano_cpus);
        self.memory_bytes += i128::from(memory_bytes);
        for resource in &task.assigned_generic_resources {
            match resource {
                GenericResource::Discrete { kind, value } => {
                    *self.discrete.entry(kind.clone()).or_default() += value;
                }
                GenericResource::Named { kind, value } => {
                    *self.named.entry((kind.clone(), value.clone())).or_default() += 1;
                }
            }
        }
        for port in task.host_ports.iter().filter_map(PublishedPort::taken) {
            *self.host_ports.entry(port).or_default() += 1;
        }
    }

    /// Removes a task. It must be the same as when it was added.
    pub fn remove(&mut self, task: &Task) {
        let (nano_cpus, memory_bytes) = task.reservations();
        self.assigned -= 1;
        self.tasks -= u64::from(task.is_wanted());
        self.nano_cpus -= i128::from(nano_cpus);
        self.memory_bytes -= i128::from(memory_bytes);
        for resource in &task.assigned_generic_resources {
            match resource {
                GenericResource::Discrete { kind, value } => {
                    subtract(&mut self.discrete, kind.clone(), *value);
                }
                GenericResource::Named { kind, value } => {
                    subtract(&mut self.named, (kind.clone(), value.clone()), 1);
                }
            }
        }
        for port in task.host_ports.iter().filter_map(PublishedPort::taken) {
            subtract(&mut self.host_ports, port, 1);
        }
    }
}

fn subtract<K: Ord, N: std::ops::SubAssign + Default + PartialEq>(
    counts: &mut BTreeMap<K, N>,
    key: K,
    by: N,
) {
    if let Some(count) = counts.get_mut(&key) {
        *count -= by;
        if *count == N::default() {
            counts.remove(&key);
        }
    }
}

impl Task {
    /// Whether it waits for the scheduler.
    pub fn awaits_scheduling(&self) -> bool {
        self.status.state == TaskState::Pending && self.is_wanted()
    }

    /// Whether it has not been asked to stop.
    pub fn is_wanted(&self) -> bool {
        self.desired <= TaskState::Complete
    }

    /// The node whose resources it uses, from its assignment until its end.
    pub fn occupied_node(&self) -> Option<&str> {
        let assigned = self.status.state >= TaskState::Assigned && !self.status.state.is_terminal();
        self.node_id.as_deref().filter(|_| assigned)
    }

    /// Reserved CPU (10⁻⁹ cores) and memory (bytes).
    pub fn reservations(&self) -> (i64, i64) {
        if bugs::active(Bug::FreeReservationsEarly) && !self.is_wanted() {
            return (0, 0);
        }
        let asked = self.spec.resources.as_ref().and_then(|r| r.reservations.as_ref());
        let of = |value: Option<i64>| value.unwrap_or(0).max(0);
        (of(asked.and_then(|r| r.nano_cpus)), of(asked.and_then(|r| r.memory_bytes)))
    }
}

//! Explains in one sentence why a node cannot take a task, with the values that decide.
use super::{Filters, Refusal, is_taken};
use crate::constraints::{Constraint, architecture};
use shoal_model::{Availability, Load, Node, NodeState, Plugin, Task};

impl Filters {
    /// The reason for a refusal of this node. The filters are those of `task`.
    pub(crate) fn describe(
        &self,
        refusal: Refusal,
        task: &Task,
        node: &Node,
        load: &Load,
    ) -> String {
        match refusal {
            Refusal::NotReady => not_ready(node).to_owned(),
            Refusal::Resources => self.missing_resources(node, load),
            Refusal::Plugin => {
                let has: Vec<&Plugin> =
                    node.description.iter().flat_map(|description| &description.plugins).collect();
                let missing =
                    self.requirements.plugins.iter().filter(|plugin| !has.contains(plugin));
                let missing = missing.map(|plugin| {
                    format!("{} driver {}", plugin.kind.as_str().to_lowercase(), plugin.name)
                });
                format!("it has no {}", missing.collect::<Vec<_>>().join(" and no "))
            }
            Refusal::Constraint => {
                let placement = task.spec.placement.as_ref();
                let all = placement.and_then(|p| p.constraints.as_deref()).unwrap_or_default();
                let unsatisfied = all.iter().filter(|text| {
                    !Constraint::parse(text).is_ok_and(|constraint| constraint.admits(node))
                });
                let unsatisfied: Vec<&str> = unsatisfied.map(String::as_str).collect();
                format!("it does not satisfy {}", unsatisfied.join(" and "))
            }
            Refusal::Platform => match &node.description {
                Some(d) => format!(
                    "the image is not for its platform, {}/{}",
                    architecture(&d.os),
                    architecture(&d.architecture)
                ),
                None => "its platform is not known".to_owned(),
            },
            Refusal::Privilege => {
                let need = self.requirements.privileges.missing_on(node).unwrap_or_default();
                format!("it lacks {need}, or its daemon lacks --allow-tasks {need}")
            }
            Refusal::HostPort => {
                let taken = self.host_ports.iter().filter(|port| is_taken(load, port));
                // A service may have thousands.
                let taken: Vec<String> = taken.take(10).map(|p| p.published.to_string()).collect();
                format!("another task on it has published port {}", taken.join(", "))
            }
            Refusal::MaxReplicas => {
                let max = self.max_replicas.unwrap_or_default();
                format!("it has the maximum of {max} tasks of this service")
            }
        }
    }

    fn missing_resources(&self, node: &Node, load: &Load) -> String {
        let description = node.description.as_ref();
        let cpus = i128::from(description.map_or(0, |d| d.nano_cpus));
        let memory = i128::from(description.map_or(0, |d| d.memory_bytes));
        let (free_cpus, free_memory) = (cpus - load.nano_cpus, memory - load.memory_bytes);
        if self.nano_cpus > 0 && i128::from(self.nano_cpus) > free_cpus {
            let cores = |nano: i128| nano as f64 / 1e9;
            return format!(
                "{} of its {} CPUs are not reserved, and the task needs {}",
                cores(free_cpus.max(0)),
                cores(cpus),
                cores(self.nano_cpus.into())
            );
        }
        if self.memory_bytes > 0 && i128::from(self.memory_bytes) > free_memory {
            let mib = |bytes: i128| bytes >> 20;
            return format!(
                "{} of its {} MiB of memory are not reserved, and the task needs {}",
                mib(free_memory.max(0)),
                mib(memory),
                mib(self.memory_bytes.into())
            );
        }
        "it does not have enough generic resources left".to_owned()
    }
}

fn not_ready(node: &Node) -> &'static str {
    match (node.status.state, node.availability) {
        (NodeState::Down, _) => "it is down",
        (NodeState::Unknown | NodeState::Disconnected, _) => "it is not connected",
        (_, Availability::Drain) => "it is drained",
        (_, Availability::Pause) => "it is paused",
        (NodeState::Ready, Availability::Active) => "it has no address in the ingress network",
    }
}

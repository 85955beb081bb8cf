//! Only one task that has not ended has a `host` port of a node, apart from a waiting successor.
//! Tasks have the ports that their service requests.
use super::{Invariant, Step, Verdict, task_slots::take_turns};
use shoal_model::{State, Task, TaskState, docker};
use std::collections::BTreeMap;

pub(super) struct HostPorts;

impl Invariant for HostPorts {
    fn name(&self) -> &'static str {
        "host_ports"
    }

    fn applied(&mut self, step: &Step<'_>) -> Verdict {
        for (old, task) in step.tasks_put() {
            if let Some(old) = old.filter(|_| task.desired == TaskState::Running)
                && let Some(node) = old.occupied_node()
                && step.state.tasks_of_node(node).any(|holder| waits_for_port(old, holder))
            {
                return Err(format!("{} is to run before its port is free", task.id));
            }
            let assigned = old.is_some_and(|o| o.status.state < TaskState::Assigned)
                && task.status.state == TaskState::Assigned;
            let Some(node) = task.node_id.as_deref().filter(|_| assigned) else { continue };
            // The service may have changed after the scheduler's state.
            let known = step.state.services.get(&task.service_id);
            if known.is_some_and(|s| s.meta.version <= step.txn.read) {
                let given: Vec<u16> = task.host_ports.iter().map(|p| p.published).collect();
                if given != asked(step.state, task) {
                    return Err(format!("{} was given the ports {given:?}", task.id));
                }
            }
            let mut holders: BTreeMap<_, &Task> = BTreeMap::new();
            for other in step.state.tasks_of_node(node).filter(|t| is_seated(t)) {
                for port in other.host_ports.iter().filter_map(|p| p.taken()) {
                    if let Some(first) = holders.insert(port, other)
                        && !take_turns(first, other)
                        && !waits_for_port(first, other)
                        && !waits_for_port(other, first)
                    {
                        return Err(format!(
                            "port {} of {node} is taken by {} and by {}",
                            port.port, first.id, other.id
                        ));
                    }
                }
            }
        }
        Ok(())
    }
}

/// Whether a successor may not start yet, and a task of another service has its port.
pub(super) fn waits_for_port(task: &Task, holder: &Task) -> bool {
    let mut ports = task.host_ports.iter().filter_map(|port| port.taken());
    task.replaces.is_some()
        && task.desired != TaskState::Running
        && task.status.state <= TaskState::Ready
        && task.service_id != holder.service_id
        && task.node_id == holder.node_id
        && is_seated(holder)
        && ports.any(|port| holder.host_ports.iter().any(|held| held.taken() == Some(port)))
}

/// Whether it uses resources of its node.
pub(super) fn is_seated(task: &Task) -> bool {
    task.status.state >= TaskState::Assigned && !task.status.state.is_terminal()
}

/// `host` ports that the task's service requests. The workload has only one protocol.
pub(super) fn asked(state: &State, task: &Task) -> Vec<u16> {
    let service = state.services.get(&task.service_id);
    let endpoint = service.and_then(|s| s.spec.endpoint_spec.as_ref());
    let ports = endpoint.and_then(|e| e.ports.as_deref()).unwrap_or_default();
    let host = ports
        .iter()
        .filter(|p| p.publish_mode == Some(docker::EndpointPortConfigPublishModeEnum::HOST));
    host.filter_map(|p| p.published_port.and_then(|port| u16::try_from(port).ok())).collect()
}

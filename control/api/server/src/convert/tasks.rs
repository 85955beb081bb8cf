//! Tasks.
use super::{generic_resources, networks, services, value, version};
use crate::times::rfc3339;
use serde_json::{Value, json};
use shoal_model::{
    NetAddresses, Network, PUBLISH_ADDRESSES_LABEL, PortAddresses, PublishedPort, State, Task,
    TaskState, TaskStatus, Timestamp, docker,
};
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

/// Tasks and their networks, copied out of the state, which is not locked while their JSON is made.
#[derive(Default)]
pub(crate) struct TaskViews {
    tasks: Vec<Arc<Task>>,
    networks: BTreeMap<String, Network>,
    /// The figures by which tasks were found worse than their predecessors, by their ids.
    verdicts: BTreeMap<String, String>,
}

impl TaskViews {
    pub(crate) fn of<'a>(state: &State, tasks: impl Iterator<Item = &'a Task>) -> TaskViews {
        let tasks = tasks.filter_map(|task| state.tasks.shared(&task.id)).cloned();
        let mut out = TaskViews { tasks: tasks.collect(), ..TaskViews::default() };
        for attachment in out.tasks.iter().flat_map(|task| task.addresses()) {
            let id = &attachment.network_id;
            if !out.networks.contains_key(id)
                && let Some(network) = state.network_of_tasks(id)
            {
                out.networks.insert(id.clone(), network.clone());
            }
        }
        for task in &out.tasks {
            let service = state.services.get(&task.service_id);
            let figures = service.and_then(|service| service.verdict_against(task));
            if let Some(figures) = figures.filter(|_| task.status.err.is_empty()) {
                out.verdicts.insert(task.id.clone(), figures.to_owned());
            }
        }
        out
    }

    /// Each task as `GET /tasks/{id}` returns it.
    pub(crate) fn json(&self) -> impl Iterator<Item = Value> {
        self.tasks.iter().map(|task| {
            let mut json = self::task(&self.networks, task);
            if let Some(figures) = self.verdicts.get(&task.id) {
                json["Status"]["Err"] = figures.as_str().into();
            }
            if let Some(addresses) = addresses(task) {
                json["Labels"][PUBLISH_ADDRESSES_LABEL] = addresses.to_string().into();
            }
            json
        })
    }
}

/// The addresses of a task's ports in mode `host`, by the numbers that they have on its node.
fn addresses(task: &Task) -> Option<PortAddresses> {
    let label: PortAddresses = task.host_addresses.as_deref()?.parse().ok()?;
    let pairs = task.status.container.as_ref()?.ports.iter().flat_map(|port| {
        let is_named = task.host_ports.binary_search(port).is_ok();
        let request = if is_named { *port } else { PublishedPort { published: 0, ..*port } };
        label.at(request).into_iter().flatten().map(|at| (*port, at))
    });
    Some(PortAddresses::from_iter(pairs)).filter(|addresses| !addresses.is_empty())
}

fn task(networks: &BTreeMap<String, Network>, task: &Task) -> Value {
    let mut spec = docker::TaskSpec::clone(&task.spec);
    services::complete_template(&mut spec);
    let mut out = value(&docker::Task {
        id: Some(task.id.clone()),
        version: version(&task.meta),
        created_at: Some(rfc3339(task.meta.created)),
        updated_at: Some(rfc3339(task.meta.updated)),
        name: None,
        // A task's own labels: tasks of services have none.
        labels: Some(HashMap::new()),
        spec: Some(spec),
        service_id: Some(task.service_id.clone()),
        // Omitted if it is 0, as in Docker: for global services, and for a job's first slot.
        slot: i64::try_from(task.slot).ok().filter(|slot| *slot != 0),
        node_id: task.node_id.clone(),
        assigned_generic_resources: generic_resources(&task.assigned_generic_resources),
        status: Some(status(task)),
        desired_state: Some(task_state(task.docker_desired_state())),
        job_iteration: task.job_iteration.map(|index| docker::ObjectVersion { index: Some(index) }),
    });
    let attachments: Vec<Value> = task.addresses().map(|a| attachment(networks, a)).collect();
    if !attachments.is_empty() {
        out["NetworksAttachments"] = attachments.into();
    }
    out
}

fn status(task: &Task) -> docker::TaskStatus {
    let status = &task.status;
    // Earlier releases have stored ended tasks without the node's time.
    let since = Some(status.since).filter(|since| *since != Timestamp::default());
    docker::TaskStatus {
        timestamp: Some(rfc3339(since.or(task.times.ended).unwrap_or(task.meta.updated))),
        state: Some(task_state(status.state)),
        message: Some(status.message.clone()),
        err: (!status.err.is_empty()).then(|| status.err.clone()),
        container_status: status.container.as_ref().map(|c| docker::ContainerStatus {
            container_id: Some(c.id.clone()),
            pid: Some(c.pid),
            exit_code: Some(c.exit_code.unwrap_or(0)),
        }),
        port_status: Some(port_status(status)),
    }
}

/// Ports of the task's node that are published for it.
fn port_status(status: &TaskStatus) -> docker::PortStatus {
    let ports = status.container.as_ref().map(|c| c.ports.as_slice()).unwrap_or_default();
    let host = docker::EndpointPortConfigPublishModeEnum::HOST;
    let ports: Vec<_> = ports.iter().map(|p| services::port(p, host)).collect();
    docker::PortStatus { ports: (!ports.is_empty()).then_some(ports) }
}

fn attachment(networks: &BTreeMap<String, Network>, addresses: &NetAddresses) -> Value {
    let network = networks.get(&addresses.network_id);
    // Only the IPv4 address of each network: clients take the last one, and would use IPv6 alone.
    let list = [format!("{}/{}", addresses.v4, network.map_or(32, |n| n.subnet.prefix()))];
    match network {
        Some(n) => json!({ "Network": networks::cluster_object(n), "Addresses": list }),
        None => json!({ "Network": { "ID": addresses.network_id }, "Addresses": list }),
    }
}

/// Docker's name for a state.
pub(crate) fn task_state(state: TaskState) -> docker::TaskState {
    match state {
        TaskState::New => docker::TaskState::NEW,
        TaskState::Pending => docker::TaskState::PENDING,
        TaskState::Assigned => docker::TaskState::ASSIGNED,
        TaskState::Accepted => docker::TaskState::ACCEPTED,
        TaskState::Preparing => docker::TaskState::PREPARING,
        TaskState::Ready => docker::TaskState::READY,
        TaskState::Starting => docker::TaskState::STARTING,
        TaskState::Running => docker::TaskState::RUNNING,
        TaskState::Complete => docker::TaskState::COMPLETE,
        TaskState::Shutdown => docker::TaskState::SHUTDOWN,
        TaskState::Failed => docker::TaskState::FAILED,
        TaskState::Rejected => docker::TaskState::REJECTED,
        TaskState::Remove => docker::TaskState::REMOVE,
        TaskState::Orphaned => docker::TaskState::ORPHANED,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_without_a_time_has_that_of_the_managers() {
        let stored = json!({
            "id": "t", "meta": shoal_model::Meta::default(), "service_id": "s", "slot": 1,
            "spec": {}, "spec_version": 1, "name": "web.1.t", "desired": "Shutdown",
            "not_before": 0, "networks": [], "times": { "ended": 86_400_000_000_000_i64 },
            "status": { "state": "Failed", "since": 0, "message": "", "err": "" },
        });
        let task: Task = serde_json::from_value(stored).unwrap();
        assert_eq!(status(&task).timestamp.unwrap(), "1970-01-02T00:00:00Z");
    }

    #[test]
    fn states_have_the_same_words_on_the_wire_as_in_the_model() {
        for state in TaskState::ALL {
            assert_eq!(task_state(state).to_string(), state.as_str());
        }
    }
}

//! Services whose tasks count as running, but are frozen or accept no connections.
use super::{HealthReports, finding, list, reports::is_to_blame};
use shoal_model::{
    Fault, Finding, FrozenBy, FrozenTask, Node, NodeState, Service, Severity, State, Task,
    TaskState, Timestamp,
};
use std::collections::BTreeMap;

/// The findings about the services that `wanted` selects.
pub(super) fn findings(
    state: &State,
    reports: &HealthReports,
    wanted: impl Fn(&Service) -> bool,
) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut ports: BTreeMap<(&str, u16), (Timestamp, Vec<&str>)> = BTreeMap::new();
    let service = |id: &str| state.services.get(id).filter(|service| wanted(service));
    for (id, health) in reports {
        let node = state.nodes.get(id).filter(|node| node.status.state == NodeState::Ready);
        let Some(node) = node else { continue };
        for report in &health.frozen {
            let task = state.tasks.get(&report.task);
            let task = task.filter(|task| task.occupied_node() == Some(id.as_str()));
            let service = task.and_then(|task| service(&task.service_id));
            found.extend(service.map(|service| frozen(state, reports, service, node, report)));
        }
        for report in &health.failing_ports {
            let Some(service) = service(&report.service) else { continue };
            let is_cause =
                |task: &Task| is_to_blame(state, reports, task, node) && !is_frozen(reports, task);
            if running(state, service).any(is_cause) {
                let entry = ports.entry((service.name(), report.port));
                let (since, nodes) = entry.or_insert((report.since, Vec::new()));
                *since = report.since.min(*since);
                nodes.push(node.hostname());
            }
        }
    }
    found.extend(ports.into_iter().map(|((name, port), (since, nodes))| {
        let what = format!(
            "all connections to the service's port {port} fail, as seen on {}: its tasks refuse \
             them or do not respond",
            list(&nodes)
        );
        let remedy = format!(
            "see `shoal service logs {name}`; make the service listen on 0.0.0.0 at that port, or \
             correct the port that is published or that its clients use; if it hangs, replace its \
             tasks: `shoal service update --force {name}`"
        );
        let object = format!("service {name}");
        let found = finding(Severity::Critical, Fault::ConnectionsFail, &object, what, remedy);
        Finding { since: Some(since), ..found }
    }));
    found
}

pub(super) fn running<'a>(state: &'a State, service: &Service) -> impl Iterator<Item = &'a Task> {
    let tasks = state.tasks_of_service(&service.id);
    tasks.filter(|task| task.is_wanted() && task.status.state == TaskState::Running)
}

pub(super) fn is_frozen(reports: &HealthReports, task: &Task) -> bool {
    let health = task.node_id.as_ref().and_then(|id| reports.get(id));
    health.is_some_and(|health| health.frozen.iter().any(|one| one.task == task.id))
}

fn frozen(
    state: &State,
    reports: &HealthReports,
    service: &Service,
    node: &Node,
    report: &FrozenTask,
) -> Finding {
    let are_all = running(state, service).all(|task| is_frozen(reports, task));
    let severity = if are_all { Severity::Critical } else { Severity::Warning };
    let object = format!("service {}", service.name());
    Finding { severity, object, ..frozen_container(node.hostname(), report) }
}

/// The finding as the task's own node knows it.
pub(super) fn frozen_container(node: &str, report: &FrozenTask) -> Finding {
    let name = &report.container;
    let unpause = format!("on {node}: `shoal unpause {name}`");
    let (cause, remedy) = match report.by {
        FrozenBy::Backup => (
            "a backup of its volume has not finished",
            format!(
                "resume or stop the process that reads the backup; to abandon the backup, run \
                 {unpause}"
            ),
        ),
        FrozenBy::Pause => ("its container is paused", format!("resume the task {unpause}")),
        FrozenBy::Signal => (
            "a signal has stopped its process",
            format!("resume the task on {node}: `shoal kill --signal CONT {name}`"),
        ),
    };
    let what = format!("task {name} is frozen and does not respond: {cause}");
    let found =
        finding(Severity::Warning, Fault::TaskFrozen, &format!("node {node}"), what, remedy);
    Finding { since: Some(report.since), ..found }
}

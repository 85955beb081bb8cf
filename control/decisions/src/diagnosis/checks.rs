//! Problems with readiness checks. A withdrawn task is not one, since every replica of a database
//! is withdrawn.
use super::{HealthReports, finding, list};
use shoal_labels::{CHECK, CHECK_TIMEOUT, GROUP};
use shoal_model::{
    Fault, Finding, Node, NodeState, Service, Severity, State, Task, checks::CheckProblem,
};
use std::collections::BTreeMap;

/// The findings about the services that `wanted` selects.
pub(super) fn findings(
    state: &State,
    reports: &HealthReports,
    wanted: impl Fn(&Service) -> bool,
) -> Vec<Finding> {
    // Many nodes see the same problem.
    let mut found = BTreeMap::new();
    for (id, health) in reports {
        let Some(node) = ready_node(state, id) else { continue };
        for problem in &health.checks {
            let service = state.services.get(&problem.service).filter(|service| wanted(service));
            if let Some(new) = service.and_then(|service| describe(state, service, node, problem)) {
                found.entry((&problem.service, problem.fault)).or_insert(new);
            }
        }
    }
    found.into_values().collect()
}

/// A problem in a node's own status, which is all that an operator has without a leader.
pub(super) fn on_own_node(problem: &CheckProblem) -> Option<Finding> {
    let object = format!("service {}", problem.name);
    let found = |severity, what: &str, remedy: &str| {
        Some(finding(severity, problem.fault, &object, what.to_owned(), remedy))
    };
    match problem.fault {
        Fault::NoTaskReady => found(
            Severity::Critical,
            "no task is known to pass the readiness check, so this node sends it no traffic",
            "read the logs of its containers",
        ),
        Fault::SeveralPrimaries => found(
            Severity::Critical,
            "several tasks claim to be the primary, so none gets new connections",
            "demote or stop all of them but one",
        ),
        Fault::CheckUnstable => found(
            Severity::Warning,
            "a readiness check hangs or flaps, so its task is withdrawn",
            "read the logs of its containers",
        ),
        Fault::CheckUnreachable => found(
            Severity::Warning,
            "this node gets no readiness results for some tasks, and may send traffic to one that \
             is no longer ready",
            "check that their nodes' daemons are running, and that this node can reach them",
        ),
        _ => None,
    }
}

fn ready_node<'a>(state: &'a State, id: &str) -> Option<&'a Node> {
    state.nodes.get(id).filter(|node| node.status.state == NodeState::Ready)
}

fn describe(
    state: &State,
    service: &Service,
    reporter: &Node,
    problem: &CheckProblem,
) -> Option<Finding> {
    let host = |task: &Task| Some(ready_node(state, task.node_id.as_ref()?)?.hostname());
    let tasks = Vec::from_iter(problem.tasks.iter().filter_map(|(id, result)| {
        let task = state.tasks.get(id).filter(|task| task.service_id == service.id)?;
        Some(format!("{} on {} ({result})", task.name, host(task)?))
    }));
    // A node that is down has its own finding.
    if tasks.is_empty() {
        return None;
    }
    let tasks = list(&Vec::from_iter(tasks.iter().map(String::as_str)));
    let name = service.name();
    let reporter = reporter.hostname();
    let object = format!("service {name}");
    let found = |severity, what, remedy: String| {
        Some(finding(severity, problem.fault, &object, what, remedy))
    };
    match problem.fault {
        Fault::NoTaskReady => found(
            Severity::Critical,
            format!("no task passes the readiness check, so the service gets no traffic: {tasks}"),
            format!(
                "see `shoal service logs {name}`, or correct the label {CHECK}; if the primary is \
                 in another service, give both the same label {GROUP}"
            ),
        ),
        Fault::SeveralPrimaries => found(
            Severity::Critical,
            format!("several tasks claim to be the primary, so none gets new connections: {tasks}"),
            format!("see `shoal service logs {name}`, and demote or stop all of them but one"),
        ),
        Fault::CheckUnstable => found(
            Severity::Warning,
            format!("a readiness check hangs or flaps, so its task is withdrawn: {tasks}"),
            format!(
                "see `shoal service logs {name}`; if the task is just slow, raise {CHECK_TIMEOUT}"
            ),
        ),
        Fault::CheckUnreachable => found(
            Severity::Warning,
            format!("{reporter} gets no readiness results, and uses the last known ones: {tasks}"),
            format!(
                "check that their nodes' daemons are running, and that {reporter} can reach them"
            ),
        ),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;
    use shoal_model::{NodeHealth, checks::CheckResult};
    use std::sync::Arc;

    fn world() -> World {
        let mut world = World::new();
        for id in ["a", "b"] {
            world.node(id);
        }
        let labels = [(CHECK.to_owned(), "tcp:1".to_owned())];
        world.service("db", 1, &[], |spec| spec.labels = Some(labels.into()));
        world.run();
        world
    }

    #[test]
    fn a_problem_is_one_finding_unless_the_tasks_node_is_down() {
        let mut world = world();
        let task = world.running("db")[0].clone();
        let tasks = [(task.id, CheckResult::Status { code: 503 })].into();
        let problem = CheckProblem {
            service: task.service_id,
            name: String::new(),
            fault: Fault::NoTaskReady,
            tasks,
        };
        let health = Arc::new(NodeHealth { checks: vec![problem], ..NodeHealth::default() });
        let reports = ["a", "b"].map(|node| (node.to_owned(), Arc::clone(&health))).into();
        let [found] = findings(&world.state, &reports, |_| true).try_into().unwrap();
        assert!(found.what.ends_with("(HTTP status 503)"), "{}", found.what);
        world.set_node(&task.node_id.unwrap(), |node| node.status.state = NodeState::Down);
        assert_eq!(findings(&world.state, &reports, |_| true), []);
    }
}

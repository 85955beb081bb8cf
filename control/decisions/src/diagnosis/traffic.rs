//! What the nodes' traffic shows: tasks that they avoid, services whose clients give up, and
//! replicas without work.
use super::{HealthReports, finding, list, reports::is_to_blame, unanswering};
use shoal_labels::HTTP_PORTS;
use shoal_model::{
    AvoidedFor, Fault, Finding, Mode, Node, NodeState, Service, Severity, State, Timestamp,
    TrafficTroubles,
};
use std::collections::{BTreeMap, BTreeSet};

/// The nodes that report one trouble.
struct Witnesses<'a> {
    names: BTreeSet<&'a str>,
    since: Timestamp,
}

impl<'a> Witnesses<'a> {
    fn new(since: Timestamp) -> Witnesses<'a> {
        Witnesses { names: BTreeSet::new(), since }
    }

    fn add(&mut self, node: &'a Node, since: Timestamp) {
        self.names.insert(node.hostname());
        self.since = self.since.min(since);
    }

    fn list(&self) -> String {
        list(&Vec::from_iter(self.names.iter().copied()))
    }
}

/// One ready node's report.
struct Report<'a> {
    node: &'a Node,
    troubles: &'a TrafficTroubles,
}

/// The findings about the services that `wanted` selects.
pub(super) fn findings(
    state: &State,
    health: &HealthReports,
    wanted: impl Fn(&Service) -> bool,
) -> Vec<Finding> {
    let reports = health.iter().filter_map(|(id, health)| {
        let node = state.nodes.get(id).filter(|node| node.status.state == NodeState::Ready)?;
        Some(Report { node, troubles: &health.traffic })
    });
    let reports = Vec::from_iter(reports);
    let service = |id: &str| state.services.get(id).filter(|service| wanted(service));
    let mut found = avoided(state, health, &reports, &service);
    found.extend(overloaded(state, health, &reports, &service));
    found.extend(idle(state, &reports, &service));
    found
}

/// Whether a node avoids the task for what happens after its handshakes.
pub(super) fn is_avoided(health: &HealthReports, task: &str) -> bool {
    health.values().flat_map(|health| &health.traffic.avoided).any(|one| one.task == task)
}

fn avoided<'a>(
    state: &'a State,
    health: &HealthReports,
    reports: &[Report<'a>],
    service: &impl Fn(&str) -> Option<&'a Service>,
) -> Vec<Finding> {
    let mut tasks: BTreeMap<&str, (AvoidedFor, Witnesses<'_>)> = BTreeMap::new();
    for Report { node, troubles } in reports {
        for one in &troubles.avoided {
            let Some(task) = state.tasks.get(&one.task) else { continue };
            if is_to_blame(state, health, task, node) && !unanswering::is_frozen(health, task) {
                let new = (one.reason, Witnesses::new(one.since));
                let (reason, witnesses) = tasks.entry(&one.task).or_insert(new);
                *reason = one.reason.min(*reason);
                witnesses.add(node, one.since);
            }
        }
    }
    let found = tasks.into_iter().filter_map(|(id, (reason, witnesses))| {
        let task = state.tasks.get(id).filter(|task| task.is_wanted())?;
        let name = service(&task.service_id)?.name();
        let behaviour = match reason {
            AvoidedFor::Silence => "accepts traffic, but does not respond to it",
            AvoidedFor::Failures => "resets or closes connections, or returns server errors",
            AvoidedFor::Loss => "loses packets, or accepts connections too slowly",
            AvoidedFor::Slowness => "responds much more slowly than the service's other tasks",
            AvoidedFor::Other => "serves its clients worse than the service's other tasks",
        };
        let what = format!("task {} {behaviour}; it is avoided on {}", task.name, witnesses.list());
        let remedy = format!(
            "see `shoal service logs {name}` and the load of its node; it gets its share back \
             when it recovers; to replace the tasks: `shoal service update --force {name}`"
        );
        let object = format!("service {name}");
        let found = finding(Severity::Warning, Fault::BackendEjected, &object, what, remedy);
        Some(Finding { since: Some(witnesses.since), ..found })
    });
    found.collect()
}

fn overloaded<'a>(
    state: &'a State,
    health: &HealthReports,
    reports: &[Report<'a>],
    service: &impl Fn(&str) -> Option<&'a Service>,
) -> Vec<Finding> {
    let mut ports: BTreeMap<(&str, u16), (bool, Witnesses<'_>)> = BTreeMap::new();
    for Report { node, troubles } in reports {
        for one in &troubles.overloaded {
            let Some(service) = service(&one.service) else { continue };
            let mut tasks = unanswering::running(state, service);
            if tasks.any(|task| {
                is_to_blame(state, health, task, node) && !unanswering::is_frozen(health, task)
            }) {
                let new = (true, Witnesses::new(one.since));
                let (is_proxied, witnesses) = ports.entry((&one.service, one.port)).or_insert(new);
                *is_proxied &= one.is_proxied;
                witnesses.add(node, one.since);
            }
        }
    }
    let found = ports.into_iter().filter_map(|((id, port), (is_proxied, witnesses))| {
        let service = service(id)?;
        let name = service.name();
        let what = format!(
            "clients on {} give up before port {port} responds: its tasks are overloaded, or wait \
             for something that is",
            witnesses.list()
        );
        let mut remedy = match service.mode() {
            Mode::Replicated { replicas } => {
                format!("add replicas: `shoal service scale {name}={}`", replicas.saturating_mul(2))
            }
            _ => "add nodes, or give the tasks more resources".to_owned(),
        };
        if !is_proxied {
            remedy += &format!(
                "; if the port serves HTTP, set the label {HTTP_PORTS}={port}, or use a route \
                 instead of a published port, so that Shoal rejects the excess and the rest is \
                 served in time"
            );
        }
        let object = format!("service {name}");
        let found = finding(Severity::Warning, Fault::ServiceOverloaded, &object, what, remedy);
        Some(Finding { since: Some(witnesses.since), ..found })
    });
    found.collect()
}

fn idle<'a>(
    state: &'a State,
    reports: &[Report<'a>],
    service: &impl Fn(&str) -> Option<&'a Service>,
) -> Vec<Finding> {
    let mut services: BTreeMap<&str, (Vec<&String>, Witnesses<'_>)> = BTreeMap::new();
    for Report { node, troubles } in reports {
        for one in &troubles.idle {
            let new = || (Vec::from_iter(&one.tasks), Witnesses::new(one.since));
            let (tasks, witnesses) = services.entry(&one.service).or_insert_with(new);
            // Another node's callers may keep their connections to just these tasks.
            tasks.retain(|task| one.tasks.contains(task));
            witnesses.add(node, one.since);
        }
    }
    let found = services.into_iter().filter_map(|(id, (tasks, witnesses))| {
        let name = service(id)?.name();
        let tasks = tasks.into_iter().filter_map(|task| state.tasks.get(task));
        let names = Vec::from_iter(tasks.map(|task| task.name.as_str()));
        if names.is_empty() {
            return None;
        }
        let what = format!(
            "busy callers on {} keep their connections to other tasks, and send no work to {}",
            witnesses.list(),
            list(&names)
        );
        let remedy = format!(
            "for HTTP or gRPC, list the port in the label {HTTP_PORTS}, so that each request is \
             balanced; otherwise give the callers' pools more connections, or limit their lifetime"
        );
        let object = format!("service {name}");
        let found = finding(Severity::Notice, Fault::ReplicasIdle, &object, what, remedy);
        Some(Finding { since: Some(witnesses.since), ..found })
    });
    found.collect()
}

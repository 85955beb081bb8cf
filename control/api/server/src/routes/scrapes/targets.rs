//! The cluster's targets, in the format of Prometheus's `http_sd_configs`. Pure.
use serde::Serialize;
use shoal_model::{Node, Service, State, TaskState};
use shoal_roles::{STACK_LABEL, Scope};
use std::collections::BTreeMap;

/// The longest DNS name with a port. Every target repeats the address, so a longer one is rejected.
pub(super) const MAX_ADDRESS_BYTES: usize = 260;
const PATH: &str = "__metrics_path__";

type Labels = BTreeMap<&'static str, String>;

/// Each target is a group of its own, because targets differ only in their labels.
#[derive(Serialize)]
pub(super) struct Group<'a> {
    targets: [&'a str; 1],
    labels: Labels,
}

/// All nodes, and the running tasks of the labelled services in `scope`.
pub(super) fn list<'a>(
    state: &State,
    scope: Option<&Scope<'_>>,
    address: &'a str,
) -> Vec<Group<'a>> {
    let services = state.services.values().filter(|service| {
        state.service_config(&service.id).metrics.is_some()
            && scope.is_none_or(|scope| scope.has_service(service))
    });
    let mut all = of_nodes(state);
    all.extend(services.flat_map(|service| of_tasks(state, service)));
    all.into_iter().map(|labels| Group { targets: [address], labels }).collect()
}

/// A node that is down stays a target, so that its `up` becomes 0.
fn of_nodes(state: &State) -> Vec<Labels> {
    let mut uses = BTreeMap::<&str, usize>::new();
    for node in state.nodes.values() {
        *uses.entry(node.hostname()).or_default() += 1;
    }
    let labels = |node: &Node| {
        // Targets with equal labels would write to the same series.
        let instance = match node.hostname() {
            "" => node.id.clone(),
            name if uses[name] > 1 => format!("{name}.{}", node.id),
            name => name.to_owned(),
        };
        Labels::from([(PATH, format!("/shoal/metrics/nodes/{}", node.id)), ("instance", instance)])
    };
    state.nodes.values().map(labels).collect()
}

fn of_tasks(state: &State, service: &Service) -> Vec<Labels> {
    let stack = service.spec.labels.as_ref().and_then(|labels| labels.get(STACK_LABEL));
    let tasks = state.tasks_of_service(&service.id);
    let running = tasks.filter(|task| task.is_wanted() && task.status.state == TaskState::Running);
    let targets = running.filter_map(|task| {
        let node = state.nodes.get(task.node_id.as_ref()?)?;
        let mut labels = Labels::from([
            (PATH, format!("/shoal/metrics/tasks/{}", task.id)),
            ("instance", task.name.clone()),
            ("service_name", service.name().to_owned()),
            ("node_name", node.hostname().to_owned()),
            ("shoal_target", "task".to_owned()),
        ]);
        labels.extend(stack.map(|stack| ("stack", stack.clone())));
        Some(labels)
    });
    targets.collect()
}

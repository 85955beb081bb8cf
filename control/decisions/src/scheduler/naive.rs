//! The reference implementation: it makes the same decisions by checking all nodes and tasks for
//! each task. The test compares the scheduler with it.
use super::{Scheduler, order::Descriptor};
use crate::filters::{Filters, Refusals};
use crate::sites::Affinity;
use crate::volumes::local_volumes;
use proptest::prelude::*;
use shoal_model::{
    Availability, Change, GenericResource, Load, Node, NodeDescription, NodeOverlay, NodeSite,
    NodeState, Object, Service, SiteId, State, Task, TaskState, TaskStatus, Timestamp, docker,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

struct Naive<'a> {
    state: &'a State,
    now: Timestamp,
    max_changes: usize,
    /// All tasks, with the changes applied.
    tasks: BTreeMap<String, Task>,
    changes: Vec<Change>,
}

/// Tasks of the service in the branches that lead to a node, whether the service fails there, tasks
/// of the service, missing volumes, tasks, id. The site's distance comes before the service's tasks.
type Candidate<'a> = (Vec<usize>, bool, Option<u16>, usize, usize, u64, &'a str);

fn by_id(state: &State) -> BTreeMap<String, Task> {
    state.tasks.values().map(|task| (task.id.clone(), task.clone())).collect()
}

fn naive(state: &State, now: Timestamp, max_changes: usize) -> Vec<Change> {
    let mut naive = Naive { state, now, max_changes, tasks: by_id(state), changes: Vec::new() };
    let mut waiting: Vec<&Task> = state.tasks.values().filter(|t| t.awaits_scheduling()).collect();
    waiting.sort_by_key(|t| (t.meta.created, t.slot, &t.id));
    let (preassigned, unbound): (Vec<&Task>, Vec<&Task>) =
        waiting.into_iter().partition(|t| t.node_id.is_some());
    let mut refused = Vec::new();
    for task in preassigned {
        let node = task.node_id.as_deref().filter(|n| naive.fits(task, n) && !naive.is_full());
        match node {
            Some(node) => {
                naive.assign(task, node, "scheduler confirmed task can run on preassigned node");
            }
            None => refused.push(task),
        }
    }
    let mut groups: BTreeMap<(&str, u64), Vec<&Task>> = BTreeMap::new();
    for task in unbound {
        groups.entry((&task.service_id, task.spec_version)).or_default().push(task);
    }
    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by_key(|(key, tasks)| (tasks[0].meta.created, *key));
    let mut explained = Vec::new();
    while !groups.is_empty() && !naive.is_full() {
        let mut next = Vec::new();
        for (key, mut tasks) in groups {
            if naive.is_full() {
                break;
            }
            match naive.best(tasks[0]) {
                Some(node) => {
                    naive.assign(tasks.remove(0), node, "scheduler assigned task to node");
                    if !tasks.is_empty() {
                        next.push((key, tasks));
                    }
                }
                None => explained.push(tasks),
            }
        }
        groups = next;
    }
    for task in refused {
        if let Some(refusal) = task.node_id.as_deref().and_then(|n| naive.refusals(task, Some(n))) {
            naive.set_explanation(task, &refusal.to_string());
        }
    }
    for tasks in explained {
        let err = naive.refusals(tasks[0], None).unwrap_or_default().no_suitable_node();
        tasks.into_iter().for_each(|task| naive.set_explanation(task, &err));
    }
    naive.changes
}

impl<'a> Naive<'a> {
    fn is_full(&self) -> bool {
        self.changes.len() >= self.max_changes
    }

    fn load(&self, node: &str) -> Load {
        let mut load = Load::default();
        self.tasks.values().filter(|t| t.occupied_node() == Some(node)).for_each(|t| load.add(t));
        load
    }

    fn of_service(&self, service: &str, node: &str) -> usize {
        let counts =
            |t: &&Task| t.occupied_node() == Some(node) && t.service_id == service && t.is_wanted();
        self.tasks.values().filter(counts).count()
    }

    fn fits(&self, task: &Task, node: &str) -> bool {
        self.state.nodes.contains_key(node) && self.refusals(task, Some(node)).is_none()
    }

    /// Refusals of one node or of all; `None` if there are none.
    fn refusals(&self, task: &Task, only: Option<&str>) -> Option<Refusals> {
        let filters = Filters::of(self.state, task);
        let (mut refusals, mut some) = (Refusals::default(), false);
        for node in self.state.nodes.values().filter(|n| only.is_none_or(|id| n.id == id)) {
            let of_service = self.of_service(&task.service_id, &node.id) as u64;
            if let Some(refusal) = filters.refusal(node, &self.load(&node.id), || of_service) {
                refusals.count(refusal);
                some = true;
            }
        }
        some.then_some(refusals)
    }

    fn best(&self, task: &Task) -> Option<&'a str> {
        let nodes: Vec<&Node> = self.state.nodes.values().collect();
        let preferences = Descriptor::all(task.spec.placement.as_ref());
        Some(self.candidate(task, &nodes, &preferences)?.6)
    }

    fn candidate(
        &self,
        task: &Task,
        nodes: &[&'a Node],
        preferences: &[Descriptor],
    ) -> Option<Candidate<'a>> {
        let (service, version) = (task.service_id.as_str(), task.spec_version);
        let Some((first, rest)) = preferences.split_first() else {
            let failing: BTreeSet<&str> =
                self.state.failures.failing_nodes(service, version, self.now).collect();
            let fitting = nodes.iter().filter(|n| self.fits(task, &n.id));
            let volumes = local_volumes(self.state, task);
            let sites = Affinity::of(self.state).for_new_task(&self.state.services[service]);
            let rank = |n: &&'a Node| {
                let id = n.id.as_str();
                let of_service = self.of_service(service, id);
                let has = &n.description.as_ref().unwrap().volumes;
                let missing = volumes.iter().filter(|name| !has.contains(name)).count();
                let distance = sites.map(|sites| sites.of_node(n));
                (
                    Vec::new(),
                    failing.contains(id),
                    distance,
                    of_service,
                    missing,
                    self.load(id).tasks,
                    id,
                )
            };
            return fitting.map(rank).min();
        };
        let mut branches: BTreeMap<&str, Vec<&'a Node>> = BTreeMap::new();
        for node in nodes {
            branches.entry(first.value(node)).or_default().push(node);
        }
        let candidates = branches.values().filter_map(|nodes| {
            let count = nodes.iter().map(|n| self.of_service(service, &n.id)).sum();
            let mut candidate = self.candidate(task, nodes, rest)?;
            candidate.0.insert(0, count);
            Some(candidate)
        });
        candidates.min()
    }

    fn assign(&mut self, task: &Task, node: &str, message: &str) {
        let filters = Filters::of(self.state, task);
        let mut task = task.clone();
        task.assigned_generic_resources =
            filters.generic.claim(&self.state.nodes[node], &self.load(node));
        task.host_ports = filters.host_ports;
        task.host_addresses = filters.host_addresses;
        task.node_id = Some(node.to_owned());
        task.status = TaskStatus {
            state: TaskState::Assigned,
            since: self.now,
            message: message.to_owned(),
            err: String::new(),
            ..task.status
        };
        self.tasks.insert(task.id.clone(), task.clone());
        self.changes.push(Change::Put(Object::Task(task.into())));
    }

    fn set_explanation(&mut self, task: &Task, err: &str) {
        if task.status.err != err && !self.is_full() {
            let mut task = task.clone();
            task.status.err = err.to_owned();
            self.changes.push(Change::Put(Object::Task(task.into())));
        }
    }
}

const SECOND: i64 = 1_000_000_000;
const NOW: Timestamp = Timestamp(1_000 * SECOND);

/// Random parameters of a node.
type NodeParameters = (u8, u8, u8, u8, u8);
type ServiceParameters = (u8, u8, u8, u8, u8, u8);
type TaskParameters = (u8, u8, u8, u8, u8);

fn node(number: usize, (zone, rack, mood, cpus, gpus): NodeParameters) -> Node {
    let mut node = Node {
        description: Some(NodeDescription {
            nano_cpus: i64::from(cpus) * SECOND,
            ..NodeDescription::default()
        }),
        overlay: NodeOverlay {
            public_key: None,
            endpoint: None,
            address: Some("10.0.0.2".parse().unwrap()),
        },
        ..Node::new(format!("n{number}"), NodeState::Ready)
    };
    let description = node.description.as_mut().unwrap();
    match gpus {
        0 => {}
        1 => description
            .generic_resources
            .push(GenericResource::Discrete { kind: "gpu".to_owned(), value: 2 }),
        _ => description.generic_resources.extend(
            ["a", "b"]
                .map(|v| GenericResource::Named { kind: "gpu".to_owned(), value: v.to_owned() }),
        ),
    }
    if zone > 0 {
        node.labels.insert("zone".to_owned(), format!("z{zone}"));
    }
    if rack > 0 {
        description.engine_labels.insert("rack".to_owned(), format!("r{rack}"));
    }
    // Some nodes share a volume, others have the volume of one slot.
    description.volumes = match (cpus + rack) % 4 {
        0 => Vec::new(),
        1 => vec!["data".to_owned()],
        2 => vec!["data".to_owned(), "part-1".to_owned()],
        _ => vec!["part-2".to_owned()],
    };
    match mood {
        0 => node.status.state = NodeState::Down,
        1 => node.availability = Availability::Pause,
        _ => {}
    }
    node
}

fn service(
    number: usize,
    (preferences, constraint, cpus, max_replicas, port, gpus): ServiceParameters,
) -> Service {
    let spread = |descriptor: &str| docker::TaskSpecPlacementPreferences {
        spread: Some(docker::TaskSpecPlacementSpread {
            spread_descriptor: Some(descriptor.to_owned()),
        }),
    };
    let (zone, rack) = (spread("node.labels.zone"), spread("Engine.Labels.rack"));
    let placement = docker::TaskSpecPlacement {
        preferences: match preferences {
            0 => None,
            1 => Some(vec![zone]),
            2 => Some(vec![rack]),
            3 => Some(vec![zone, rack]),
            _ => Some(vec![rack, zone]),
        },
        constraints: (constraint == 1).then(|| vec!["node.labels.zone != z1".to_owned()]),
        max_replicas: Some(i64::from(max_replicas)),
        ..Default::default()
    };
    let gpu = docker::GenericResourcesInner {
        discrete_resource_spec: Some(docker::GenericResourcesInnerDiscreteResourceSpec {
            kind: Some("gpu".to_owned()),
            value: Some(i64::from(gpus)),
        }),
        ..Default::default()
    };
    // Other volumes leave the scheduler no choice, and have tests of their own.
    let volume = crate::testing::disposable_volume;
    let container = docker::TaskSpecContainerSpec {
        mounts: Some(match port {
            0 => Vec::new(),
            1 => vec![volume("data")],
            _ => vec![volume("data"), volume("part-{{.Task.Slot}}")],
        }),
        ..Default::default()
    };
    let template = docker::TaskSpec {
        placement: Some(placement),
        container_spec: Some(container),
        resources: Some(docker::TaskSpecResources {
            reservations: Some(docker::ResourceObject {
                nano_cpus: Some(i64::from(cpus) * SECOND),
                generic_resources: Some(vec![gpu]),
                ..Default::default()
            }),
            ..Default::default()
        }),
        ..Default::default()
    };
    let host = docker::EndpointPortConfig {
        publish_mode: Some(docker::EndpointPortConfigPublishModeEnum::HOST),
        published_port: Some(80),
        target_port: Some(80),
        ..Default::default()
    };
    let spec = docker::ServiceSpec {
        name: Some(format!("s{number}")),
        task_template: Some(template),
        endpoint_spec: Some(docker::EndpointSpec {
            ports: (port == 1).then(|| vec![host]),
            ..Default::default()
        }),
        ..Default::default()
    };
    Service::new(format!("s{number}"), spec, Timestamp(0))
}

fn task(id: String, service: &Service, version: u64, slot: u64) -> Task {
    let spec = Arc::new(service.spec.task_template.clone().unwrap());
    let status = TaskStatus::new(TaskState::Pending, Timestamp(0));
    Task { slot, spec_version: version, ..Task::new(id, service.id.clone(), spec, status) }
}

fn apply(state: &mut State, now: Timestamp, changes: Vec<Change>) {
    let index = state.version + 1;
    state.apply(index, now, changes).unwrap();
}

fn put(state: &mut State, now: Timestamp, object: Object) {
    apply(state, now, vec![Change::Put(object)]);
}

fn state(
    nodes: &[NodeParameters],
    services: &[ServiceParameters],
    tasks: &[TaskParameters],
) -> State {
    let mut state = State::default();
    for (n, parameters) in nodes.iter().enumerate() {
        put(&mut state, NOW, Object::Node(Box::new(node(n, *parameters))));
    }
    for (n, parameters) in services.iter().enumerate() {
        put(&mut state, NOW, Object::Service(Arc::new(service(n, *parameters))));
    }
    for (n, (of, version, kind, on, age)) in tasks.iter().enumerate() {
        let service = state.services.values().nth(usize::from(*of) % services.len()).unwrap();
        let mut task = task(format!("t{n}"), service, u64::from(*version), u64::from(*on));
        let node = (!nodes.is_empty()).then(|| format!("n{}", usize::from(*on) % nodes.len()));
        let made = Timestamp(NOW.0 - i64::from(*age) * SECOND);
        let then = match kind {
            0..4 => None,
            4 => {
                task.node_id = node;
                None
            }
            5 | 6 => {
                task.node_id = node;
                task.status.state = TaskState::Running;
                Some(TaskState::Running)
            }
            7 => {
                task.node_id = node;
                task.status.state = TaskState::Running;
                task.desired = TaskState::Shutdown;
                Some(TaskState::Running)
            }
            _ => {
                task.node_id = node;
                task.status.state = TaskState::Running;
                Some(TaskState::Failed)
            }
        };
        put(&mut state, made, Object::Task(task.into()));
        if let Some(end) = then.filter(|s| s.is_terminal()) {
            let mut task = state.tasks[&format!("t{n}")].clone();
            task.status.state = end;
            put(&mut state, made, Object::Task(task.into()));
        }
    }
    state
}

/// Gives the nodes these sites in turn, with 0 for none, and has each service call one more, which
/// runs on the first node.
fn add_sites_and_calls(state: &mut State, sites: &[u8]) {
    let nodes = Vec::from_iter(state.nodes.values().cloned());
    for (node, site) in nodes.into_iter().zip(sites.iter().cycle()) {
        let site = (*site > 0).then(|| NodeSite::member(SiteId(*site)));
        put(state, NOW, Object::Node(Box::new(Node { site, ..node })));
    }
    let callee = service(9, (0, 0, 0, 0, 0, 0));
    for mut caller in Vec::from_iter(state.services.values().cloned()) {
        caller.observed_callees.push(callee.name().to_owned());
        put(state, NOW, Object::Service(Arc::new(caller)));
    }
    let mut running = task("callee".to_owned(), &callee, 1, 1);
    running.node_id = Some("n0".to_owned());
    running.status.state = TaskState::Running;
    put(state, NOW, Object::Service(Arc::new(callee)));
    put(state, NOW, Object::Task(running.into()));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_scheduler_decides_as_the_reference_does(
        nodes in prop::collection::vec((0..4u8, 0..3u8, 0..6u8, 0..5u8, 0..3u8), 0..9),
        services in prop::collection::vec((0..5u8, 0..2u8, 0..2u8, 0..4u8, 0..3u8, 0..3u8), 1..5),
        tasks in prop::collection::vec((0..5u8, 1..3u8, 0..12u8, 0..9u8, 0..4u8), 0..60),
        max_changes in 1..40usize,
    ) {
        let mut state = state(&nodes, &services, &tasks);
        let mut scheduler = Scheduler::default();
        for round in 0.. {
            prop_assert!(round < 200, "it never comes to rest");
            let wanted = naive(&state, NOW, max_changes);
            let fresh = Scheduler::default().at_most(max_changes, &state, NOW);
            prop_assert_eq!(&fresh, &wanted);
            // With memory it may leave out explanations, but never a placement.
            let remembering = scheduler.at_most(max_changes, &state, NOW);
            let placed = |changes: &[Change]| -> Vec<Change> {
                let assigned = |c: &&Change| matches!(c, Change::Put(Object::Task(t)) if t.occupied_node().is_some());
                changes.iter().filter(assigned).cloned().collect()
            };
            prop_assert_eq!(placed(&remembering), placed(&wanted));
            if wanted.is_empty() {
                break;
            }
            apply(&mut state, NOW, wanted);
        }
        prop_assert!(scheduler.at_most(max_changes, &state, NOW).is_empty());
        let written = serde_json::to_string(&state).unwrap();
        let read: State = serde_json::from_str(&written).unwrap();
        prop_assert!(read == state, "the index is no function of the tasks");
    }

    #[test]
    fn with_sites_it_also_decides_as_the_reference_does(
        nodes in prop::collection::vec((0..4u8, 0..3u8, 0..6u8, 0..5u8, 0..3u8), 1..9),
        services in prop::collection::vec((0..5u8, 0..2u8, 0..2u8, 0..4u8, 0..1u8, 0..3u8), 1..5),
        tasks in prop::collection::vec((0..5u8, 1..3u8, 0..12u8, 0..9u8, 0..4u8), 0..60),
        other_sites in prop::collection::vec(0..4u8, 1..8),
    ) {
        let mut state = state(&nodes, &services, &tasks);
        add_sites_and_calls(&mut state, &[&[2], &other_sites[..]].concat());
        prop_assert_eq!(Scheduler::default().schedule(&state, NOW), naive(&state, NOW, usize::MAX));
    }

    #[test]
    fn on_one_lan_calls_change_no_placement(
        nodes in prop::collection::vec((0..4u8, 0..3u8, 0..6u8, 0..5u8, 0..3u8), 1..9),
        services in prop::collection::vec((0..5u8, 0..2u8, 0..2u8, 0..4u8, 0..3u8, 0..3u8), 1..5),
        tasks in prop::collection::vec((0..5u8, 1..3u8, 0..12u8, 0..9u8, 0..4u8), 0..60),
        // While the leader looks for a second site, only some nodes have the first.
        sites in prop::collection::vec(0..2u8, 1..9),
    ) {
        let mut state = state(&nodes, &services, &tasks);
        add_sites_and_calls(&mut state, &sites);
        let with_calls = Scheduler::default().schedule(&state, NOW);
        for service in Vec::from_iter(state.services.values().cloned()) {
            let service = Service { observed_callees: Vec::new(), ..service };
            put(&mut state, NOW, Object::Service(Arc::new(service)));
        }
        prop_assert_eq!(with_calls, naive(&state, NOW, usize::MAX));
    }
}

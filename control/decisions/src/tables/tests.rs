use super::*;
use crate::{
    Drains, Revision,
    assignment::{assignment, may_have_container},
    testing::World,
};
use proptest::prelude::*;
use shoal_common::effort::short_or_long;
use shoal_model::{
    AttachmentRequest, Availability, Change, ContainerStatus, Dependency, Difference, Grace, Meta,
    NetAddresses, Network, NodeState, Object, ObjectKind, Rows, State, Task, TaskState,
    docker::{self, EndpointPortConfig, EndpointSpec},
    floating::{ADDRESSES, Floating},
};
use std::sync::Arc;

const FLOATING: &str = "203.0.113.7";
const NODES: [&str; 4] = ["n1", "n2", "n3", "n4"];
const NETWORKS: [&str; 3] = ["app", "back", "mid"];
const SERVICES: [&str; 3] = ["web", "db", "pub"];
/// Secrets and configs for services.
const DEPENDENCIES: [(DependencyKind, &str); 3] = [
    (DependencyKind::Secret, "key"),
    (DependencyKind::Secret, "word"),
    (DependencyKind::Config, "key"),
];

fn make(world: &mut World, (kind, id): (DependencyKind, &str)) {
    let present = world.state.dependencies(kind).get(id);
    let dependency = Arc::new(Dependency {
        id: id.to_owned(),
        meta: present.map_or_else(Meta::default, |present| present.meta),
        name: id.to_owned(),
        labels: BTreeMap::from([("at".to_owned(), world.state.version.to_string())]),
        content: format!("{kind} {id}").into_bytes().into(),
        templating: None,
    });
    world.put(match kind {
        DependencyKind::Secret => Object::Secret(dependency),
        DependencyKind::Config => Object::Config(dependency),
    });
}

/// Makes a service use the existing secrets and configs of a mask.
fn refer(world: &mut World, service: &str, mask: u8) {
    let of = |kind| {
        let all = DEPENDENCIES
            .iter()
            .enumerate()
            .filter(move |(n, one)| one.0 == kind && mask & 1 << n != 0);
        all.map(|(_, (_, id))| (*id).to_owned())
    };
    let there = |kind, id: &String| world.state.dependencies(kind).contains_key(id);
    let secrets =
        of(DependencyKind::Secret).filter(|id| there(DependencyKind::Secret, id)).map(|id| {
            docker::TaskSpecContainerSpecSecrets { secret_id: Some(id), ..Default::default() }
        });
    let secrets: Vec<_> = secrets.collect();
    let configs =
        of(DependencyKind::Config).filter(|id| there(DependencyKind::Config, id)).map(|id| {
            docker::TaskSpecContainerSpecConfigs { config_id: Some(id), ..Default::default() }
        });
    let configs: Vec<_> = configs.collect();
    world.revise(service, Revision::Tasks, |spec| {
        let template = spec.task_template.get_or_insert_default();
        let container = template.container_spec.get_or_insert_default();
        (container.secrets, container.configs) = (Some(secrets), Some(configs));
    });
}

/// Connects a single container of a node to the existing networks of a mask, or disconnects it.
fn connect(world: &mut World, node: &str, mask: u8) {
    let ids = NETWORKS.iter().enumerate().filter(|(n, _)| mask & 1 << n != 0);
    let ids = ids.map(|(_, name)| format!("net-{name}"));
    let requests: Vec<AttachmentRequest> = ids
        .filter(|id| world.state.networks.contains_key(id))
        .map(|network_id| AttachmentRequest { network_id, v4: None, aliases: vec!["one".into()] })
        .collect();
    let container = format!("{node:0<64}");
    world.set_node(node, |node| {
        let before = node.attachments.pop().unwrap_or_default();
        if !requests.is_empty() {
            let name = format!("alone-{}", node.id);
            let err = String::new();
            // Like an HTTP proxy, one on a single network reaches the others, also those that are removed.
            let others = NETWORKS.iter().filter(|_| requests.len() == 1);
            let reaches = others.map(|name| format!("net-{name}")).collect();
            let new = ContainerAttachment { reaches, container, name, requests, err, ..before };
            node.attachments.push(new);
        }
    });
}

/// A node as its agent sees it.
struct Agent {
    subscriber: Subscriber,
    rows: Rows,
}

impl Agent {
    fn new(node: &str) -> Agent {
        Agent { subscriber: Subscriber::new(node), rows: Rows::default() }
    }

    /// Receives an assignment. Returns the number of its rows.
    fn receive(&mut self, tables: &Tables, state: &State) -> Option<usize> {
        let delta = tables.difference(state, &mut self.subscriber)?;
        let rows = delta.rows.iter().flat_map(|rows| Row::read_all(rows)).map(Result::unwrap);
        let difference = Difference {
            base: delta.base,
            kept: delta.kept,
            generation: delta.generation,
            gone: delta.gone,
            rows: rows.collect(),
        };
        let length = difference.rows.len();
        self.rows.apply(difference).unwrap();
        Some(length)
    }
}

/// Compares assignments without their generation, which only changes with the rows.
fn assert_same(agent: &Agent, state: &State, node: &str) {
    if !state.nodes.contains_key(node) {
        return; // removed nodes get no assignments
    }
    let mut rows = agent.rows.assignment();
    let full = assignment(state, node);
    assert!(rows.generation <= full.generation);
    rows.generation = full.generation;
    assert_eq!(rows, full, "{node}");
}

fn world() -> World {
    let mut world = World::new();
    world.apply(vec![world.state.migration(shoal_model::DataFormat::V7)]);
    for (index, name) in NETWORKS.iter().enumerate() {
        world.network(name, &format!("10.0.{}.0/24", index + 1));
    }
    NODES[..3].iter().for_each(|n| world.node(n));
    world.service("web", 2, &["app", "mid"], |_| {});
    world.service("db", 1, &["back"], |_| {});
    world.service("pub", 2, &["back"], |s| {
        let port = EndpointPortConfig {
            target_port: Some(80),
            published_port: Some(8080),
            ..Default::default()
        };
        s.endpoint_spec = Some(EndpointSpec { mode: None, ports: Some(vec![port]) });
    });
    world.run();
    world
}

/// A random event.
#[derive(Clone, Debug)]
enum Event {
    Scale(usize, i64),
    Update(usize),
    Labels(usize, u8),
    /// A service gets a node as its exit, or the floating IP.
    Exit(usize, Option<usize>),
    /// The floating IP moves to a node.
    Float(usize),
    Make(usize),
    Refer(usize, u8),
    Remove(usize),
    RemoveService(usize),
    Availability(usize, bool),
    Up(usize, bool),
    /// A node is down and keeps its tasks.
    Silent(usize, Grace),
    AddNode,
    RemoveNode(usize),
    RemoveNetwork(usize),
    Connect(usize, u8),
    End(usize, TaskState),
    Agents,
    Settle,
    /// Time passes, so that ended tasks may release their addresses.
    Wait,
    /// A node receives changes.
    Receive(usize),
    /// A node's session begins again.
    Reset(usize),
}

fn event() -> impl Strategy<Value = Event> {
    let service = 0..SERVICES.len();
    let node = 0..NODES.len();
    prop_oneof![
        (service.clone(), 0..6_i64).prop_map(|(s, n)| Event::Scale(s, n)),
        service.clone().prop_map(Event::Update),
        (service.clone(), 0..3_u8).prop_map(|(s, n)| Event::Labels(s, n)),
        (service.clone(), proptest::option::of(node.clone())).prop_map(|(s, n)| Event::Exit(s, n)),
        node.clone().prop_map(Event::Float),
        service.clone().prop_map(Event::RemoveService),
        (0..DEPENDENCIES.len()).prop_map(Event::Make),
        (0..DEPENDENCIES.len()).prop_map(Event::Remove),
        (service, 0..8_u8).prop_map(|(s, mask)| Event::Refer(s, mask)),
        (node.clone(), any::<bool>()).prop_map(|(n, b)| Event::Availability(n, b)),
        (node.clone(), any::<bool>()).prop_map(|(n, b)| Event::Up(n, b)),
        (node.clone(), any::<[bool; 3]>()).prop_map(|(n, [announced, tunnel, follows])| {
            Event::Silent(n, Grace { announced, tunnel, follows })
        }),
        Just(Event::AddNode),
        node.clone().prop_map(Event::RemoveNode),
        (0..NETWORKS.len()).prop_map(Event::RemoveNetwork),
        (node.clone(), 0..8_u8).prop_map(|(n, mask)| Event::Connect(n, mask)),
        (0..20_usize, prop_oneof![Just(TaskState::Failed), Just(TaskState::Complete)])
            .prop_map(|(t, s)| Event::End(t, s)),
        Just(Event::Agents),
        Just(Event::Agents),
        Just(Event::Settle),
        Just(Event::Settle),
        Just(Event::Wait),
        node.clone().prop_map(Event::Receive),
        node.clone().prop_map(Event::Receive),
        node.prop_map(Event::Reset),
    ]
}

fn happen(world: &mut World, event: &Event) {
    let service = |s: &usize| SERVICES[*s];
    let there = |world: &World, s: &usize| {
        world.state.services.contains_key(&format!("svc-{}", SERVICES[*s]))
    };
    let known = |world: &World, n: &usize| world.state.nodes.contains_key(NODES[*n]);
    match event {
        Event::Scale(s, n) if there(world, s) => world.scale(service(s), *n),
        Event::Update(s) if there(world, s) => world.update(service(s)),
        Event::Labels(s, n) if there(world, s) => world.set_service(service(s), |s| {
            s.spec.labels = Some([("n".to_owned(), n.to_string())].into());
        }),
        Event::Exit(s, n) if there(world, s) => world.set_service(service(s), |s| {
            let via = n.map_or(FLOATING, |n| NODES[n]).to_owned();
            s.spec.labels = Some([(shoal_labels::EGRESS_VIA.to_owned(), via)].into());
        }),
        Event::Float(n) => {
            let address = FLOATING.parse().unwrap();
            let holder = Some(NODES[*n].to_owned());
            let floating =
                Floating { address, node_label: None, cloud: false, holder, macs: vec![] };
            world.apply(ADDRESSES.put(&world.state, FLOATING, &floating).unwrap());
        }
        Event::Make(n) => make(world, DEPENDENCIES[*n]),
        Event::Refer(s, mask) if there(world, s) => refer(world, service(s), *mask),
        Event::Remove(n) => {
            let (kind, id) = DEPENDENCIES[*n];
            // Tasks of an earlier specification may still use it.
            if world.state.users_of(kind, id).next().is_none() {
                world.apply(vec![Change::Delete(kind.into(), id.to_owned())]);
            }
        }
        Event::RemoveService(s) => {
            let id = format!("svc-{}", service(s));
            world.apply(vec![Change::Delete(ObjectKind::Service, id)]);
        }
        Event::Availability(n, active) if known(world, n) => world.set_node(NODES[*n], |node| {
            node.availability = if *active { Availability::Active } else { Availability::Drain };
        }),
        Event::Up(n, up) if known(world, n) => world.set_node(NODES[*n], |node| {
            node.status.state = if *up { NodeState::Ready } else { NodeState::Down };
        }),
        Event::Silent(n, grace) if known(world, n) => world.set_node(NODES[*n], |node| {
            (node.status.state, node.grace) = (NodeState::Down, Some(*grace));
        }),
        Event::AddNode if !known(world, &3) => world.node(NODES[3]),
        Event::RemoveNode(n) => {
            world.apply(vec![Change::Delete(ObjectKind::Node, NODES[*n].to_owned())]);
        }
        Event::RemoveNetwork(n) => {
            let id = format!("net-{}", NETWORKS[*n]);
            world.apply(vec![Change::Delete(ObjectKind::Network, id)]);
        }
        Event::Connect(n, mask) if known(world, n) => connect(world, NODES[*n], *mask),
        Event::End(t, to) => {
            let running =
                world.state.tasks.values().filter(|t| t.status.state == TaskState::Running);
            let ids: Vec<String> = running.map(|t| t.id.clone()).collect();
            if !ids.is_empty() {
                world.end(&ids[t % ids.len()], *to);
            }
        }
        Event::Agents => world.agents(),
        Event::Settle => world.settle(),
        Event::Wait => {
            world.pass(5_000);
            world.settle();
        }
        _ => {}
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(short_or_long(32, 96)))]

    #[test]
    fn differences_one_after_another_give_the_same_as_the_whole(
        events in prop::collection::vec(event(), 1..60),
    ) {
        let mut world = world();
        let mut tables = Tables::default();
        let mut agents = NODES.map(Agent::new);
        // Nodes that the update reported as affected.
        let mut called = NODES.map(|_| true);
        for event in &events {
            happen(&mut world, event);
            let touched = tables.update(&world.state);
            for (called, node) in called.iter_mut().zip(NODES) {
                *called |= touched.affects_all_nodes || touched.affected_nodes.contains(node);
            }
            match event {
                Event::Receive(n) => {
                    let received = agents[*n].receive(&tables, &world.state);
                    prop_assert!(received.is_none() || called[*n], "{} was not called", NODES[*n]);
                    called[*n] = false;
                    assert_same(&agents[*n], &world.state, NODES[*n]);
                }
                Event::Reset(n) => {
                    agents[*n].subscriber.reset();
                    called[*n] = true;
                }
                _ => {}
            }
        }
        for (agent, node) in agents.iter_mut().zip(NODES) {
            agent.receive(&tables, &world.state);
            assert_same(agent, &world.state, node);
            prop_assert_eq!(agent.receive(&tables, &world.state), None, "sent twice");
        }
        // New tables of the same state must be equal.
        let mut anew = Tables::default();
        anew.update(&world.state);
        assert_equal(&anew, &tables, &world.state);
    }

    #[test]
    fn tables_read_a_little_at_a_time_while_the_state_changes_are_those_read_at_once(
        before in prop::collection::vec(event(), 0..40),
        during in prop::collection::vec((event(), 1..4_usize), 0..40),
        after in prop::collection::vec(event(), 0..10),
    ) {
        let mut world = world();
        before.iter().for_each(|event| happen(&mut world, event));
        let (mut tables, mut drains) = (Tables::default(), Drains::default());
        let mut rows = 0;
        for (event, max_objects) in &during {
            let touched = tables.follow(&world.state, *max_objects);
            drains.follow(&world.state, &tables, &touched);
            let mut node = Subscriber::new(NODES[0]);
            if tables.is_complete() {
                rows += usize::from(touched.all);
            } else {
                prop_assert_eq!(&touched, &Touched::default());
                prop_assert_eq!(tables.difference(&world.state, &mut node), None);
            }
            happen(&mut world, event);
        }
        loop {
            let touched = tables.follow(&world.state, 2);
            drains.follow(&world.state, &tables, &touched);
            rows += usize::from(touched.all);
            if tables.is_complete() {
                break;
            }
        }
        prop_assert!(rows > 0, "the full pass was never complete");
        for event in &after {
            happen(&mut world, event);
            let touched = tables.update(&world.state);
            drains.follow(&world.state, &tables, &touched);
        }
        let mut anew = Tables::default();
        let touched = anew.update(&world.state);
        assert_equal(&anew, &tables, &world.state);
        let mut drained = Drains::default();
        drained.follow(&world.state, &anew, &touched);
        for task in world.state.tasks.keys() {
            let draining = |drains: &Drains| drains.waits_for(task).is_some();
            prop_assert_eq!(draining(&drains), draining(&drained), "{}", task);
        }
    }
}

/// Compares tables that were built in two ways from one state.
fn assert_equal(anew: &Tables, tables: &Tables, state: &State) {
    for node in NODES {
        for tables in [anew, tables] {
            let mut agent = Agent::new(node);
            agent.receive(tables, state);
            assert_same(&agent, state, node);
        }
        let counted = |t: &Tables| {
            let of_node = t.nodes.get(node);
            of_node.map(|n| {
                let own: Vec<RowKey> = n.own_rows.all().map(|(key, _)| key.clone()).collect();
                (own, n.joined.clone(), n.needs.clone(), n.announced_on.clone(), n.down)
            })
        };
        assert_eq!(counted(anew), counted(tables));
    }
    assert_eq!(anew.tasks, tables.tasks);
    let network_rows = |t: &Tables| {
        let of_network = |(id, n): (&String, &NetworkRows)| (id.clone(), n.nodes.clone());
        t.networks.iter().map(of_network).collect::<Vec<_>>()
    };
    assert_eq!(network_rows(anew), network_rows(tables));
}

#[test]
fn only_affected_nodes_get_a_change_and_only_the_changed_rows() {
    let mut world = world();
    world.set_node("n3", |n| n.availability = Availability::Pause);
    world.scale("web", 2);
    world.run();
    let mut tables = Tables::default();
    tables.update(&world.state);
    let mut agents = NODES[..3].iter().map(|n| Agent::new(n)).collect::<Vec<_>>();
    for agent in &mut agents {
        agent.receive(&tables, &world.state);
    }
    let db = world.running("db")[0].clone();
    let other = NODES[..3].iter().position(|n| {
        world.state.tasks_of_node(n).all(|t| t.networks.iter().all(|a| a.network_id != "net-back"))
    });
    world.end(&db.id, TaskState::Starting);
    tables.update(&world.state);
    if let Some(other) = other {
        assert_eq!(
            agents[other].receive(&tables, &world.state),
            None,
            "it has nothing on that network"
        );
    }
    let own = NODES.iter().position(|n| db.node_id.as_deref() == Some(n)).unwrap();
    let rows = agents[own].receive(&tables, &world.state).unwrap();
    assert!((1..=2).contains(&rows), "its own row and its row on the network: {rows}");
}

#[test]
fn an_update_returns_the_affected_nodes() {
    let mut world = world();
    let mut tables = Tables::default();
    assert!(tables.update(&world.state).affects_all_nodes, "all was read anew");
    let mut agents: Vec<Agent> = NODES[..3].iter().map(|n| Agent::new(n)).collect();
    for agent in &mut agents {
        agent.receive(&tables, &world.state);
    }
    let db = world.running("db")[0].clone();
    let own = db.node_id.clone().unwrap();
    world.set_node(&own, |n| n.status.message = "a word".to_owned());
    let touched = tables.update(&world.state);
    assert_eq!(
        (touched.affects_all_nodes, touched.affected_nodes),
        (false, BTreeSet::from([own.clone()]))
    );
    world.end(&db.id, TaskState::Complete);
    let touched = tables.update(&world.state);
    assert!(!touched.affects_all_nodes && touched.affected_nodes.contains(&own), "{touched:?}");
    for (agent, node) in agents.iter_mut().zip(NODES) {
        let received = agent.receive(&tables, &world.state).is_some();
        assert!(!received || touched.affected_nodes.contains(node), "{node} was not named");
    }
    world.node("n4");
    world.run();
    assert!(tables.update(&world.state).affects_all_nodes);
}

#[test]
fn other_nodes_learn_whether_a_node_accepts_aes() {
    let mut world = world();
    world.scale("db", 3);
    world.run();
    let (mut tables, mut agent) = (Tables::default(), Agent::new("n1"));
    for accepts in [false, true] {
        world.set_node("n2", |n| n.description.as_mut().unwrap().accepts_aes = accepts);
        tables.update(&world.state);
        agent.receive(&tables, &world.state);
        let peers = agent.rows.assignment().table.peers;
        let peer = peers.iter().find(|peer| peer.node_id == "n2").unwrap();
        assert_eq!(peer.accepts_aes, accepts);
        assert_same(&agent, &world.state, "n1");
    }
}

#[test]
fn a_network_that_is_removed_while_its_tasks_stop_stays_on_their_nodes_until_they_have_ended() {
    let mut world = world();
    world.scale("db", 3);
    world.run();
    let mut tables = Tables::default();
    tables.update(&world.state);
    let mut agent = Agent::new("n1");
    agent.receive(&tables, &world.state);
    let db: Vec<Task> = world.running("db").into_iter().cloned().collect();
    let there = |agent: &Agent, task: &Task| {
        let ip = ipnetwork::IpNetwork::from(std::net::IpAddr::V4(task.networks[0].v4));
        agent.rows.assignment().table.peers.iter().any(|p| p.allowed_ips.contains(&ip))
    };
    let far = db.iter().find(|t| t.node_id.as_deref() != Some("n1")).unwrap();
    let near = db.iter().find(|t| t.node_id.as_deref() == Some("n1")).unwrap();
    assert!(there(&agent, far));
    for name in ["db", "pub"] {
        world.apply(vec![Change::Delete(ObjectKind::Service, format!("svc-{name}"))]);
    }
    world.settle();
    world.apply(vec![Change::Delete(ObjectKind::Network, "net-back".to_owned())]);
    assert!(
        may_have_container(&world.state.tasks[&near.id])
            && may_have_container(&world.state.tasks[&far.id])
    );
    tables.update(&world.state);
    agent.receive(&tables, &world.state);
    assert_same(&agent, &world.state, "n1");
    assert!(there(&agent, far), "tasks that stop finish what they have begun");
    let mut anew = Agent::new("n1");
    anew.receive(&tables, &world.state);
    assert_same(&anew, &world.state, "n1");
    world.run();
    tables.update(&world.state);
    agent.receive(&tables, &world.state);
    assert_same(&agent, &world.state, "n1");
    assert!(!there(&agent, far));
    let rows = agent.rows.assignment().table.networks;
    assert!(rows.iter().all(|network| network.id != "net-back"));
}

#[test]
fn a_task_that_goes_while_the_state_is_read_leaves_no_row() {
    let mut world = world();
    let db = world.running("db")[0].clone();
    let node = db.node_id.as_deref().unwrap();
    let mut tables = Tables::default();
    tables.follow(&world.state, NETWORKS.len() + 1); // networks, and not yet tasks
    assert!(!tables.is_complete());
    world.apply(vec![Change::Delete(ObjectKind::Network, db.networks[0].network_id.clone())]);
    tables.follow(&world.state, 1);
    world.apply(vec![Change::Delete(ObjectKind::Task, db.id.clone())]);
    tables.update(&world.state);
    assert!(tables.is_complete());
    let own = tables.nodes[node].own_rows.all().map(|(key, _)| key.clone());
    assert!(!own.collect::<Vec<_>>().contains(&RowKey::Task(db.id)));
}

#[test]
fn reports_on_the_way_to_running_are_not_sent_back() {
    let mut world = world();
    world.scale("db", 2);
    world.settle();
    let mut tables = Tables::default();
    tables.update(&world.state);
    let starting = world.tasks("db").into_iter().find(|t| t.status.state < TaskState::Running);
    let task = starting.unwrap().clone();
    let mut agent = Agent::new(task.node_id.as_deref().unwrap());
    agent.receive(&tables, &world.state);
    for state in [TaskState::Accepted, TaskState::Preparing, TaskState::Starting] {
        world.end(&task.id, state);
        tables.update(&world.state);
        assert_eq!(agent.receive(&tables, &world.state), None, "{state:?}");
    }
    world.end(&task.id, TaskState::Running);
    tables.update(&world.state);
    assert!(agent.receive(&tables, &world.state).is_some());
}

#[test]
fn a_task_read_again_from_the_log_is_no_change() {
    let mut world = world();
    let labels = |n: usize| (0..n).map(|i| (format!("label{i}"), i.to_string())).collect();
    let mut task = world.running("db")[0].clone();
    Arc::make_mut(&mut task.spec).container_spec.as_mut().unwrap().labels = Some(labels(20));
    world.put(Object::Task(task.clone().into()));
    let mut tables = Tables::default();
    tables.update(&world.state);
    let mut agent = Agent::new(task.node_id.as_deref().unwrap());
    agent.receive(&tables, &world.state);
    let mut again = world.state.tasks[&task.id].clone();
    Arc::make_mut(&mut again.spec).container_spec.as_mut().unwrap().labels = Some(labels(20));
    world.put(Object::Task(again.into()));
    tables.update(&world.state);
    assert_eq!(agent.receive(&tables, &world.state), None);
}

#[test]
fn a_node_with_a_new_session_gets_only_the_sections_that_changed_meanwhile() {
    let mut world = world();
    let mut tables = Tables::default();
    tables.update(&world.state);
    let mut agent = Agent::new("n1");
    agent.receive(&tables, &world.state);
    let rows = agent.rows.len();
    let again = |agent: &mut Agent| {
        let known = agent.rows.sections();
        let known = known.into_iter().map(|(name, digest)| (name.to_owned(), digest)).collect();
        agent.subscriber = Subscriber::new("n1");
        agent.subscriber.set_known_sections(known);
    };
    // Another manager has just read the same state.
    let mut tables = Tables::default();
    tables.update(&world.state);
    again(&mut agent);
    let own = world.state.tasks_of_node("n1").count();
    assert_eq!(agent.receive(&tables, &world.state), Some(1 + own), "itself and its tasks");
    assert_eq!(agent.rows.len(), rows);
    assert_same(&agent, &world.state, "n1");
    // A service on one of its networks changes, and a node is added.
    again(&mut agent);
    world.scale("web", 5);
    world.node("n4");
    world.run();
    tables.update(&world.state);
    agent.receive(&tables, &world.state);
    assert_same(&agent, &world.state, "n1");
    // Sections count for one session only.
    agent.subscriber.reset();
    assert!(agent.receive(&tables, &world.state).unwrap() > 1 + own);
}

#[test]
fn who_is_too_far_behind_gets_the_whole() {
    let mut world = world();
    let mut tables = Tables::default();
    tables.update(&world.state);
    let mut agent = Agent::new("n1");
    agent.receive(&tables, &world.state);
    // A state read from a snapshot does not know what was touched.
    world.scale("web", 4);
    world.state = world.state.clone();
    assert!(tables.update(&world.state).all);
    let delta = tables.difference(&world.state, &mut agent.subscriber.clone()).unwrap();
    assert_eq!(delta.base, None);
    agent.receive(&tables, &world.state);
    assert_same(&agent, &world.state, "n1");
}

#[test]
fn a_node_has_a_secret_from_its_first_task_that_uses_it_to_the_end_of_the_last() {
    let mut world = world();
    make(&mut world, DEPENDENCIES[0]);
    refer(&mut world, "db", 1);
    world.run();
    let holders = |world: &World| -> Vec<&str> {
        let holds = |node: &&str| !assignment(&world.state, node).dependencies.is_empty();
        NODES[..3].iter().copied().filter(holds).collect()
    };
    let db = world.running("db")[0].clone();
    let node = db.node_id.clone().unwrap();
    assert_eq!(holders(&world), [node.as_str()]);
    let mut tables = Tables::default();
    tables.update(&world.state);
    let mut agent = Agent::new(&node);
    agent.receive(&tables, &world.state);
    let held = agent.rows.assignment().dependencies;
    assert_eq!(held[0].content.bytes(), b"secret key");
    // Tasks do not depend on labels.
    make(&mut world, DEPENDENCIES[0]);
    tables.update(&world.state);
    assert_eq!(agent.receive(&tables, &world.state), None);
    world.scale("db", 0);
    world.settle();
    assert_eq!(holders(&world), [node.as_str()], "its task is stopping, and has not ended");
    world.end(&db.id, TaskState::Shutdown);
    assert_eq!(holders(&world), [""; 0]);
    tables.update(&world.state);
    agent.receive(&tables, &world.state);
    assert_same(&agent, &world.state, &node);
}

#[test]
fn nodes_know_the_names_on_a_node_local_network_and_reach_them_without_the_tunnel() {
    let mut world = world();
    let macvlan = |network: &mut Network| network.spec.driver = Some("macvlan".to_owned());
    world.network_with("lan", "0.0.0.1/32", macvlan);
    world.service("cam", 2, &["lan"], |_| {});
    world.run();
    assert!(world.of("cam").endpoint.as_ref().unwrap().vips.is_empty());
    let (mut tables, mut agents) = (Tables::default(), NODES.map(Agent::new));
    let receive = |world: &World, tables: &mut Tables, agents: &mut [Agent]| {
        tables.update(&world.state);
        for (agent, node) in agents.iter_mut().zip(NODES) {
            agent.receive(tables, &world.state);
            assert_same(agent, &world.state, node);
        }
    };
    receive(&world, &mut tables, &mut agents);

    let tasks: Vec<Task> = world.running("cam").into_iter().cloned().collect();
    for (host, mut task) in [7, 8].into_iter().zip(tasks.clone()) {
        assert!(task.networks.is_empty());
        let (network_id, v4) = ("net-lan".to_owned(), [192, 168, 1, host].into());
        let networks = vec![NetAddresses { network_id, v4, v6: None, aliases: vec![] }];
        task.status.container = Some(ContainerStatus { networks, ..ContainerStatus::default() });
        world.put(Object::Task(task.into()));
    }
    receive(&world, &mut tables, &mut agents);
    let table = |agents: &[Agent]| {
        let node = NODES.iter().position(|node| tasks[0].node_id.as_deref() == Some(*node));
        agents[node.unwrap()].rows.assignment().table
    };
    let now = table(&agents);
    assert!(now.networks.iter().any(|network| network.name == "lan" && network.is_node_local()));
    let cam = now.services.iter().find(|service| service.name == "cam").unwrap();
    assert_eq!(cam.tasks.len(), 2);
    let mut sources = now.peers.iter().flat_map(|peer| &peer.allowed_ips);
    assert!(sources.all(|source| !source.to_string().starts_with("192.168.")));

    world.end(&tasks[1].id, TaskState::Failed);
    receive(&world, &mut tables, &mut agents);
    let cam =
        table(&agents).services.iter().find(|service| service.name == "cam").cloned().unwrap();
    assert_eq!(cam.tasks.len(), 1, "it has no address any more");
}

#[test]
fn a_node_that_may_need_a_relay_makes_itself_and_the_managers_peers_of_all() {
    let mut world = World::new();
    for id in NODES {
        world.node(id);
        world.set_node(id, |node| {
            node.description.as_mut().unwrap().control_addr = "192.0.2.1:2377".parse().ok();
        });
    }
    world.set_node("n1", |node| node.manager_addr = Some("192.0.2.1:2377".into()));
    world.run();
    let mut tables = Tables::default();
    let mut agents = NODES.map(Agent::new);
    let mut peers_after = |change: fn(&mut shoal_model::Node)| {
        world.set_node("n2", change);
        tables.update(&world.state);
        for (agent, id) in agents.iter_mut().zip(NODES) {
            agent.receive(&tables, &world.state);
            assert_same(agent, &world.state, id);
        }
        let mut anew = Tables::default();
        while !anew.is_complete() {
            anew.follow(&world.state, 1);
        }
        assert_equal(&anew, &tables, &world.state);
        NODES.map(|id| assignment(&world.state, id).table.peers.len())
    };
    let stars = [3, 3, 2, 2];
    assert_eq!(peers_after(|n| n.status.addr = "192.0.2.1".into()), [0; 4]);
    assert_eq!(peers_after(|n| n.status.addr = "198.51.100.1".into()), stars);
    assert_eq!(peers_after(|n| n.status.addr = "192.0.2.1".into()), [0; 4]);
    assert_eq!(peers_after(|n| n.labels.extend([("shoal.relay".into(), "true".into())])), stars);
    assert_eq!(peers_after(|n| n.labels.clear()), [0; 4]);
    assert_eq!(peers_after(|n| n.overlay.endpoint = "[2001:db8::1]:1".parse().ok()), stars);
}

use super::*;
use serde_json::{Value, json};
use shoal_model::{
    Change, Cluster, Content, Dependency, JoinTokens, Meta, NodeDescription, NodeState, Object,
    UpdateState, UpdateStatus, docker,
};
use std::sync::Arc;

const SECOND: i64 = 1_000_000_000;

fn cluster(id: &str) -> Object {
    Object::Cluster(Box::new(Cluster {
        id: id.to_owned(),
        meta: Meta::default(),
        spec: docker::SwarmSpec::default(),
        root_certificate: String::new(),
        root_key: String::new(),
        join_tokens: JoinTokens { worker: String::new(), manager: String::new() },
        address_pools: Vec::new(),
        subnet_size: 24,
        ipv6_pool: "fd00::/48".parse().unwrap(),
        data_path_port: 1,
        removed_nodes: BTreeMap::new(),
        stranded_volumes: Vec::new(),
        unlock_key: None,
        root_rotation: None,
    }))
}

fn node(id: &str, role: Role) -> Node {
    Node {
        role,
        description: Some(NodeDescription {
            hostname: format!("host-{id}"),
            ..NodeDescription::default()
        }),
        manager_addr: (role == Role::Manager).then(|| "192.0.2.1:2377".to_owned()),
        ..Node::new(id.to_owned(), NodeState::Ready)
    }
}

fn service(replicas: i64, image: &str) -> docker::ServiceSpec {
    docker::ServiceSpec {
        name: Some("web".to_owned()),
        task_template: Some(docker::TaskSpec {
            container_spec: Some(docker::TaskSpecContainerSpec {
                image: Some(image.to_owned()),
                ..Default::default()
            }),
            ..Default::default()
        }),
        mode: Some(docker::ServiceSpecMode {
            replicated: Some(docker::ServiceSpecModeReplicated { replicas: Some(replicas) }),
            ..Default::default()
        }),
        ..Default::default()
    }
}

fn secret(id: &str) -> Arc<Dependency> {
    Arc::new(Dependency {
        id: id.to_owned(),
        meta: Meta::default(),
        name: format!("name-{id}"),
        labels: BTreeMap::new(),
        content: Content::from(vec![1]),
        templating: None,
    })
}

/// A cluster's state and its change detector.
struct Scene {
    state: State,
    detector: ChangeDetector,
}

impl Scene {
    /// One manager, the leader.
    fn new() -> Scene {
        let mut state = State::default();
        let manager = Object::Node(Box::new(node("m", Role::Manager)));
        let changes = vec![Change::Put(cluster("c")), Change::Put(manager)];
        state.apply(1, Timestamp(SECOND), changes).unwrap();
        let detector = ChangeDetector::new(&state, Some("m"));
        Scene { state, detector }
    }

    fn apply(&mut self, changes: Vec<Change>) {
        let version = self.state.version + 1;
        let now = Timestamp(i64::try_from(version).unwrap() * SECOND);
        self.state.apply(version, now, changes).unwrap();
    }

    fn put(&mut self, object: Object) {
        self.apply(vec![Change::Put(object)]);
    }

    fn edit_node(&mut self, id: &str, edit: impl FnOnce(&mut Node)) {
        let mut node = self.state.nodes[id].clone();
        edit(&mut node);
        self.put(Object::Node(Box::new(node)));
    }

    fn edit_service(&mut self, edit: impl FnOnce(&mut Service)) {
        let mut service = self.state.services["s"].clone();
        edit(&mut service);
        self.put(Object::Service(Arc::new(service)));
    }

    fn compare(&mut self, leader: Option<&str>) -> Vec<Event> {
        self.detector.events(&self.state, leader, Timestamp(100 * SECOND))
    }

    /// Kind, action, id and attributes of each event, and its time in seconds.
    fn events(&mut self) -> Vec<Value> {
        let events = self.compare(Some("m"));
        events
            .iter()
            .map(|event| {
                let json = event.json();
                let id = &json["Actor"]["ID"];
                json!([json["Type"], json["Action"], id, json["Actor"]["Attributes"], json["time"]])
            })
            .collect()
    }
}

#[test]
fn creations_updates_and_removals_are_reported_once_and_in_order() {
    let mut scene = Scene::new();
    assert!(scene.events().is_empty(), "present objects have no event");
    scene.put(Object::Secret(secret("x")));
    scene.put(Object::Config(secret("y")));
    let expected = [
        json!(["secret", "create", "x", { "name": "name-x" }, 2]),
        json!(["config", "create", "y", { "name": "name-y" }, 3]),
    ];
    assert_eq!(scene.events(), expected);
    assert!(scene.events().is_empty());
    let mut labelled = Dependency::clone(&scene.state.configs["y"]);
    labelled.labels.insert("a".to_owned(), "b".to_owned());
    scene.put(Object::Config(Arc::new(labelled)));
    scene.apply(vec![Change::Delete(ObjectKind::Secret, "x".to_owned())]);
    let events = scene.compare(Some("m"));
    assert_eq!(events[0].labels, BTreeMap::from([("a".to_owned(), "b".to_owned())]));
    let actions: Vec<(&str, Timestamp)> = events.iter().map(|e| (&*e.action, e.time)).collect();
    let expected = [("update", Timestamp(4 * SECOND)), ("remove", Timestamp(100 * SECOND))];
    assert_eq!(actions, expected);
    assert_eq!(events[1].attributes["name"], "name-x", "a removed object still has its name");
    // An object that was created and removed between two comparisons has no event.
    scene.put(Object::Secret(secret("z")));
    scene.apply(vec![Change::Delete(ObjectKind::Secret, "z".to_owned())]);
    assert!(scene.events().is_empty());
}

#[test]
fn a_service_update_has_the_old_and_new_image_replicas_and_state() {
    let mut scene = Scene::new();
    let made = Service::new("s".to_owned(), service(2, "i:1"), Timestamp(0));
    scene.put(Object::Service(Arc::new(made)));
    assert_eq!(scene.events(), [json!(["service", "create", "s", { "name": "web" }, 2])]);
    scene.edit_service(|s| {
        s.spec = service(5, "i:2");
        s.update_status = Some(UpdateStatus::begin(UpdateState::Updating, "", Timestamp(0)));
    });
    let attributes = json!({
        "name": "web", "replicas.old": "2", "replicas.new": "5",
        "image.old": "i:1", "image.new": "i:2", "updatestate.new": "updating",
    });
    assert_eq!(scene.events(), [json!(["service", "update", "s", attributes, 3])]);
    // Two changes between two comparisons are one update, from the first to the last.
    for state in [UpdateState::Paused, UpdateState::RollbackStarted] {
        scene.edit_service(|s| s.update_status.as_mut().unwrap().state = state);
    }
    let attributes = json!({
        "name": "web", "updatestate.old": "updating", "updatestate.new": "rollback_started",
    });
    assert_eq!(scene.events(), [json!(["service", "update", "s", attributes, 5])]);
    scene.edit_service(|s| s.spec.mode = None);
    let attributes = json!({ "name": "web" });
    assert_eq!(
        scene.events(),
        [json!(["service", "update", "s", attributes, 6])],
        "no count to compare"
    );
}

#[test]
fn a_node_update_has_the_old_and_new_state_role_and_availability() {
    let mut scene = Scene::new();
    scene.put(Object::Node(Box::new(node("n", Role::Worker))));
    assert_eq!(scene.events(), [json!(["node", "create", "n", { "name": "host-n" }, 2])]);
    scene.edit_node("n", |n| {
        n.status.state = NodeState::Down;
        n.availability = Availability::Drain;
        n.name = "named".to_owned();
    });
    let attributes = json!({
        "name": "named", "state.old": "ready", "state.new": "down",
        "availability.old": "active", "availability.new": "drain",
    });
    assert_eq!(scene.events(), [json!(["node", "update", "n", attributes, 3])]);
    scene.edit_node("n", |n| {
        n.role = Role::Manager;
        n.manager_addr = Some("192.0.2.2:2377".to_owned());
    });
    let attributes = json!({ "name": "named", "role.old": "worker", "role.new": "manager" });
    assert_eq!(scene.events(), [json!(["node", "update", "n", attributes, 4])]);
    scene.edit_node("n", |n| n.status.state = NodeState::Ready);
    let attributes = json!({
        "name": "named", "state.old": "down", "state.new": "ready",
        "reachability.old": "unreachable", "reachability.new": "reachable",
    });
    assert_eq!(scene.events(), [json!(["node", "update", "n", attributes, 5])]);
}

#[test]
fn a_leader_change_updates_both_managers_and_an_unknown_leader_is_no_change() {
    let mut scene = Scene::new();
    scene.put(Object::Node(Box::new(node("n", Role::Manager))));
    scene.events();
    assert!(scene.detector.is_current(2, Some("m")) && scene.detector.is_current(2, None));
    assert!(!scene.detector.is_current(2, Some("n")) && !scene.detector.is_current(3, Some("m")));
    assert!(scene.compare(None).is_empty(), "no leader for a moment");
    let events: Vec<Value> = scene.compare(Some("n")).iter().map(Event::json).collect();
    let leader = |old: &str, new: &str, name: &str| json!({ "name": name, "leader.old": old, "leader.new": new });
    assert_eq!(events.len(), 2);
    for (event, id, expected) in [
        (&events[0], "m", leader("true", "false", "host-m")),
        (&events[1], "n", leader("false", "true", "host-n")),
    ] {
        assert_eq!(event["Actor"], json!({ "ID": id, "Attributes": expected }));
        assert_eq!((&event["Action"], &event["time"]), (&json!("update"), &json!(100)));
    }
    assert!(scene.compare(Some("n")).is_empty());
}

#[test]
fn a_state_that_came_as_a_snapshot_is_compared_whole() {
    let mut scene = Scene::new();
    scene.put(Object::Secret(secret("x")));
    scene.events();
    scene.put(Object::Secret(secret("y")));
    scene.apply(vec![Change::Delete(ObjectKind::Secret, "x".to_owned())]);
    scene.edit_node("m", |n| n.availability = Availability::Pause);
    // A copy has no memory of what was touched.
    scene.state = scene.state.clone();
    assert!(scene.state.touched_since(2).is_none());
    let mut events: Vec<String> = scene
        .events()
        .iter()
        .map(|n| format!("{} {} {}", n[0], n[1], n[2]).replace('"', ""))
        .collect();
    events.sort_unstable();
    assert_eq!(events, ["node update m", "secret create y", "secret remove x"]);
}

#[test]
fn objects_of_a_new_cluster_have_no_events_at_first() {
    let mut scene = Scene::new();
    let mut other = State::default();
    other
        .apply(
            9,
            Timestamp(0),
            vec![Change::Put(cluster("d")), Change::Put(Object::Secret(secret("x")))],
        )
        .unwrap();
    scene.state = other;
    assert!(scene.events().is_empty());
    scene.state.apply(10, Timestamp(0), vec![Change::Put(Object::Secret(secret("y")))]).unwrap();
    assert_eq!(scene.events()[0][2], "y");
}

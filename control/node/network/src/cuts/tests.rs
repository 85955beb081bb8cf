use super::{
    records::{Destination, MAX_PEERS, Recorder, UDP},
    *,
};
use serde_json::{Value, from_value, json};
use shoal_labels::{
    ALLOW_CLIENTS, ALLOW_FROM, ALLOW_TO, DENY_CLIENTS, HTTP_HOST, HTTP_PORTS, WATCH,
};
use shoal_model::{Change, Meta, Network, Object, PUBLISH_ADDRESSES_LABEL, Timestamp};
use shoal_policy::{Observation, SeenCaller};
use shoal_routes::{PairFigures, ServiceLabels, ServiceNetwork, Settings, compile};
use std::sync::Arc;

/// Takes services by their full names. Keys with a dot are labels.
fn state(services: &Value) -> State {
    let mut objects = Vec::new();
    for (index, name) in ["app", "other", "internal"].into_iter().enumerate() {
        let network = Network {
            id: name.to_owned(),
            meta: Meta::default(),
            spec: from_value(json!({"Name": name, "Internal": name == "internal"})).unwrap(),
            ingress: false,
            subnet: format!("10.0.{index}.0/24").parse().unwrap(),
            subnet6: None,
        };
        objects.push(Object::Network(network.into()));
    }
    for (name, given) in services.as_object().unwrap() {
        let (stack, short) = name.split_once('_').unwrap();
        let field = |key: &str, default: Value| given.get(key).cloned().unwrap_or(default);
        let mut labels = given.as_object().unwrap().clone();
        labels.retain(|key, _| key.contains('.'));
        labels.insert("com.docker.stack.namespace".to_owned(), stack.into());
        let port = given.get("port").map(|port| json!({"PublishedPort": port, "TargetPort": 80}));
        let network = json!({
            "Target": field("network", json!("app")),
            "Aliases": [short, field("alias", json!(short))],
        });
        let container = json!({"Image": field("image", json!(short))});
        let spec = json!({
            "Name": name,
            "Labels": labels,
            "Mode": {"Replicated": {"Replicas": field("replicas", json!(1))}},
            "TaskTemplate": {"ContainerSpec": container, "Networks": [network]},
            "EndpointSpec": {"Ports": Vec::from_iter(port)},
        });
        let id = field("id", json!(name));
        let service = json!({"id": id, "meta": Meta::default(), "spec": spec, "spec_version": 1});
        objects.push(Object::Service(Arc::new(from_value(service).unwrap())));
    }
    let mut state = State::default();
    state.apply(1, Timestamp(1), objects.into_iter().map(Change::Put).collect()).unwrap();
    state
}

fn routes(state: &State) -> RouteTable {
    let services = state.services.values().map(|service| {
        let labels = service.spec.labels.iter().flatten();
        ServiceLabels {
            id: &service.id,
            name: service.name(),
            created: 0,
            labels: labels.map(|(label, value)| (label.as_str(), value.as_str())).collect(),
            target_ports: vec![80],
            networks: vec![ServiceNetwork { id: "app", name: "app", ..ServiceNetwork::default() }],
        }
    });
    compile(&Settings::usual(), &Vec::from_iter(services), &[])
}

/// Services with their recorded calls.
struct Scene {
    services: Value,
    evidence: Evidence,
    /// The only stack that the client may see.
    token: Option<&'static str>,
}

impl Scene {
    /// Each call has one open connection, which both ends report.
    fn new(services: Value, calls: impl IntoIterator<Item = Call>) -> Scene {
        let mut callers = Recorder::default();
        let mut servers = Recorder::default();
        for call in calls {
            if matches!(call.to, Target::Member(_)) {
                servers.add(call.clone(), Open { at_caller: 0, at_server: 1 });
            }
            callers.add(call, Open { at_caller: 1, at_server: 0 });
        }
        let sent = |recorder: Recorder| from_value(json!(recorder.finish())).unwrap();
        let nodes = [("a".to_owned(), sent(callers)), ("b".to_owned(), sent(servers))].into();
        Scene { services, evidence: Evidence { nodes, ..Evidence::default() }, token: None }
    }

    fn with_requests(mut self, caller: &str, service: &str) -> Scene {
        let pair =
            PairFigures { caller: caller.into(), service: service.into(), ..Default::default() };
        self.evidence.requests.get_or_insert_default().pairs.push(pair);
        self
    }

    /// `changes` replace services, and `null` removes one.
    fn prediction(&self, changes: &Value) -> Option<Prediction> {
        let mut after = self.services.as_object().unwrap().clone();
        after.extend(changes.as_object().unwrap().clone());
        after.retain(|_, service| !service.is_null());
        let may_see = |service: &Service| service.name().split('_').next() == self.token;
        let may_see: Option<&dyn Fn(&Service) -> bool> =
            if self.token.is_some() { Some(&may_see) } else { None };
        Prediction::new(&state(&self.services), &state(&after.into()), &routes, may_see)
    }

    /// Each line, except the one about the records, must contain its part.
    #[track_caller]
    fn expect(&self, changes: Value, parts: &[&str]) {
        let cuts = self.prediction(&changes).map(|prediction| prediction.cuts(&self.evidence));
        let lines = Cuts { records: None, ..cuts.unwrap_or_default() }.lines();
        let all_match = lines.iter().zip(parts).all(|(line, part)| line.contains(part));
        assert!(all_match && lines.len() == parts.len(), "{lines:#?}");
    }
}

fn call(from: &str, to: &str, port: u16) -> Call {
    let to = Target::Member(MemberId::of(to));
    Call { from: Source::Member(MemberId::of(from)), to, port: Port::tcp(port) }
}

fn visit(from: Source) -> Call {
    Call { from, to: Target::Published([192, 0, 2, 1].into()), port: Port::tcp(8080) }
}

fn client(host: u16) -> Call {
    let [high, low] = host.to_be_bytes();
    visit(Source::Client([198, 18, high, low].into()))
}

fn outgoing(names: &[&str]) -> Call {
    let names = names.iter().map(|name| (*name).to_owned()).collect();
    let to = Target::Outside(Destination::Address([203, 0, 113, 9].into(), names));
    Call { to, ..call("s_web", "", 443) }
}

fn web_and_db(db: Value) -> Scene {
    Scene::new(json!({"s_web": {}, "s_db": db}), vec![call("s_web", "s_db", 5432); 14])
}

#[test]
fn a_policy_cuts_the_callers_and_ports_that_it_does_not_list() {
    let scene = web_and_db(json!({}));
    let cut =
        "s_web has 14 connections to s_db:5432, which would be rejected: shoal.policy.allow-from";
    for list in ["", "api", "web:80", "outside"] {
        scene.expect(json!({"s_db": {ALLOW_FROM: list}}), &[cut]);
    }
    for list in ["web", "s_web", "api,web:5432"] {
        scene.expect(json!({"s_db": {ALLOW_FROM: list}}), &[]);
    }
    scene.expect(json!({"s_db": {ALLOW_FROM: "", WATCH: "true"}}), &[]);
}

#[test]
fn one_end_is_enough_to_count_a_connection() {
    for silent in ["a", "b"] {
        let mut scene = web_and_db(json!({}));
        scene.evidence.nodes.remove(silent);
        scene.expect(json!({"s_db": null}), &["has 14 connections"]);
    }
}

#[test]
fn a_call_that_is_rejected_already_is_not_blamed_on_the_deployment() {
    web_and_db(json!({ALLOW_FROM: "api"})).expect(json!({"s_db": {"network": "other"}}), &[]);
}

#[test]
fn no_node_is_asked_unless_a_change_can_cut_something() {
    let scene = web_and_db(json!({ALLOW_FROM: "web"}));
    for harmless in [
        json!({}),
        json!({"s_db": {}}),
        json!({"s_new": {}}),
        json!({"s_web": {"image": "next", "replicas": 3, "port": 80, "id": "recreated"}}),
    ] {
        assert!(scene.prediction(&harmless).is_none(), "{harmless}");
    }
}

#[test]
fn a_server_that_leaves_cuts_its_callers_unless_they_leave_too() {
    let scene = web_and_db(json!({}));
    scene.expect(json!({"s_db": {"network": "other"}}), &["no longer share a network"]);
    scene.expect(json!({"s_db": {"network": "other"}, "s_web": {"network": "other"}}), &[]);
    scene.expect(json!({"s_db": {"replicas": 0}}), &["scaled to 0"]);
    scene.expect(json!({"s_db": {"replicas": 0}, "s_web": {"replicas": 0}}), &[]);
    scene.expect(json!({"s_db": null}), &["is removed"]);
    scene.expect(json!({"s_db": null, "s_web": null}), &[]);
}

#[test]
fn a_renamed_server_keeps_its_callers_only_with_an_alias() {
    let scene = web_and_db(json!({}));
    scene.expect(json!({"s_db": null, "s_pg": {"image": "db"}}), &["is removed"]);
    scene.expect(json!({"s_db": null, "s_pg": {"alias": "db"}}), &[]);
    web_and_db(json!({"alias": "sql"})).expect(json!({"s_db": {}}), &["no longer resolve sql"]);
}

#[test]
fn a_renamed_caller_needs_its_new_name_in_the_policy() {
    let scene = web_and_db(json!({ALLOW_FROM: "web"}));
    let mut changes = json!({"s_web": null, "s_front": {"image": "web"}});
    scene.expect(changes.clone(), &["s_web (then s_front) has 14"]);
    changes["s_db"] = json!({ALLOW_FROM: "front"});
    scene.expect(changes, &[]);
}

#[test]
fn the_callers_of_a_removed_canary_return_to_its_service() {
    let services = json!({"s_web": {}, "s_db": {}, "s_next": {"shoal.lb.canary-of": "db"}});
    Scene::new(services, [call("s_web", "s_next", 80)]).expect(json!({"s_next": null}), &[]);
}

#[test]
fn new_limits_on_requests_are_a_doubt() {
    let api = |list: &str| json!({HTTP_PORTS: "80", ALLOW_FROM: list});
    let services = json!({"s_web": {}, "s_api": api("web GET")});
    let scene = Scene::new(services, []).with_requests("s_web", "s_api");
    scene.expect(json!({"s_api": api("web GET /a")}), &["may fail"]);
    scene.expect(json!({"s_api": api("web GET,web POST")}), &[]);
    scene.expect(json!({"s_api": api("")}), &["s_web had connections to s_api:80"]);
}

#[test]
fn a_published_port_follows_its_number_address_and_policy() {
    let unused = Call { port: Port::new(8080, UDP), ..client(2) };
    let scene = Scene::new(json!({"s_web": {"port": 8080}}), [client(1), unused]);
    let cut = "client 198.18.0.1 has 1 connection to published port 8080 of s_web";
    let bound = |at: &str| json!({"s_web": {"port": 8080, PUBLISH_ADDRESSES_LABEL: at}});
    scene.expect(json!({"s_web": {"port": 8081}}), &[cut]);
    scene.expect(bound("8080=127.0.0.1"), &[cut]);
    scene.expect(bound("8080=192.0.2.0/24"), &[]);
    scene.expect(json!({"s_web": {"port": 8080, ALLOW_FROM: "db"}}), &["does not list outside"]);
    scene.expect(json!({"s_web": null, "s_front": {"port": 8080}}), &[]);
}

#[test]
fn client_lists_go_by_the_longest_prefix_and_spare_the_host() {
    let calls = [client(1), client(2), visit(Source::Host)];
    let scene = Scene::new(json!({"s_web": {"port": 8080}}), calls);
    let lists = |allow: &str, deny: &str| json!({"s_web": {"port": 8080, ALLOW_CLIENTS: allow, DENY_CLIENTS: deny}});
    scene.expect(lists("::/0", ""), &["(198.18.0.1 and 1 more) has 2 connections"]);
    scene.expect(lists("198.18.0.1", "198.18.0.0/24"), &["client 198.18.0.2 "]);
    scene.expect(lists("198.18.0.1,198.18.0.2", "198.18.0.1"), &[DENY_CLIENTS]);
}

#[test]
fn a_crowd_is_counted_whole_within_the_limit() {
    let scene = Scene::new(json!({"s_web": {"port": 8080}}), (0..1_000).map(client));
    assert_eq!(scene.evidence.nodes["a"].calls.len(), MAX_PEERS + 1);
    scene.expect(json!({"s_web": {}}), &["has 1000 connections"]);
    scene.expect(json!({"s_web": {"port": 8080, DENY_CLIENTS: "198.18.3.1"}}), &["may fail"]);
}

#[test]
fn an_allowlist_is_checked_by_hostname_where_that_is_known() {
    let list = |list: &str| json!({"s_web": {ALLOW_TO: list}});
    let named = Scene::new(list("*"), [outgoing(&["a.example"])]);
    named.expect(list("*.example:443"), &[]);
    for closed in ["a.example:80", "b.example", "203.0.113.9"] {
        named.expect(list(closed), &["has 1 connection to a.example:443"]);
    }
    let unnamed = Scene::new(json!({"s_web": {}}), [outgoing(&[])]);
    unnamed.expect(list("203.0.113.0/24:443"), &[]);
    unnamed.expect(list("203.0.113.8"), &["203.0.113.9:443, which would be rejected"]);
    unnamed.expect(list("a.example"), &["may fail"]);
    unnamed.expect(json!({"s_web": {"network": "internal"}}), &["only internal networks"]);
}

#[test]
fn a_watch_extends_the_records() {
    let mut scene = Scene::new(json!({"s_web": {}, "s_db": {WATCH: "true"}}), []);
    let mut recorder = Recorder::default();
    let seen = Observation {
        seconds: Some(3 * 86_400),
        names: [("\x1b[2J.example".to_owned(), [443].into())].into(),
        callers: [SeenCaller { id: MemberId::of("s_web").0, name: None, port: 5432 }].into(),
        ..Observation::default()
    };
    recorder.add_watch(MemberId::of("s_db"), seen);
    scene.evidence.nodes.insert("a".to_owned(), from_value(json!(recorder.finish())).unwrap());
    let changes = json!({"s_db": {ALLOW_FROM: "", ALLOW_TO: ""}});
    let prediction = scene.prediction(&changes).unwrap();
    assert_eq!(prediction.watched(), ["s_db"]);
    assert!(prediction.cuts(&scene.evidence).records.unwrap().contains("s_db for 3 days"));
    scene.expect(changes, &["to \\u{1b}[2J.example:443", "s_web had connections to s_db:5432"]);
}

#[test]
fn a_route_is_cut_only_if_no_other_one_takes_its_requests() {
    let hosts = |hosts: &str| json!({"s_web": {HTTP_HOST: hosts}});
    let both = "a.example.com,b.example.com";
    let scene = Scene::new(hosts(both), []).with_requests(OUTSIDE_CALLER, "s_web");
    scene.expect(hosts("c.example.com"), &["rejected: no route matches a.example.com and 1 more"]);
    scene.expect(hosts("a.example.com"), &["may fail: no route matches b.example.com"]);
    scene.expect(hosts("*.example.com"), &[]);
    scene.expect(json!({"s_web": null, "s_front": {HTTP_HOST: both}}), &[]);
    scene.expect(json!({"s_web": {HTTP_HOST: both, ALLOW_FROM: ""}}), &["not list outside"]);
    let guarded = json!({"s_web": {HTTP_HOST: both, "shoal.http.allow": "10.0.0.0/8"}});
    scene.expect(guarded, &["client list or authentication"]);
}

#[test]
fn a_token_learns_no_name_outside_its_stacks() {
    let calls = [call("t_a", "s_db", 1), call("s_db", "t_a", 2), call("t_a", "t_b", 3)];
    let mut scene = Scene::new(json!({"s_db": {}, "t_a": {}, "t_b": {}}), calls);
    scene.token = Some("s");
    let lines = [
        "s_db has 1 connection to (outside your stacks):2",
        "a caller outside your stacks has 1 connection to s_db:1",
    ];
    scene.expect(json!({"s_db": {"network": "other"}, "t_b": null}), &lines);
}

//! The leader's part with a real store, and nodes that only ask.
use super::*;
use crate::testing::{new_store, node};
use serde_json::{Value, json};
use shoal_model::{
    Change, Dependency, DependencyKind, HttpCall, Meta, Network, NodeDescription, Object,
    ObjectKind, Service, Timestamp, docker,
};
use shoal_test_support::PATIENCE;
use tempfile::TempDir;
use tokio_util::sync::{CancellationToken, DropGuard};

struct Leader {
    http: Arc<Http>,
    _ends: (TempDir, DropGuard),
}

fn spec(value: Value) -> docker::ServiceSpec {
    serde_json::from_value(value).unwrap()
}

impl Leader {
    /// Has the nodes `edge`, with the label `web`, and `inner`, and the networks `ingress` and `app`.
    async fn start() -> Leader {
        let ((directory, store), stop) = (new_store().await, CancellationToken::new());
        let nodes = [("edge", "web"), ("inner", "other")].map(|(id, label)| {
            let description = NodeDescription { hostname: id.into(), ..Default::default() };
            let labels = [(label.to_owned(), String::new())].into();
            Object::Node(Box::new(shoal_model::Node {
                description: Some(description),
                labels,
                ..node(id)
            }))
        });
        let networks = [("ingress", "10.0.0.0/24"), ("app", "10.0.1.0/24")].map(|(id, subnet)| {
            Object::Network(Box::new(Network {
                id: id.into(),
                meta: Meta::default(),
                spec: docker::NetworkCreateRequest { name: id.into(), ..Default::default() },
                ingress: id == "ingress",
                subnet: subnet.parse().unwrap(),
                subnet6: None,
            }))
        });
        store.propose(nodes.into_iter().chain(networks).map(Change::Put).collect()).await.unwrap();
        let http = Http::new(store);
        tokio::spawn(publisher::run(http.clone(), stop.clone()));
        Leader { http, _ends: (directory, stop.drop_guard()) }
    }

    async fn change(&self, change: Change) {
        self.http.store.propose(vec![change]).await.unwrap();
        self.http.catch_up().await;
    }

    async fn service(&self, spec: docker::ServiceSpec) {
        let service = Service::new(spec.name.clone().unwrap(), spec, Timestamp(0));
        self.change(Change::Put(Object::Service(Arc::new(service)))).await;
    }

    async fn set(&self, changes: Value) -> Result<(), String> {
        let mut settings = serde_json::to_value(Settings::usual()).unwrap();
        settings.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        let set = self.http.call(HttpCall::Set { settings, dry_run: false }).await;
        set.map(drop).map_err(|refusal| refusal.message)
    }

    /// Waits until a node's proxy reaches these networks, or with `None` until it has no proxy.
    async fn wait_for(&self, node: &str, reaches: Option<&[&str]>) {
        let is_so = |state: &State| match (state.nodes[node].attachments.first(), reaches) {
            (Some(proxy), Some(reaches)) => proxy.reaches == reaches,
            (present, wanted) => present.is_none() && wanted.is_none(),
        };
        let mut versions = self.http.store.watch();
        let reached = async {
            while !self.http.store.read(is_so) {
                versions.changed().await.unwrap();
            }
        };
        timeout(PATIENCE, reached).await.unwrap();
    }
}

fn shop() -> docker::ServiceSpec {
    spec(json!({
        "Name": "shop", "Labels": { "shoal.http.host": "shop.test" },
        "TaskTemplate": { "Networks": [{ "Target": "app" }] },
    }))
}

#[tokio::test]
async fn only_nodes_with_the_label_get_the_proxy_and_its_entries() {
    let leader = Leader::start().await;
    leader.set(json!({ "node-label": "web" })).await.unwrap();
    leader.wait_for("edge", Some(&[])).await;
    leader.wait_for("inner", None).await;
    assert!(leader.http.follow("inner", FollowHttpRequest::default()).await.is_err());
    let first = leader.http.follow("edge", FollowHttpRequest::default()).await.unwrap();
    assert_eq!(Vec::from_iter(first.changed.keys()), ["routes"]);
    assert!(!leader.http.overview().nodes[0].is_current);

    let (epoch, version) = (first.epoch, first.version);
    let asked = leader.http.follow(
        "edge",
        FollowHttpRequest { epoch, version, listens: true, number: 2, ..Default::default() },
    );
    let meanwhile = async {
        let overtaken = FollowHttpRequest { epoch, version, number: 1, ..Default::default() };
        assert!(leader.http.follow("edge", overtaken).await.is_err());
        assert!(leader.http.overview().nodes[0].is_current);
        leader.service(shop()).await;
    };
    let (next, ()) = tokio::join!(biased; asked, meanwhile);
    assert!(String::from_utf8_lossy(&next.unwrap().changed["routes"]).contains("shop.test"));
    leader.wait_for("edge", Some(&["app"])).await;

    leader.http.call(HttpCall::Disable { certificates: false }).await.unwrap();
    leader.wait_for("edge", None).await;
    assert!(leader.http.follow("edge", FollowHttpRequest::default()).await.is_err());
}

#[tokio::test]
async fn a_network_without_routes_is_reached_for_a_while() {
    let leader = Leader::start().await;
    leader.set(json!({})).await.unwrap();
    leader.service(shop()).await;
    leader.wait_for("inner", Some(&["app"])).await;
    leader.change(Change::Delete(ObjectKind::Service, "shop".into())).await;
    let (settings, now) = (Settings::usual(), std::time::Instant::now());
    leader.http.store.read(|state| {
        let mut reached = placement::Reached::of(state);
        let changes = [now, now + placement::LINGER].map(|now| {
            reached.update(state, &Default::default(), now);
            reached.changes(state, Some(&settings)).len()
        });
        assert_eq!(changes, [0, 2]);
    });
}

#[tokio::test]
async fn a_port_is_the_proxys_or_a_services_unless_it_replaces_that_one() {
    let leader = Leader::start().await;
    let ports = json!({ "Ports": [{ "TargetPort": 80, "PublishedPort": 443 }] });
    let traefik = spec(json!({ "Name": "traefik", "EndpointSpec": ports }));
    leader.service(traefik.clone()).await;
    assert!(leader.set(json!({})).await.unwrap_err().contains("shoal http import traefik"));
    leader.set(json!({ "replaces": "traefik" })).await.unwrap();
    let allowed = |id| leader.http.store.read(|state| check_service(state, id, &traefik)).is_ok();
    assert_eq!([Some("traefik"), Some("other"), None].map(allowed), [true, false, false]);
}

#[tokio::test]
async fn settings_that_cannot_work_are_refused() {
    let leader = Leader::start().await;
    let challenge = json!({ "cloudflare": { "secret": "gone" } });
    let zone = json!({ "directory": "https://ca.test/", "challenge": challenge });
    for (settings, cause) in [
        (json!({ "resolvers": { "zone": zone } }), "zone cannot order: there is no secret gone"),
        (json!({ "default-certificate": "gone" }), "secret gone not found"),
        (json!({ "aliases": { "ingress": ["edge"] } }), "is called ingress"),
    ] {
        let error = leader.set(settings).await.unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
    leader.set(json!({})).await.unwrap();
}

#[tokio::test]
async fn settings_name_only_what_exists_and_keep_it() {
    let leader = Leader::start().await;
    let misspelt = json!({ "entry-points": { "web": { "port": 80, "midlewares": ["lock"] } } });
    assert!(leader.set(misspelt).await.unwrap_err().contains("entry-points.web.midlewares"));
    let with_config = || leader.set(json!({ "configs": ["locks"] }));
    assert_eq!(with_config().await.unwrap_err(), "config locks not found");
    let config = Arc::new(Dependency {
        id: "id".into(),
        meta: Meta::default(),
        name: "locks".into(),
        labels: BTreeMap::new(),
        content: b"http: {}".to_vec().into(),
        templating: None,
    });
    leader.change(Change::Put(Object::Config(config.clone()))).await;
    with_config().await.unwrap();
    let may_go = |kind| leader.http.store.read(|state| check_unused(state, &config, kind)).is_ok();
    assert_eq!([DependencyKind::Config, DependencyKind::Secret].map(may_go), [false, true]);

    let (id, name, content) = ("id2".into(), "torn".into(), b"http: {".to_vec().into());
    let torn = Arc::new(Dependency { id, name, content, ..(*config).clone() });
    leader.change(Change::Put(Object::Config(torn))).await;
    let refusal = leader.set(json!({ "configs": ["torn"] })).await.unwrap_err();
    assert!(refusal.starts_with("config torn cannot replace locks"), "{refusal}");
}

#[tokio::test]
async fn a_reported_container_has_its_route_at_the_next_leader_and_until_its_node_goes() {
    let leader = Leader::start().await;
    leader.set(json!({})).await.unwrap();
    let id = "a".repeat(64);
    let one = |state: &str, name: &str| {
        json!({
            "endpoint": id, "name": name, "state": state, "labels": { "shoal.http.host": "a.test" },
            "networks": [{ "name": "app", "overlay": "app", "address": "172.18.0.2" }],
        })
    };
    let report = async |all: Value| {
        leader.http.receive_containers("inner", all.to_string().as_bytes()).await
    };
    report(json!([one("serving", "web")])).await.unwrap();
    // Its daemon was restarted, and has not checked its health yet.
    report(json!([one("starting", "web")])).await.unwrap();
    report(json!([one("serving", "edge/web")])).await.unwrap_err();
    report(json!(vec![one("serving", "web"); shoal_routes::MAX_REPORTED + 1])).await.unwrap_err();

    let (next, stop) = (Http::new(leader.http.store.clone()), CancellationToken::new());
    tokio::spawn(publisher::run(next.clone(), stop.clone()));
    next.catch_up().await;
    let table = next.overview().table;
    stop.cancel();
    assert_eq!(table.pools["inner/web@shoal"].servers.len(), 1);
    // It is not on the overlay that it claims.
    assert_eq!(table.networks, [(shoal_routes::routed_id("inner", &id), "ingress".into())].into());
    leader.change(Change::Delete(ObjectKind::Node, "inner".into())).await;
    assert_eq!(leader.http.overview().table.routers, []);
}

/// Lets the own CA sign so many certificates. Returns the keys that a node was sent until it had all:
/// daemon and proxy work for each of them.
async fn keys_sent_for(leader: &Leader, certificates: usize) -> usize {
    let resolvers = json!({ "own": shoal_routes::Resolver::default() });
    leader.set(json!({ "resolvers": resolvers })).await.unwrap();
    for service in 0..certificates / 10 {
        let routers = (0..10).flat_map(|number| {
            let key = |end: &str| format!("traefik.http.routers.r{service}-{number}.{end}");
            let rule = format!("Host(`r{service}-{number}.test`)");
            [(key("rule"), rule), (key("tls.certresolver"), "own".to_owned())]
        });
        let mut labels = BTreeMap::from_iter(routers);
        labels.insert("traefik.enable".into(), "true".into());
        labels.insert(
            format!("traefik.http.services.s{service}.loadbalancer.server.port"),
            "80".into(),
        );
        let (name, labels) = (format!("s{service}"), Some(labels.into_iter().collect()));
        let spec = docker::ServiceSpec { name: Some(name.clone()), labels, ..shop() };
        let service = Arc::new(Service::new(name, spec, Timestamp(0)));
        leader.http.store.propose(vec![Change::Put(Object::Service(service))]).await.unwrap();
    }
    leader.http.catch_up().await;
    leader.wait_for("edge", Some(&["app"])).await;
    let follow = async {
        let (mut question, mut sent) = (FollowHttpRequest::default(), 0);
        loop {
            let answer = leader.http.follow("edge", question.clone()).await.unwrap();
            assert_ne!(answer.version, question.version, "nothing more comes");
            (question.epoch, question.version) = (answer.epoch, answer.version);
            let keys = answer.changed.len() + answer.kept.len();
            sent += keys;
            if keys > certificates {
                return sent;
            }
        }
    };
    tokio::select! {
        sent = follow => sent,
        () = certificates::run(leader.http.clone(), CancellationToken::new()) => unreachable!(),
    }
}

#[tokio::test]
async fn a_node_hears_of_each_of_a_thousand_certificates_only_a_few_times() {
    let sent = keys_sent_for(&Leader::start().await, 1_000).await;
    assert!(sent < 4_000, "{sent} keys");
}

#[tokio::test]
async fn certificates_of_format_6_are_served_and_forgotten_after_the_migration() {
    let leader = Leader::start().await;
    keys_sent_for(&leader, 10).await;
    let before = *leader.http.version.borrow();
    leader.http.store.migrate().await.unwrap();
    leader.http.catch_up().await;
    assert_eq!(*leader.http.version.borrow(), before);
    assert!(leader.http.store.read(|state| state.secrets.is_empty()));
    leader.http.call(HttpCall::Disable { certificates: true }).await.unwrap();
    let published = leader.http.published.borrow().clone();
    assert!(published.entries.is_empty() && published.records.is_empty());
}

#[tokio::test]
async fn a_leader_without_a_resolvers_program_says_so_before_any_order() {
    let (leader, directory) = (Leader::start().await, tempfile::tempdir().unwrap());
    let program = directory.path().join("set");
    let install = || std::os::unix::fs::symlink("/bin/true", &program).unwrap();
    let requests = crate::requests::Requests::new(Arc::default(), leader.http.store.clone());
    let is_named = || {
        leader
            .http
            .findings(&requests, Timestamp(0))
            .iter()
            .any(|one| one.object == "resolver zone")
    };
    install();
    let challenge = json!({ "command": { "program": program } });
    let zone = json!({ "directory": "https://ca.test/", "challenge": challenge });
    leader.set(json!({ "resolvers": { "zone": zone } })).await.unwrap();
    std::fs::remove_file(&program).unwrap();
    assert!(is_named());
    install();
    assert!(!is_named());
}

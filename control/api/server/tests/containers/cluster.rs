//! The containers of two nodes at one endpoint, through the real `docker`.
use axum::{Router, body::Body, http::Request};
use futures_util::StreamExt;
use shoal_api::{
    Listener, NodeApis, cluster_routers, memory::MemorySwarm, router, serve_connection, serve_each,
    testserver::TestServer,
};
use shoal_common::boxed;
use shoal_containers::{ContainerSpec, new_id};
use shoal_images::testimage::busybox_archive;
use shoal_model::{Balancer, ControlError, ErrorKind, FlowLine, Node};
use shoal_test_support::eventually;
use std::{collections::BTreeSet, future::pending, path::Path, sync::Arc};
use tokio::{
    io::{DuplexStream, duplex},
    net::UnixListener,
    runtime::Handle,
};
use tower::ServiceExt;

/// Connections to the node `beta`. The third one, `gamma`, does not answer.
struct Nodes {
    beta: Router,
    /// Runtime of its server.
    handle: Handle,
}

#[boxed]
impl NodeApis for Nodes {
    async fn connect_for_bulk(&self, node: &Node) -> Result<DuplexStream, ControlError> {
        self.connect(node).await
    }

    async fn connect(&self, node: &Node) -> Result<DuplexStream, ControlError> {
        if node.hostname() != "beta" {
            return Err(ControlError::new(ErrorKind::Unavailable, "it is off"));
        }
        let (near, far) = duplex(1 << 10);
        self.handle.spawn(serve_connection(far, self.beta.clone()));
        Ok(near)
    }
}

/// Starts a container that has written a line and waits.
fn start(server: &TestServer, name: &str) {
    let command = ["sh", "-c", "echo hello; exec sleep 1000"];
    let archive = busybox_archive(Path::new("/bin/busybox"), "busy:1", &command, &[]);
    server.ctx.images.load(archive.unwrap().as_slice()).unwrap();
    let (name, image) = (name.to_owned(), "busy:1".to_owned());
    let spec = ContainerSpec { id: new_id(), name, image, ..ContainerSpec::default() };
    server.handle.block_on(async {
        let id = server.ctx.runtime.create(spec).await.unwrap().id;
        server.ctx.runtime.start(&id).await.unwrap();
    });
}

/// Two of the three nodes answer.
async fn load_balancers_of_all_nodes_answer(own: Router) {
    let get = async |path: &str| {
        let response = own.clone().oneshot(Request::get(path).body(Body::empty()).unwrap()).await;
        response.unwrap().into_body().into_data_stream()
    };
    let mut body = Vec::<u8>::new();
    let mut chunks = get("/shoal/balancer?all=1").await;
    while let Some(chunk) = chunks.next().await {
        body.extend_from_slice(&chunk.unwrap());
    }
    let all: Vec<Balancer> = serde_json::from_slice(&body).unwrap();
    assert_eq!(all.len(), 2);
    assert!(all.iter().all(|node| node.services[0].name == "web"), "{all:?}");

    let named = axum::body::to_bytes(Body::from_stream(get("/shoal/balancers").await), 1 << 20);
    let named: serde_json::Value = serde_json::from_slice(&named.await.unwrap()).unwrap();
    assert_eq!(named["Balancers"].as_object().unwrap().len(), 2);
    assert_eq!(named["Missing"][0]["Node"], "gamma", "{named}");

    // The filter leaves two lines of each node: a refused connection, and the number of missing
    // ones. One more says that the second node's stream has ended, and one that the third is off.
    let mut flows = get("/v1.50/shoal/flows?all=1&verdict=refused").await;
    let mut lines = Vec::<u8>::new();
    while lines.iter().filter(|byte| **byte == b'\n').count() < 6 {
        lines.extend_from_slice(&flows.next().await.unwrap().unwrap());
    }
    let lines = String::from_utf8(lines).unwrap();
    assert!(!lines.contains("forwarded"), "every node has the filter: {lines}");
    let read = |line| serde_json::from_str::<FlowLine>(line).unwrap();
    assert_eq!(lines.lines().filter(|line| matches!(read(line), FlowLine::Flow(_))).count(), 2);
    assert!(lines.contains(r#"},"Node":"beta"}"#) && lines.contains("it is off"), "{lines}");
}

pub(crate) fn docker_works_on_the_containers_of_all_nodes() {
    let manager = TestServer::start(MemorySwarm::three_nodes()).unwrap();
    let worker = TestServer::start(MemorySwarm::new()).unwrap();
    start(&manager, "db");
    start(&worker, "web");
    let nodes = Nodes { beta: router(worker.ctx.clone()), handle: worker.handle.clone() };
    let (own, cluster) = cluster_routers(manager.ctx.clone(), Arc::new(nodes));
    manager.handle.block_on(load_balancers_of_all_nodes_answer(own));
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("cluster.sock");
    let listener = {
        let _runtime = manager.handle.enter();
        Listener::Unix(UnixListener::bind(&socket).unwrap())
    };
    manager.handle.spawn(serve_each(
        vec![(listener, cluster)],
        manager.ctx.clone(),
        boxed(pending()),
    ));

    let host = format!("unix://{}", socket.display());
    let docker = |args: &[&str], input: &str| {
        let out = manager.docker_at(&host, args, input.as_bytes()).unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (out.status.code().unwrap_or(-1), text(&out.stdout), text(&out.stderr))
    };
    let ok = |args: &[&str]| {
        let (code, out, err) = docker(args, "");
        assert_eq!(code, 0, "docker {args:?}\n{out}{err}");
        out
    };
    let listed = ok(&["ps", "--format", "{{.Names}}"]);
    let mut names: Vec<&str> = listed.lines().collect();
    names.sort_unstable();
    assert_eq!(names, ["alpha/db", "beta/web"]);
    assert_eq!(ok(&["ps", "-f", "node=beta", "--format", "{{.Names}}"]), "beta/web\n");
    assert_eq!(ok(&["inspect", "-f", "{{.Node.Name}} {{.Name}}", "web"]), "beta /web\n");
    assert_eq!(ok(&["inspect", "-f", "{{.Node.Name}}", "alpha/db"]), "alpha\n");
    eventually("the line in the log", || ok(&["logs", "beta/web"]) == "hello\n");

    // A hijacked connection. `cat` ends because its input ends.
    let input = "line\n".repeat(100_000);
    let (code, out, err) = docker(&["exec", "-i", "beta/web", "cat"], &input);
    assert_eq!(code, 0, "{err}");
    assert!(out == input, "got {} of {} bytes back", out.len(), input.len());
    assert_eq!(docker(&["exec", "web", "sh", "-c", "exit 3"], "").0, 3);

    let (code, _, err) = docker(&["logs", "none"], "");
    assert_eq!(code, 1);
    assert!(err.contains("node gamma does not respond: it is off"), "it may be there: {err}");
    assert!(docker(&["logs", "beta/none"], "").2.contains("No such container: none"));
    let (_, _, err) = docker(&["create", "busy:1"], "");
    assert!(err.contains("create a service, or connect to one node"), "{err}");
    let until = format!("--until={}", chrono::Utc::now().timestamp() + 1);
    let format = r#"--format={{.Actor.Attributes.name}} {{index .Actor.Attributes "shoal.node"}}"#;
    let started = ok(&["events", "--since=1", &until, "--filter=event=start", format]);
    let started: BTreeSet<&str> = started.lines().collect();
    assert_eq!(started, BTreeSet::from(["db alpha", "web beta"]));
    assert!(ok(&["info"]).contains("Is Manager: true"), "other requests are for the manager");

    // A name wins over the same prefix of an id on another node.
    let id = ok(&["inspect", "-f", "{{.Id}}", "web"]);
    let prefix = &id[..8];
    ok(&["rename", "db", prefix]);
    assert_eq!(ok(&["container", "inspect", "-f", "{{.Node.Name}}", prefix]), "alpha\n");

    for name in [prefix, "web"] {
        ok(&["kill", name]);
        ok(&["wait", name]);
        ok(&["rm", name]);
    }
    assert_eq!(ok(&["ps", "-aq"]), "");
}

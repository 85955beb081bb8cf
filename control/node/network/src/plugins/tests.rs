use std::collections::BTreeMap;
use std::path::PathBuf;

use chrono::DateTime;
use parking_lot::Mutex;
use shoal_test_support::PATIENCE;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};

use super::*;
use crate::own_networks::definition::{AddressSpace, candidates};
use crate::{EndpointOptions, NetworkDefinition, NetworkRequest};

/// Answers of the plugin that are no JSON.
const HANG: &str = "hang";
const DIE: &str = "die";
const MAC: [u8; 6] = [6, 0, 0, 0, 0, 1];

/// A plugin `wire` that answers from a table, and a node's directory.
struct World {
    home: tempfile::TempDir,
    script: Arc<Mutex<Script>>,
}

#[derive(Default)]
struct Script {
    /// By method, without its protocol. Other methods return nothing.
    answers: BTreeMap<String, String>,
    calls: Vec<(String, Value)>,
}

async fn serve(stream: UnixStream, script: Arc<Mutex<Script>>) {
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        assert!(stream.read_line(&mut head).await.unwrap() > 0);
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
    let mut body = vec![0; length.parse().unwrap()];
    stream.read_exact(&mut body).await.unwrap();
    let method = head.split([' ', '.']).nth(2).unwrap();
    script.lock().calls.push((method.to_owned(), serde_json::from_slice(&body).unwrap()));
    let answer = script.lock().answers.get(method).cloned().unwrap_or_else(|| "{}".to_owned());
    match answer.as_str() {
        HANG => drop(stream.read_u8().await),
        DIE => {}
        _ => {
            let text =
                format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{answer}", answer.len());
            stream.write_all(text.as_bytes()).await.unwrap();
        }
    }
}

impl World {
    fn new() -> World {
        let world = World { home: tempfile::tempdir().unwrap(), script: Arc::default() };
        let listener = UnixListener::bind(world.socket()).unwrap();
        let script = Arc::clone(&world.script);
        shoal_common::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                shoal_common::spawn(serve(stream, Arc::clone(&script)));
            }
        });
        for (method, answer) in [
            ("Activate", r#"{"Implements": ["NetworkDriver", "IpamDriver"]}"#),
            ("GetCapabilities", r#"{"Scope": "local"}"#),
            (
                "RequestPool",
                r#"{"PoolID": "p", "Pool": "10.1.0.0/24",
                    "Data": {"com.docker.network.gateway": "10.1.0.1/24"}}"#,
            ),
            ("RequestAddress", r#"{"address": "10.1.0.7/24", "Data": null}"#),
            ("Join", r#"{"InterfaceName": {"SrcName": "v0"}, "Gateway": "10.1.0.1"}"#),
        ] {
            world.answer(method, answer);
        }
        world
    }

    fn socket(&self) -> PathBuf {
        self.home.path().join("wire.sock")
    }

    fn answer(&self, method: &str, answer: &str) {
        self.script.lock().answers.insert(method.to_owned(), answer.to_owned());
    }

    /// The calls since the last time.
    fn calls(&self) -> Vec<(String, Value)> {
        std::mem::take(&mut self.script.lock().calls)
    }

    /// Their methods, without those of the handshake.
    fn methods(&self) -> String {
        let all = self.calls().into_iter().map(|(method, _)| method);
        Vec::from_iter(all.filter(|m| m != "Activate" && !m.starts_with("Get"))).join(" ")
    }

    /// What a daemon has when it starts while these containers are attached.
    fn daemon(&self, attached: &[&str]) -> NetworkPlugins {
        let directories = PluginDirectories::only(vec![self.home.path().to_owned()]);
        let is_attached = |container: &str, _: &str| attached.contains(&container);
        let plugins = NetworkPlugins::open(self.home.path(), directories, is_attached);
        NetworkPlugins { call_limit: PATIENCE, ..plugins }
    }

    /// A daemon that has created [`network`].
    async fn with_network(&self) -> NetworkPlugins {
        let plugins = self.daemon(&[]);
        let (_, turn) = plugins.create_network(network()).await.unwrap();
        plugins.keep_network(&turn).unwrap();
        self.calls();
        plugins
    }

    fn files(&self) -> usize {
        std::fs::read_dir(self.home.path().join(DIRECTORY)).map_or(0, Iterator::count)
    }
}

fn network() -> NetworkDefinition {
    let request = json!({ "Name": "lan", "Driver": "wire", "IPAM": { "Driver": "wire" } });
    let (request, space) = (serde_json::from_value(request).unwrap(), AddressSpace::default());
    candidates(request, "ab".repeat(32), DateTime::UNIX_EPOCH, &space).unwrap().0.remove(0)
}

/// Makes the calls for a container's endpoint. Returns its id.
async fn connect(
    plugins: &NetworkPlugins,
    container: &str,
    network: NetworkDefinition,
) -> Result<String, NetworkError> {
    let mut request = NetworkRequest {
        network,
        v4: None,
        v6: None,
        link_local: Vec::new(),
        without_v6: false,
        aliases: Vec::new(),
        links: Vec::new(),
        mac: None,
        ifname: None,
        plugin: EndpointOptions::default(),
    };
    let turn = plugins.open_endpoint(container, &request.network.id).await?;
    let addresses = plugins.assign(&turn, &mut request, MAC).await?;
    plugins.join(&turn, &mut request, (addresses, MAC), Path::new("/netns")).await?;
    plugins.keep_endpoint(&turn, &request.network).await;
    Ok(turn.id.clone())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_network_that_fails_names_its_plugin_and_leaves_nothing() {
    const ALL: &str = "RequestPool CreateNetwork ReleaseAddress ReleasePool DeleteNetwork";
    const POOL: &str = "RequestPool ReleasePool";
    for (method, answer, reason, calls) in [
        ("Activate", r#"{"Implements": ["VolumeDriver"]}"#, "does not implement", ""),
        ("GetCapabilities", r#"{"Scope": "global"}"#, "is not supported", ""),
        ("GetCapabilities", "{}", "neither local nor global", ""),
        ("RequestPool", r#"{"Error": "none left"}"#, "none left", "RequestPool"),
        ("RequestPool", r#"{"Pool": "10.1.0.0/24"}"#, "PoolID must have", "RequestPool"),
        ("RequestPool", r#"{"PoolID": "p", "Pool": "fd00::/64"}"#, "valid IPv4 address", POOL),
        ("RequestPool", r#"{"PoolID": "p", "Pool": "0.0.0.0/0"}"#, "not the subnet", POOL),
        ("CreateNetwork", "<html>", "invalid response to NetworkDriver.CreateNetwork", ALL),
        ("CreateNetwork", HANG, "no response to NetworkDriver.CreateNetwork within 2 s", ALL),
        ("CreateNetwork", DIE, "connection closed", ALL),
    ] {
        let world = World::new();
        world.answer(method, answer);
        let mut plugins = world.daemon(&[]);
        if answer == HANG {
            plugins.call_limit = Duration::from_secs(2);
        }
        let error = plugins.create_network(network()).await.err().unwrap().to_string();
        assert!(error.contains("plugin \"wire\"") && error.contains(reason), "{error}");
        assert_eq!((world.methods().as_str(), world.files()), (calls, 0), "{answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_endpoint_that_fails_names_its_plugin_and_leaves_nothing() {
    const ADDRESS: &str = "ReleaseAddress";
    const ENDPOINT: &str = "DeleteEndpoint ReleaseAddress";
    const ALL: &str = "Leave DeleteEndpoint ReleaseAddress";
    let join = |rest: &str| format!(r#"{{"InterfaceName": {{"SrcName": "v0"}}, {rest}}}"#);
    let route = |fields: &str| join(&format!(r#""StaticRoutes": [{{{fields}}}]"#));
    for (method, answer, reason, undone) in [
        ("RequestAddress", "{}", "is not a valid IPv4 address", ""),
        ("RequestAddress", r#"{"Address": "10.2.0.7/24"}"#, "not in the pool", ADDRESS),
        ("CreateEndpoint", r#"{"Err": "full"}"#, "CreateEndpoint: full", ADDRESS),
        ("CreateEndpoint", r#"{"Interface": 7}"#, "invalid type", ENDPOINT),
        ("CreateEndpoint", r#"{"Interface": {"Address": "10.1.0.8/24"}}"#, "not the one", ENDPOINT),
        ("CreateEndpoint", r#"{"Interface": {"MacAddress": "01:00"}}"#, "MacAddress", ENDPOINT),
        ("Join", "{}", "SrcName \"\"", ALL),
        ("Join", r#"{"InterfaceName": {"SrcName": "shoal0"}}"#, "SrcName", ALL),
        ("Join", r#"{"InterfaceName": {"SrcName": "v", "DstPrefix": "a/"}}"#, "DstPrefix", ALL),
        ("Join", &join(r#""Gateway": "fd00::1""#), "Gateway", ALL),
        ("Join", &route(r#""Destination": "10.9.0.0/16""#), "NextHop", ALL),
        ("Join", &route(r#""Destination": "10.9.0.0/16", "RouteType": 2"#), "RouteType", ALL),
        ("Join", DIE, "connection closed", ALL),
    ] {
        let world = World::new();
        let plugins = world.with_network().await;
        world.answer(method, answer);
        let error = connect(&plugins, "c", network()).await.unwrap_err().to_string();
        assert!(error.contains("plugin \"wire\"") && error.contains(reason), "{error}");
        world.calls();
        plugins.sweep().await;
        assert_eq!((world.methods().as_str(), world.files()), (undone, 1), "{answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_daemon_gives_back_what_no_container_has_when_the_plugin_is_back() {
    let world = World::new();
    let plugins = world.with_network().await;
    connect(&plugins, "stays", network()).await.unwrap();
    world.answer("RequestAddress", r#"{"Address": "10.1.0.8/24"}"#);
    connect(&plugins, "gone", network()).await.unwrap();
    world.calls();

    let (plugins, away) = (world.daemon(&["stays"]), world.home.path().join("away"));
    assert_eq!(plugins.own_networks()[0].subnet.to_string(), "10.1.0.0/24");
    std::fs::rename(world.socket(), &away).unwrap();
    plugins.sweep().await;
    assert_eq!(world.files(), 3);
    std::fs::rename(away, world.socket()).unwrap();
    plugins.sweep().await;
    assert_eq!(world.methods(), "Leave DeleteEndpoint ReleaseAddress");

    // A network is removed after its endpoints, also by a daemon that did not begin with it.
    plugins.give_up_network(&network().id).unwrap();
    let plugins = world.daemon(&[]);
    assert_eq!(plugins.own_networks(), []);
    plugins.sweep().await;
    let all = "Leave DeleteEndpoint ReleaseAddress ReleaseAddress ReleasePool DeleteNetwork";
    assert_eq!((world.methods().as_str(), world.files()), (all, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_that_was_given_away_again_is_released_by_its_last_holder() {
    let world = World::new();
    let plugins = world.with_network().await;
    let old = connect(&plugins, "old", network()).await.unwrap();
    let new = connect(&plugins, "new", network()).await.unwrap();
    world.calls();
    plugins.close_endpoint(&old).await;
    assert_eq!(world.methods(), "Leave DeleteEndpoint");
    plugins.close_endpoint(&new).await;
    assert_eq!(world.methods(), "Leave DeleteEndpoint ReleaseAddress");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plugin_without_a_store_is_asked_again_by_the_next_daemon() {
    let world = World::new();
    world.answer("GetCapabilities", r#"{"Scope": "local", "RequiresRequestReplay": true}"#);
    let endpoint = connect(&world.with_network().await, "c", network()).await.unwrap();
    world.answer("RequestPool", r#"{"PoolID": "q", "Pool": "10.1.0.0/24"}"#);
    world.calls();
    let plugins = world.daemon(&["c"]);
    plugins.sweep().await;
    plugins.sweep().await;
    plugins.close_endpoint(&endpoint).await;
    let calls = world.calls().into_iter().filter(|(method, _)| method.starts_with("Re"));
    let shown = calls.map(|(method, it)| {
        let fields = ["Pool", "PoolID", "Address"].into_iter().filter_map(|key| it[key].as_str());
        format!("{method} {}", Vec::from_iter(fields).join(" "))
    });
    let mut shown = Vec::from_iter(shown);
    shown[1..].sort();
    let expected = [
        "RequestPool 10.1.0.0/24",
        "ReleaseAddress q 10.1.0.7",
        "RequestAddress q 10.1.0.1",
        "RequestAddress q 10.1.0.7",
    ];
    assert_eq!(shown, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_network_of_the_cluster_exists_from_its_first_endpoint_to_its_last() {
    let world = World::new();
    let (plugins, lan) = (world.daemon(&[]), NetworkDefinition { id: "a".repeat(25), ..network() });
    let first = connect(&plugins, "first", lan.clone()).await.unwrap();
    let last = connect(&plugins, "last", lan).await.unwrap();
    plugins.close_endpoint(&first).await;
    let methods = world.methods();
    assert_eq!(methods.matches("Network").count(), 1, "{methods}");
    assert_eq!(plugins.own_networks(), []);
    plugins.close_endpoint(&last).await;
    assert!(world.methods().ends_with("ReleasePool DeleteNetwork") && world.files() == 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_driver_that_needs_no_gateway_gets_none() {
    let world = World::new();
    world.answer("GetCapabilities", r#"{"Scope": "local", "GwAllocChecker": true}"#);
    world.answer("GwAllocCheck", r#"{"SkipIPv4": true}"#);
    world.answer("RequestPool", r#"{"PoolID": "p", "Pool": "10.1.0.0/24"}"#);
    world.daemon(&[]).create_network(network()).await.unwrap();
    let calls = world.calls();
    assert!(calls.iter().all(|(method, _)| method != "RequestAddress"), "{calls:?}");
    let expected = json!([{ "AddressSpace": "", "Pool": "10.1.0.0/24" }]);
    assert_eq!(calls.last().unwrap().1["IPv4Data"], expected);
}

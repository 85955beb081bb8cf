//! Restart policies, `AutoRemove` and restarts of the daemon, with real containers. This program is
//! also their shim, hence a main of its own. Needs root, namespaces, cgroups and overlayfs.
#![expect(clippy::unwrap_used, reason = "a test, though with a main of its own")]

use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::time::Duration;

use libtest_mimic::{Arguments, Trial};
use serde_json::{Value, json};
use shoal_containers::{ContainerState, Runtime, RuntimeConfig, remove_cgroup_parent};
use shoal_images::{ImageStore, testimage::busybox_archive};
use shoal_network::AddressSettings;
use shoal_network::testing::MemoryNetworks;
use shoal_standalone::{Standalone, StandaloneConfig, StandaloneError};
use shoal_test_support::{PATIENCE, patiently, until};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

const BUSYBOX: &str = "/bin/busybox";
/// A container that runs until it is stopped, and ends at once then.
const SERVE: &str = "trap 'exit 0' TERM; while :; do sleep 0.05; done";

fn main() -> ExitCode {
    let mut args = std::env::args_os().skip(1);
    match args.next().as_deref().and_then(|a| a.to_str()) {
        Some("shim") => return shoal_containers::shim_main(args),
        Some("shim-exec") => return shoal_containers::exec_main(args),
        _ => {}
    }
    let trial = Trial::test("containers_live_by_their_policies", || {
        containers_live_by_their_policies();
        Ok(())
    });
    libtest_mimic::run(&Arguments::from_args(), vec![trial]).exit_code()
}

fn containers_live_by_their_policies() {
    let home = Home::new();
    home.daemon(async |node| {
        failures_are_limited(&node).await;
        a_stop_ends_restarts(&node).await;
        a_stop_between_two_runs_is_an_event(&node).await;
        a_container_removes_itself(&node).await;
        a_failed_start_leaves_nothing(&node).await;
        a_failed_start_is_remembered(&node).await;
        the_tag_of_a_log_is_expanded(&node).await;
        a_running_container_changes_its_networks(&node).await;
        a_network_is_removed_as_soon_as_its_last_container_has_ended(&node).await;
        the_last_settings_of_a_network_hold_for_the_next_start(&node).await;
        an_interface_on_one_of_the_host_has_its_own_mac_address(&node).await;
        a_mounted_file_of_the_host_stays_as_it_is(&node).await;
        a_linked_container_is_found_after_its_restart(&node).await;
        a_running_container_is_connected_with_a_link(&node).await;
        a_slow_stop_delays_no_changes_of_networks(&node).await;
        a_link_to_a_removed_container_leads_to_no_other(&node).await;
        a_link_of_a_new_container_is_removed(&node).await;
        a_link_has_the_addresses_of_both_families(&node).await;
    });
    containers_survive_the_engine(&home);
}

/// [`Standalone`] with what it works with.
struct Node {
    standalone: Standalone,
    runtime: Runtime,
    networks: Arc<MemoryNetworks>,
}

/// Directories of a node. Its containers are removed at the end, even if the test fails.
struct Home {
    dir: TempDir,
    cgroup: String,
    images: Arc<ImageStore>,
}

impl Home {
    fn new() -> Home {
        assert!(
            Path::new(BUSYBOX).exists(),
            "{BUSYBOX} is missing: apt-get install busybox-static"
        );
        let dir = tempfile::tempdir().unwrap();
        let images = ImageStore::open(&dir.path().join("images")).unwrap();
        let archive = busybox_archive(Path::new(BUSYBOX), "bb:1", &["sh"], &[]).unwrap();
        images.load(archive.as_slice()).unwrap();
        let cgroup = format!("shoal-standalone-test-{}", std::process::id());
        Home { dir, cgroup, images: Arc::new(images) }
    }

    async fn node(&self) -> Node {
        let path = self.dir.path();
        let config =
            RuntimeConfig::new(path.join("containers"), path.join("run"), self.cgroup.clone());
        let runtime = Runtime::open(config, Arc::clone(&self.images)).await.unwrap();
        let networks = Arc::new(MemoryNetworks::default());
        let standalone = Standalone::open(StandaloneConfig {
            runtime: runtime.clone(),
            images: Arc::clone(&self.images),
            networks: Arc::clone(&networks) as _,
            state_dir: path.to_owned(),
            hostname: "alpha".to_owned(),
            addresses: AddressSettings::default(),
        });
        Node { standalone: standalone.await.unwrap(), runtime, networks }
    }

    /// Runs `work` as a daemon, and then aborts all its tasks.
    fn daemon<T>(&self, work: impl AsyncFnOnce(Node) -> T) -> T {
        let tokio = tokio::runtime::Runtime::new().unwrap();
        tokio.block_on(async { work(self.node().await).await })
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        self.daemon(async |node| {
            for container in node.runtime.list() {
                let _ = node.standalone.remove(&container.id, true, true).await;
            }
        });
        let _ = remove_cgroup_parent(&self.cgroup);
    }
}

impl Node {
    /// Creates and starts a container that runs a shell script.
    async fn run(&self, name: &str, script: &str, host: Value) -> String {
        let body = json!({
            "Image": "bb:1", "Cmd": ["sh", "-c", script], "StopTimeout": 1, "HostConfig": host,
        });
        let body = serde_json::from_value(body).unwrap();
        let id = self.standalone.create(Some(name), body).await.unwrap().id;
        self.standalone.start(&id).await.unwrap();
        id
    }

    fn is_running(&self, name: &str) -> bool {
        self.runtime.inspect(name).is_ok_and(|info| info.state == ContainerState::Running)
    }

    /// Restarts by the policy, without one that is still delayed.
    fn begun_restarts(&self, id: &str) -> u64 {
        let request = self.runtime.inspect(id).unwrap().spec.request.unwrap();
        request["RestartCount"].as_u64().unwrap()
    }
}

fn policy(name: &str, retries: u32) -> Value {
    json!({ "RestartPolicy": { "Name": name, "MaximumRetryCount": retries } })
}

async fn failures_are_limited(node: &Node) {
    let id = node.run("fails", "exit 3", policy("on-failure", 2)).await;
    until("two restarts", || {
        let info = node.runtime.inspect(&id).unwrap();
        let ended = matches!(info.state, ContainerState::Exited(_)) && !info.restarting;
        ended && node.standalone.restart_count(&id) == 2
    })
    .await;
    until("its networks are released", || node.networks.attached().is_empty()).await;
    node.standalone.remove(&id, false, true).await.unwrap();
}

async fn a_stop_ends_restarts(node: &Node) {
    let id = node.run("serves", SERVE, policy("always", 0)).await;
    assert_eq!(node.networks.attached(), [id.as_str()]);
    assert!(matches!(node.standalone.start(&id).await, Err(StandaloneError::NotModified)));
    node.standalone.restart(&id, None, None).await.unwrap();
    assert!(node.is_running(&id));
    node.standalone.stop(&id, None, None).await.unwrap();
    assert!(!node.is_running(&id) && node.networks.attached().is_empty());
    sleep(Duration::from_millis(300)).await;
    assert!(!node.is_running(&id), "no policy restarts it");
    assert!(matches!(
        node.standalone.stop(&id, None, None).await,
        Err(StandaloneError::NotModified)
    ));
    node.standalone.start(&id).await.unwrap();
    // The kernel's or another process's signal is no stop.
    let pid = node.runtime.inspect(&id).unwrap().pid;
    node.runtime.signal(&id, libc::SIGKILL).await.unwrap();
    until("another process", || {
        let info = node.runtime.inspect(&id).unwrap();
        info.pid.is_some() && info.pid != pid
    })
    .await;
    node.runtime.signal(&id, libc::SIGKILL).await.unwrap();
    until("a restart that has begun", || node.begun_restarts(&id) == 2).await;
    node.standalone.kill(&id, libc::SIGKILL).await.unwrap();
    sleep(Duration::from_millis(300)).await;
    assert!(!node.is_running(&id), "the restart does not outlive the kill");
    node.standalone.remove(&id, true, true).await.unwrap();
    assert!(node.networks.attached().is_empty());
}

async fn a_stop_between_two_runs_is_an_event(node: &Node) {
    let id = node.run("loops", "exit 3", policy("always", 0)).await;
    until("a delay of at least 400 ms, which counts as a restart", || {
        let begun = node.begun_restarts(&id);
        let restarting = node.runtime.inspect(&id).unwrap().restarting;
        restarting && begun >= 2 && node.standalone.restart_count(&id) == begun + 1
    })
    .await;
    let mut events = node.runtime.events();
    node.standalone.stop(&id, None, None).await.unwrap();
    let stopped = async { while events.recv().await.unwrap().action != "stop" {} };
    timeout(PATIENCE, stopped).await.unwrap();
    node.standalone.remove(&id, false, true).await.unwrap();
}

async fn a_container_removes_itself(node: &Node) {
    let host = json!({ "AutoRemove": true });
    let id = node.run("once", "true", host).await;
    until("it is removed", || node.runtime.inspect(&id).is_err()).await;
    assert!(node.networks.attached().is_empty());
    // Scripts stop one and start the next of the same name.
    for _ in 0..3 {
        let id = node.run("next", SERVE, json!({ "AutoRemove": true })).await;
        node.standalone.stop(&id, None, None).await.unwrap();
        assert!(node.runtime.inspect(&id).is_err(), "a stop returns after the removal");
    }
}

async fn a_failed_start_leaves_nothing(node: &Node) {
    node.networks.use_port(8080);
    let host = json!({
        "AutoRemove": true, "PortBindings": { "80/tcp": [{ "HostPort": "8080" }] },
    });
    let body = json!({ "Image": "bb:1", "Cmd": ["true"], "HostConfig": host });
    let created =
        node.standalone.create(None, serde_json::from_value(body).unwrap()).await.unwrap();
    let error = node.standalone.start(&created.id).await.unwrap_err().to_string();
    assert!(
        error.contains("driver failed programming external connectivity on endpoint"),
        "{error}"
    );
    assert!(error.ends_with("Bind for 0.0.0.0:8080 failed: port is already allocated"), "{error}");
    assert!(node.runtime.inspect(&created.id).is_err() && node.networks.attached().is_empty());
}

async fn a_failed_start_is_remembered(node: &Node) {
    let body = json!({ "Image": "bb:1", "Cmd": ["missing"] });
    let created = node.standalone.create(Some("lost"), serde_json::from_value(body).unwrap()).await;
    let id = created.unwrap().id;
    node.standalone.start(&id).await.unwrap_err();
    let info = node.runtime.inspect(&id).unwrap();
    assert!(info.has_never_run() && info.finished_at.is_none(), "{info:?}");
    let ContainerState::Exited(status) = info.state else { panic!("it keeps no exit code") };
    let error = status.error.unwrap();
    assert_eq!(status.code, 127, "{error}");
    assert!(error.starts_with("failed to create task for container: "), "{error}");
    assert!(error.ends_with("exec: \"missing\": executable file not found in $PATH"), "{error}");
    node.standalone.remove(&id, false, true).await.unwrap();
}

async fn the_tag_of_a_log_is_expanded(node: &Node) {
    let log = json!({ "Type": "json-file", "Config": { "tag": "{{.Name}} on {{.Hostname}}" } });
    let id = node.run("tagged", SERVE, json!({ "LogConfig": log })).await;
    let tag = node.runtime.inspect(&id).unwrap().spec.log.tag;
    assert_eq!(tag.as_deref(), Some("tagged on alpha"));
    node.standalone.remove(&id, true, true).await.unwrap();
}

async fn a_running_container_changes_its_networks(node: &Node) {
    let id = node.run("moves", SERVE, json!({})).await;
    let info = node.runtime.inspect(&id).unwrap();
    assert_eq!(info.spec.networks.keys().collect::<Vec<_>>(), ["bridge"]);
    let resolvers = || {
        let path = format!("/proc/{}/root/etc/resolv.conf", info.pid.unwrap());
        std::fs::read_to_string(path).unwrap()
    };
    let before = resolvers();
    assert!(!before.contains("127.0.0.11"), "{before}");
    let request = serde_json::from_value(json!({ "Name": "app" })).unwrap();
    node.standalone.create_network(request).await.unwrap();
    node.standalone.connect("app", "moves", None).await.unwrap();
    assert!(resolvers().contains("nameserver 127.0.0.11"), "{}", resolvers());
    let error = node.standalone.remove_network("app").await.unwrap_err().to_string();
    assert!(error.contains("network app has active endpoints (name:\"moves\""), "{error}");
    let again = node.standalone.connect("app", "moves", None).await.unwrap_err().to_string();
    assert_eq!(again, "endpoint with name moves already exists in network app");
    node.standalone.disconnect("app", "moves", false).await.unwrap();
    assert_eq!(resolvers(), before);
    let error = node.standalone.disconnect("app", "moves", false).await.unwrap_err().to_string();
    assert_eq!(error, format!("container {id} is not connected to network app"));
    let body = serde_json::from_value(json!({ "Image": "bb:1", "Cmd": ["true"] })).unwrap();
    let new = node.standalone.create(Some("new"), body).await.unwrap().id;
    let error = node.standalone.disconnect("app", "new", false).await.unwrap_err().to_string();
    assert_eq!(error, format!("container {new} is not connected to the network app"));
    node.standalone.remove(&new, false, true).await.unwrap();
    let host = node.run("on-host", "exec sleep 1000", json!({ "NetworkMode": "host" })).await;
    let error = node.standalone.disconnect("host", &host, false).await.unwrap_err().to_string();
    assert!(error.starts_with("cannot disconnect container from host network"), "{error}");
    node.standalone.stop(&host, None, None).await.unwrap();
    node.standalone.disconnect("host", &host, false).await.unwrap();
    node.standalone.remove(&host, false, true).await.unwrap();
    node.standalone.remove_network("app").await.unwrap();
    node.standalone.remove(&id, true, true).await.unwrap();
}

async fn a_network_is_removed_as_soon_as_its_last_container_has_ended(node: &Node) {
    let request = serde_json::from_value(json!({ "Name": "brief" })).unwrap();
    node.standalone.create_network(request).await.unwrap();
    let id = node.run("brief", "true", json!({ "NetworkMode": "brief" })).await;
    node.runtime.wait(&id).await.unwrap();
    node.standalone.remove_network("brief").await.unwrap();
    node.standalone.remove(&id, false, true).await.unwrap();
}

async fn the_last_settings_of_a_network_hold_for_the_next_start(node: &Node) {
    let request = serde_json::from_value(json!({ "Name": "front" })).unwrap();
    node.standalone.create_network(request).await.unwrap();
    let body = json!({
        "Image": "bb:1", "Cmd": ["true"], "HostConfig": { "NetworkMode": "front" },
        "NetworkingConfig": { "EndpointsConfig": { "front": { "Aliases": ["old"] } } },
    });
    let created =
        node.standalone.create(Some("early"), serde_json::from_value(body).unwrap()).await;
    let id = created.unwrap().id;
    let settings = serde_json::from_value(json!({ "Aliases": ["www"] })).unwrap();
    node.standalone.connect("front", "early", Some(settings)).await.unwrap();
    let request = node.runtime.inspect(&id).unwrap().spec.request.unwrap();
    let networks = &request["NetworkingConfig"]["EndpointsConfig"];
    assert_eq!(networks["front"]["Aliases"], json!(["www"]));
    node.standalone.remove(&id, false, true).await.unwrap();
    node.standalone.remove_network("front").await.unwrap();
}

async fn an_interface_on_one_of_the_host_has_its_own_mac_address(node: &Node) {
    let lan = json!({ "Name": "lan", "Driver": "macvlan", "Options": { "parent": "eth0" } });
    for request in [lan, json!({ "Name": "app" })] {
        node.standalone.create_network(serde_json::from_value(request).unwrap()).await.unwrap();
    }
    let settings = |last: u8| json!({ "MacAddress": format!("02:42:ac:11:00:{last:02x}") });
    let body = json!({
        "Image": "bb:1", "Cmd": ["sh", "-c", SERVE], "HostConfig": { "NetworkMode": "app" },
        "NetworkingConfig": { "EndpointsConfig": { "app": settings(2) } },
    });
    let created = node.standalone.create(Some("macs"), serde_json::from_value(body).unwrap()).await;
    let id = created.unwrap().id;
    node.standalone.start(&id).await.unwrap();
    let of_lan = serde_json::from_value(settings(3)).unwrap();
    node.standalone.connect("lan", "macs", Some(of_lan)).await.unwrap();
    node.standalone.restart(&id, None, None).await.unwrap();
    let endpoint = node.standalone.endpoint(&id).unwrap();
    let of_lan = endpoint.networks.iter().find_map(|network| network.mac);
    let mac = |last: u8| [2, 0x42, 0xac, 0x11, 0, last];
    assert_eq!((endpoint.mac, of_lan), (mac(2), Some(mac(3))));
    node.standalone.remove(&id, true, true).await.unwrap();
    for network in ["lan", "app"] {
        node.standalone.remove_network(network).await.unwrap();
    }
}

async fn a_mounted_file_of_the_host_stays_as_it_is(node: &Node) {
    const OWN: &str = "nameserver 192.0.2.1\n";
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), OWN).unwrap();
    let bind = format!("{}:/etc/resolv.conf", file.path().display());
    let id = node.run("mounts", SERVE, json!({ "Binds": [bind] })).await;
    let request = serde_json::from_value(json!({ "Name": "names" })).unwrap();
    node.standalone.create_network(request).await.unwrap();
    // On this network the container would get another resolver.
    node.standalone.connect("names", "mounts", None).await.unwrap();
    assert_eq!(std::fs::read_to_string(file.path()).unwrap(), OWN);
    node.standalone.remove(&id, true, true).await.unwrap();
    node.standalone.remove_network("names").await.unwrap();
}

async fn a_linked_container_is_found_after_its_restart(node: &Node) {
    let id = node.run("db", SERVE, json!({})).await;
    let app = node.run("app", SERVE, json!({ "Links": ["db:sql"] })).await;
    let file = format!("/proc/{}/root/etc/hosts", node.runtime.inspect(&app).unwrap().pid.unwrap());
    let variables = format!("/proc/{}/environ", node.runtime.inspect(&app).unwrap().pid.unwrap());
    let variables = std::fs::read_to_string(variables).unwrap();
    assert!(variables.split('\0').any(|entry| entry == "SQL_NAME=/app/sql"), "{variables}");
    let found = || {
        let file = std::fs::read_to_string(&file).unwrap();
        let lines = file.lines().filter(|line| line.contains("\tsql "));
        lines.map(str::to_owned).collect::<Vec<_>>()
    };
    let expected = || {
        let address = node.standalone.endpoint(&id).unwrap().networks[0].v4;
        vec![format!("{address}\tsql {} db", &id[..12])]
    };
    let before = expected();
    assert_eq!(found(), before);
    node.standalone.restart(&id, None, None).await.unwrap();
    assert_ne!(expected(), before, "these networks give no address twice");
    until("its new address", || found() == expected()).await;
    node.standalone.rename(&id, "store").await.unwrap();
    node.standalone.restart(&app, None, None).await.unwrap();
    let request = node.runtime.inspect(&app).unwrap().spec.request.unwrap();
    assert_eq!(request["HostConfig"]["Links"], json!(["store:sql"]));
    let file = format!("/proc/{}/root/etc/hosts", node.runtime.inspect(&app).unwrap().pid.unwrap());
    node.standalone.remove_link("app", "sql").await.unwrap();
    let left = std::fs::read_to_string(file).unwrap();
    assert!(!left.contains("\tsql "), "{left}");
    let request = node.runtime.inspect(&app).unwrap().spec.request.unwrap();
    assert!(request["HostConfig"]["Links"].is_null(), "as in a container without links");
    let error = node.standalone.remove_link("app", "sql").await.unwrap_err().to_string();
    assert_eq!(error, "No such link: /app/sql");
    for id in [id, app] {
        node.standalone.remove(&id, true, true).await.unwrap();
    }
}

async fn a_running_container_is_connected_with_a_link(node: &Node) {
    let request = serde_json::from_value(json!({ "Name": "shop" })).unwrap();
    node.standalone.create_network(request).await.unwrap();
    let db = node.run("db", SERVE, json!({ "NetworkMode": "shop" })).await;
    let app = node.run("app", SERVE, json!({})).await;
    let settings = serde_json::from_value(json!({ "Links": ["db:sql"] })).unwrap();
    node.standalone.connect("shop", "app", Some(settings)).await.unwrap();
    let address = node.standalone.endpoint(&db).unwrap().networks[0].v4;
    let file = format!("/proc/{}/root/etc/hosts", node.runtime.inspect(&app).unwrap().pid.unwrap());
    let hosts = std::fs::read_to_string(&file).unwrap();
    assert!(hosts.contains(&format!("{address}\tsql ")), "{hosts}");
    let own = node.standalone.endpoint(&app).unwrap().networks;
    assert_eq!(own.len(), 2);
    for at in own {
        assert!(hosts.contains(&format!("{}\t{}", at.v4, &app[..12])), "{hosts}");
    }
    // The link ends with its network, whichever others the containers share.
    let request = serde_json::from_value(json!({ "Name": "store" })).unwrap();
    node.standalone.create_network(request).await.unwrap();
    for name in ["db", "app"] {
        node.standalone.connect("store", name, None).await.unwrap();
    }
    node.standalone.disconnect("shop", "db", false).await.unwrap();
    let hosts = std::fs::read_to_string(&file).unwrap();
    assert!(!hosts.contains("\tsql "), "{hosts}");
    for id in [db, app] {
        node.standalone.remove(&id, true, true).await.unwrap();
    }
    for network in ["shop", "store"] {
        node.standalone.remove_network(network).await.unwrap();
    }
}

async fn a_slow_stop_delays_no_changes_of_networks(node: &Node) {
    const GRACE: Duration = Duration::from_secs(3_600);
    let request = serde_json::from_value(json!({ "Name": "slow" })).unwrap();
    node.standalone.create_network(request).await.unwrap();
    let db = node.run("db", SERVE, json!({ "NetworkMode": "slow" })).await;
    let stubborn = "trap '' TERM; while :; do sleep 0.05; done";
    let host = json!({ "NetworkMode": "slow", "Links": ["db:sql"] });
    let app = node.run("app", stubborn, host).await;
    // Until the shell ignores the signal.
    sleep(Duration::from_millis(500)).await;
    let pid = node.runtime.inspect(&app).unwrap().pid.unwrap().to_string();
    let changes = async {
        sleep(Duration::from_millis(100)).await;
        node.standalone.remove_network("slow").await.unwrap_err();
        node.standalone.connect("bridge", "db", None).await.unwrap();
        // Only this ends the stop.
        assert!(Command::new("kill").args(["-KILL", &pid]).status().unwrap().success());
    };
    let restart = node.standalone.restart(&app, Some(GRACE), None);
    let both = patiently("changes during the stop", async { tokio::join!(restart, changes) });
    both.await.0.unwrap();
    for id in [db, app] {
        node.standalone.remove(&id, true, true).await.unwrap();
    }
    node.standalone.remove_network("slow").await.unwrap();
}

async fn a_link_to_a_removed_container_leads_to_no_other(node: &Node) {
    let other = node.run("other", SERVE, json!({})).await;
    let name = &other[..6];
    let db = node.run(name, SERVE, json!({})).await;
    let body = json!({
        "Image": "bb:1", "Cmd": ["true"], "HostConfig": { "Links": [format!("{name}:sql")] },
    });
    let app = node.standalone.create(Some("app"), serde_json::from_value(body).unwrap()).await;
    let app = app.unwrap().id;
    node.standalone.remove(&db, true, true).await.unwrap();
    assert_eq!(node.runtime.inspect(name).unwrap().id, other, "as clients write ids");
    let error = node.standalone.start(&app).await.unwrap_err().to_string();
    assert_eq!(error, format!("Cannot link to a non running container: /{name} AS /app/sql"));
    for id in [other, app] {
        node.standalone.remove(&id, true, true).await.unwrap();
    }
}

async fn a_link_of_a_new_container_is_removed(node: &Node) {
    let db = node.run("db", SERVE, json!({})).await;
    let host = json!({ "Links": ["db:sql"], "ExtraHosts": ["node:host-gateway"] });
    let body = json!({ "Image": "bb:1", "Cmd": ["true"], "HostConfig": host });
    let app = node.standalone.create(Some("app"), serde_json::from_value(body).unwrap()).await;
    let app = app.unwrap().id;
    node.standalone.remove_link("app", "sql").await.unwrap();
    for id in [db, app] {
        node.standalone.remove(&id, true, true).await.unwrap();
    }
}

async fn a_link_has_the_addresses_of_both_families(node: &Node) {
    let network = json!({
        "Name": "both", "EnableIPv6": true, "IPAM": { "Config": [{ "Subnet": "fd00:5::/64" }] },
    });
    node.standalone.create_network(serde_json::from_value(network).unwrap()).await.unwrap();
    let db = node.run("db", SERVE, json!({})).await;
    let settings = json!({ "IPAMConfig": { "IPv6Address": "fd00:5::7" } });
    let settings = serde_json::from_value(settings).unwrap();
    node.standalone.connect("both", "db", Some(settings)).await.unwrap();
    let app = node.run("app", SERVE, json!({ "NetworkMode": "both", "Links": ["db:sql"] })).await;
    let hosts = node.runtime.inspect(&app).unwrap().spec.hosts;
    let links = hosts.iter().filter(|(_, names)| names.starts_with("sql "));
    let addresses: Vec<String> = links.map(|(address, _)| address.to_string()).collect();
    assert!(addresses.len() == 2 && addresses[1] == "fd00:5::7", "{hosts:?}");
    for id in [db, app] {
        node.standalone.remove(&id, true, true).await.unwrap();
    }
    node.standalone.remove_network("both").await.unwrap();
}

fn containers_survive_the_engine(home: &Home) {
    let pid = home.daemon(async |node| {
        node.run("up", SERVE, policy("unless-stopped", 0)).await;
        node.run("ended", SERVE, policy("always", 0)).await;
        node.run("failed", SERVE, policy("on-failure", 3)).await;
        node.run("once", SERVE, json!({ "AutoRemove": true })).await;
        let stopped = node.run("stopped", SERVE, policy("unless-stopped", 0)).await;
        node.standalone.stop(&stopped, None, None).await.unwrap();
        // Without a daemon, a container that ends stays as it is.
        let Node { standalone, runtime, .. } = node;
        drop(standalone);
        for name in ["ended", "failed", "once"] {
            runtime.signal(name, libc::SIGKILL).await.unwrap();
            runtime.wait(name).await.unwrap();
        }
        sleep(Duration::from_millis(300)).await;
        let state = |name: &str| runtime.inspect(name).unwrap().state;
        let all = ["ended", "failed", "once"];
        assert!(all.into_iter().all(|name| state(name) != ContainerState::Running));
        runtime.inspect("up").unwrap().pid
    });
    home.daemon(async |node| {
        node.standalone.resume().await;
        assert_eq!(node.runtime.inspect("up").unwrap().pid, pid, "it was never interrupted");
        assert!(node.is_running("ended") && node.is_running("failed"), "their policies start them");
        assert!(!node.is_running("stopped"));
        assert!(node.runtime.inspect("once").is_err(), "it is removed");
        // The new daemon follows what the earlier one has started.
        node.runtime.signal("up", libc::SIGKILL).await.unwrap();
        until("another process", || {
            node.runtime.inspect("up").is_ok_and(|info| info.pid.is_some() && info.pid != pid)
        })
        .await;
    });
}

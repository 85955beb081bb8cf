//! Network and IPAM plugins when something ends, and for services. The calls of the ordinary cases
//! are in the transcript `plugins.txt`, and the plugin is `programs/network_plugin.py`.

use anyhow::ensure;
use serde_json::{Map, Value};
use shoal_tests::{Cluster, Node, WEB_IMAGE, patiently, wait_for, web_image};
use std::{
    fs,
    path::PathBuf,
    process::{Child, Stdio},
};

const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/programs/network_plugin.py");

/// The plugin `wire` on a node. It ends with the cluster.
struct Plugin(PathBuf);

impl Plugin {
    /// Starts it, with what it has held before.
    fn start(cluster: &Cluster, node: usize) -> Plugin {
        let directory = cluster.directory().join(format!("wire{node}"));
        fs::create_dir_all(&directory).unwrap();
        let mut command = cluster.node(node).command("python3");
        command.args([PROGRAM, "wire"]).arg(&directory);
        assert!(
            command
                .env("DOCKER_HOST", cluster.node(node).docker_host())
                .status()
                .unwrap()
                .success()
        );
        Plugin(directory)
    }

    fn set_fault(&self, fault: &str) {
        fs::write(self.0.join("fault"), fault).unwrap();
    }

    fn calls(&self) -> String {
        fs::read_to_string(self.0.join("calls")).unwrap_or_default()
    }

    /// Starts a command of the client, and returns it when the plugin hangs in a method.
    fn hang_in(&self, method: &str, node: &Node, words: &str) -> Child {
        self.set_fault(&format!("{method} hang"));
        let count = || self.calls().matches(&format!(".{method} ")).count();
        let (before, mut client) = (count(), node.docker_command());
        client.args(words.split(' ')).stdout(Stdio::null()).stderr(Stdio::null());
        let client = client.spawn().unwrap();
        wait_for("the call", patiently(), || {
            ensure!(count() > before, "{}", self.calls());
            Ok(())
        })
        .unwrap();
        client
    }

    /// Waits until it holds things of exactly these kinds, in the order of the alphabet.
    fn wait_until_it_holds(&self, kinds: &str) {
        wait_for("what the plugin holds", patiently(), || {
            let held: Map<String, Value> = serde_json::from_slice(&fs::read(self.0.join("held"))?)?;
            let mut found: Vec<&str> =
                held.keys().filter_map(|key| key.split(' ').next()).collect();
            found.sort_unstable();
            ensure!(found.join(" ") == kinds, "it holds {held:?} after\n{}", self.calls());
            Ok(())
        })
        .unwrap();
    }
}

/// What a network with both drivers holds, without and with one container.
const NETWORK: &str = "address network pool";
const ONE_CONTAINER: &str = "address address endpoint network pool";

fn docker(node: &Node, words: &str) -> String {
    node.docker(&Vec::from_iter(words.split(' '))).unwrap().ok().unwrap()
}

fn refusal(node: &Node, words: &str) -> String {
    node.docker(&Vec::from_iter(words.split(' '))).unwrap().message().unwrap()
}

/// The container reaches the gateway, which is the plugin's bridge.
fn wait_for_gateway(node: &Node, container: &str) {
    let ping = ["exec", container, "ping", "-c", "1", "-W", "1", "10.77.0.50"];
    wait_for("the gateway", patiently(), || node.docker(&ping)?.ok()).unwrap();
}

#[test]
fn nothing_is_left_when_a_plugin_or_the_daemon_or_the_host_ends() {
    let mut cluster = Cluster::builder().nodes(1).start().unwrap();
    cluster.load_image(&web_image().unwrap()).unwrap();
    let (node, plugin) = (cluster.node(0), Plugin::start(&cluster, 0));
    // Networks can be changed during a call, but the name is taken.
    let create = "network create -d wire --ipam-driver wire lan";
    let mut client = plugin.hang_in("CreateNetwork", node, create);
    docker(node, "network create other");
    assert!(refusal(node, "network create lan").contains("already exists"));
    plugin.set_fault("");
    assert!(client.wait().unwrap().success());
    docker(node, &format!("run -d --name web --restart always {WEB_IMAGE}"));
    let routes = docker(node, "exec web ip route");

    // Only the kernel can tell that this answer is wrong.
    plugin.set_fault(r#"Join {"InterfaceName": {"SrcName": "absent"}}"#);
    let error = refusal(node, "network connect lan web");
    assert!(error.contains("plugin \"wire\"") && error.contains("no link named absent"), "{error}");
    plugin.wait_until_it_holds(NETWORK);

    plugin.set_fault("ProgramExternalConnectivity die");
    let error = refusal(node, "network connect --gw-priority 1 lan web");
    assert!(error.contains("plugin \"wire\": NetworkDriver.ProgramExternal"), "{error}");
    assert_eq!(docker(node, "exec web ip route"), routes);
    plugin.set_fault("");
    Plugin::start(&cluster, 0).wait_until_it_holds(NETWORK);

    let mut client = plugin.hang_in("Join", node, &format!("run --network lan {WEB_IMAGE}"));
    node.kill_daemon().unwrap();
    assert!(!client.wait().unwrap().success());
    plugin.set_fault("");
    node.start_daemon().unwrap();
    plugin.wait_until_it_holds(NETWORK);

    docker(node, "network connect lan web");
    node.restart_daemon().unwrap();
    wait_for_gateway(node, "web");
    plugin.wait_until_it_holds(ONE_CONTAINER);

    // The plugin starts after the daemon.
    cluster.reboot(&[0]).unwrap();
    let (node, plugin) = (cluster.node(0), Plugin::start(&cluster, 0));
    wait_for_gateway(node, "web");
    plugin.wait_until_it_holds(ONE_CONTAINER);
    docker(node, "network disconnect lan web");
    docker(node, "network rm lan");
    plugin.wait_until_it_holds("");
    assert_eq!(fs::read_dir(node.data_root().join("network-plugins")).unwrap().count(), 0);
}

#[test]
fn a_service_runs_where_its_networks_plugin_is() {
    let cluster = Cluster::builder().nodes(2).swarm().start().unwrap();
    cluster.load_image(&web_image().unwrap()).unwrap();
    let node = cluster.node(0);
    docker(node, "network create --config-only --ipam-driver wire -o ask=yes settings");
    let create = "network create -d wire --scope swarm --attachable --config-from settings lan";
    assert!(refusal(node, create).contains("plugin \"wire\" not found"));
    let plugin = Plugin::start(&cluster, 0);
    docker(node, create);
    assert_eq!(docker(node, "network inspect -f {{.Driver}}/{{.Scope}} lan"), "wire/swarm");
    let on = "--network name=lan,driver-opt=colour=red";
    docker(node, &format!("service create -d --name web --replicas 2 {on} {WEB_IMAGE}"));
    plugin.wait_until_it_holds("address address address endpoint endpoint network pool");
    assert!(plugin.calls().contains(r#""colour": "red""#), "{}", plugin.calls());
    // The other node has no plugin, so it has not been tried.
    assert_eq!(docker(node, "service ps -q web").lines().count(), 2);

    let get =
        ["run", "--rm", "--network", "lan", WEB_IMAGE, "wget", "-q", "-O", "-", "http://web/"];
    let page = wait_for("a page", patiently(), || node.docker(&get)?.ok()).unwrap();
    assert!(page.contains("10.77.0."), "{page}");

    docker(node, "service rm web");
    plugin.wait_until_it_holds("");
}

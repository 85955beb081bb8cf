//! Services on the hosts' own network: `macvlan` networks of the cluster, for which each node has
//! settings of its own.

use crate::fixture::{Scene, cluster};
use anyhow::ensure;
use shoal_tests::{Cluster, Page, nslookup, patiently, wait_for};
use std::{collections::BTreeSet, net::IpAddr};

/// Name of the nodes' configuration networks.
const SETTINGS: &str = "lan-settings";
/// Indexes of the nodes that have one. The third member has none.
const NODES: [usize; 2] = [0, 1];

/// The configuration networks. Dropping the value removes them.
struct Settings<'a>(&'a Cluster);

impl<'a> Settings<'a> {
    fn on(cluster: &'a Cluster) -> Self {
        let settings = Self(cluster);
        for node in NODES {
            let range = format!("198.18.8.{}/28", 16 * (node + 1));
            let create = ["network", "create", "--config-only", "--subnet", "198.18.8.0/24"];
            let options = ["--ip-range", &range, "-o", "parent=eth0", SETTINGS];
            cluster.node(node).docker(&[create, options].concat()).unwrap().ok().unwrap();
        }
        settings
    }
}

impl Drop for Settings<'_> {
    fn drop(&mut self) {
        for node in NODES {
            wait_for("the settings to be free", patiently(), || {
                let path = format!("/networks/{SETTINGS}");
                let answer = self.0.node(node).api("DELETE", &path, "")?;
                ensure!([204, 404].contains(&answer.status), "{}", answer.body);
                Ok(())
            })
            .ok();
        }
    }
}

/// Creates the network of the cluster.
fn network(scene: &mut Scene<'_>, name: &str) {
    // The last driver counts.
    scene.network(name, &["-d", "macvlan", "--scope", "swarm", "--config-from", SETTINGS]);
}

#[test]
fn tasks_of_two_nodes_find_each_other_on_the_hosts_network() {
    let cluster = cluster();
    let _settings = Settings::on(&cluster);
    let mut scene = Scene::on(&cluster);
    network(&mut scene, "lan-app");
    scene.network("lan-overlay", &[]);
    let options = ["--constraint", "node.hostname!=node3", "--replicas-max-per-node", "1"];
    let on = [&["--network", "lan-app"], &options[..]].concat();
    let tasks = scene.service("lan-web", 2, &on, &[]);
    let id = cluster.network_id("lan-app").unwrap();
    let address = |index: usize| IpAddr::from(tasks[index].address_on(&id).unwrap());
    for task in &tasks {
        let [.., last] = task.address_on(&id).unwrap().octets();
        assert_eq!(usize::from(last / 16), task.node + 1, "the range of its node");
    }
    let all = BTreeSet::from([address(0), address(1)]);
    // Also from a task that has an overlay network besides.
    let both = [&["--network", "lan-overlay"], &on[..]].concat();
    let beside = scene.service("lan-both", 1, &both, &[]).remove(0);
    for from in tasks.iter().chain([&beside]) {
        for name in ["lan-web", "tasks.lan-web"] {
            wait_for("the names", patiently(), || {
                let found = cluster.exec(from, &format!("nslookup -type=a {name}"))?;
                let found = nslookup(&found.stdout);
                ensure!(found == all, "{name} is {found:?}, not {all:?}");
                Ok(())
            })
            .unwrap();
        }
    }
    let script = format!("timeout 2 wget -q -O - http://{}/", address(1));
    let page =
        wait_for("a page", patiently(), || Page::parse(&cluster.exec(&tasks[0], &script)?.ok()?));
    assert!(tasks[1].container.starts_with(&page.unwrap().task));
    assert!(cluster.vip("lan-both", "lan-overlay").is_ok());
    assert!(cluster.vip("lan-both", "lan-app").is_err(), "there is no load balancing");

    for node in NODES {
        let format = "{{.Driver}} {{.Scope}} {{.ConfigFrom.Network}}";
        let shown = cluster.node(node).docker(&["network", "inspect", "-f", format, "lan-app"]);
        assert_eq!(shown.unwrap().ok().unwrap(), format!("macvlan swarm {SETTINGS}"), "{node}");
    }

    let refused = cluster.node(0).docker(&["network", "rm", SETTINGS]).unwrap().message().unwrap();
    assert!(refused.contains("configuration network \"lan-settings\" is in use"), "{refused}");
}

#[test]
fn a_node_without_the_settings_rejects_the_task() {
    let cluster = cluster();
    let _settings = Settings::on(&cluster);
    let mut scene = Scene::on(&cluster);
    network(&mut scene, "lan-lost");
    let on = ["--network", "lan-lost", "--constraint", "node.hostname==node3"];
    scene.begin("lan-lost-web", 1, &on, &[]);
    wait_for("the reason", patiently(), || {
        let format = ["--no-trunc", "--format", "{{.CurrentState}} {{.Error}}"];
        let shown = scene.docker(&[&["service", "ps", "lan-lost-web"], &format[..]].concat());
        let reason = "configuration network \"lan-settings\" does not exist";
        ensure!(shown.contains("Rejected") && shown.contains(reason), "{shown}");
        Ok(())
    })
    .unwrap();
}

//! Single containers on networks of the swarm.

use super::{Docker, LABEL};
use crate::fixture::{Scene, cluster};
use shoal_tests::{LbDrop, Page, WEB_IMAGE, patiently, wait_for};

/// Index of the worker that has the single containers. The tasks are on the first node.
const WORKER: usize = 1;
const ON_MANAGER: [&str; 2] = ["--constraint", "node.hostname==node1"];

#[test]
fn a_single_container_and_a_task_of_another_node_find_each_other() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("single-app", &["--attachable"]);
    let on = [&["--network", "single-app"], &ON_MANAGER[..]].concat();
    let task = scene.service("single-service", 1, &on, &[]).remove(0);
    let docker = Docker::on(cluster.node(WORKER));
    let alias = ["--network", "single-app", "--network-alias", "shop"];
    let id = docker.start("single-guest", &alias, &[]);
    let vip = cluster.vip("single-service", "single-app").unwrap().to_string();
    for host in ["single-service", &vip] {
        let page = wait_for(host, patiently(), || docker.page("single-guest", host)).unwrap();
        assert!(task.container.starts_with(&page.task), "{host}: {page:?}");
    }
    for name in ["single-guest", "shop", &id[..12]] {
        let script = format!("timeout 2 wget -q -O - http://{name}/");
        let page =
            wait_for(name, patiently(), || Page::parse(&cluster.exec(&task, &script)?.ok()?));
        assert_eq!(page.unwrap().task, id[..12], "{name}");
    }
}

#[test]
fn a_single_container_reaches_its_own_networks_only() {
    let cluster = cluster();
    cluster.expect_drops(LbDrop::OtherNetwork);
    let mut scene = Scene::on(&cluster);
    for (network, options) in [
        ("single-app", &["--attachable"][..]),
        ("single-far", &["--attachable"]),
        ("single-closed", &[]),
    ] {
        scene.network(network, options);
    }
    let on = [&["--network", "single-app"], &ON_MANAGER[..]].concat();
    let task = scene.service("single-service", 1, &on, &[]).remove(0);
    let docker = Docker::on(cluster.node(WORKER));
    docker.start("single-stranger", &["--network", "single-far"], &[]);
    // It can send requests at all.
    wait_for("a page", patiently(), || docker.page("single-stranger", "single-stranger")).unwrap();
    let vip = cluster.vip("single-service", "single-app").unwrap().to_string();
    let address = task.address_on(&cluster.network_id("single-app").unwrap()).unwrap().to_string();
    for host in ["single-service", &vip, &address] {
        assert!(docker.page("single-stranger", host).is_err(), "{host} answers another network");
    }
    let refused = docker.run(&["--network", "single-closed"], &["true"]);
    assert_eq!(refused.status.code(), Some(125), "{refused:?}");
    assert!(
        refused.stderr.contains("network single-closed not manually attachable"),
        "{refused:?}"
    );
}

#[test]
fn an_address_is_free_when_its_container_is_removed() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("single-app", &["--attachable", "--subnet", "10.77.0.0/24"]);
    let docker = Docker::on(cluster.node(WORKER));
    docker.start("single-first", &["--network", "single-app"], &[]);
    let address = docker.address("single-first", "single-app");
    // The next one is on another node.
    let other = Docker::on(cluster.node(WORKER + 1));
    let create = ["create", "--label", LABEL, "--name", "single-next", "--network", "single-app"];
    other.ok(&[&create[..], &["--ip", &address, WEB_IMAGE]].concat());
    let refused = other.outcome(&["start", "single-next"]).message().unwrap();
    assert!(refused.contains("Address already in use"), "{refused}");
    docker.ok(&["rm", "-f", "single-first"]);
    wait_for("the address", patiently(), || other.outcome(&["start", "single-next"]).ok()).unwrap();
    assert_eq!(other.address("single-next", "single-app"), address);
}

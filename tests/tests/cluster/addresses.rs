//! Nodes that advertise an address which is not their own, nodes whose address changes, and
//! networks beside those of the hosts.

use crate::{
    fixture::Scene,
    managers::{MANAGERS, leader, whole, write},
};
use anyhow::ensure;
use shoal_tests::{Cluster, Node, OverlayDrop, RunningTask, patiently, wait_for, web_image};
use std::net::Ipv4Addr;

/// The address that every host has behind its router.
const PRIVATE: Ipv4Addr = Ipv4Addr::new(192, 168, 1, 2);

/// Starts a service with one task on each node.
fn everywhere(scene: &mut Scene<'_>) -> Vec<RunningTask> {
    scene.cluster.load_image(&web_image().unwrap()).unwrap();
    scene.network("app", &[]);
    let options = ["--network", "app", "--replicas-max-per-node", "1", "-p", "8080:80"];
    scene.service("web", scene.cluster.nodes().len(), &options, &[])
}

fn shell(node: &Node, script: &str) {
    node.run(&["sh", "-ec", script]).unwrap().ok().unwrap();
}

#[test]
fn managers_behind_routers_connect_their_containers_and_replace_a_lost_leader() {
    let cluster = Cluster::builder().nodes(MANAGERS).without_daemons().start().unwrap();
    // The control port and the data path port of each router.
    let ports = [(4000, 51820), (2377, 51820), (4001, 4002)];
    let mut routers = Vec::new();
    for (index, (control, data_path)) in ports.into_iter().enumerate() {
        let forwarded = [("tcp", control, 2377), ("udp", data_path, 51820), ("tcp", 8080, 8080)];
        routers.push(cluster.behind_router(index, PRIVATE, &forwarded).unwrap());
        cluster.node(index).start_daemon().unwrap();
    }
    let public = |index: usize, port: u16| format!("{}:{port}", cluster.node(index).addr());
    let (mut scene, first) = (Scene::on(&cluster), public(0, 4000));
    scene.docker(&["swarm", "init", "--advertise-addr", &first]);
    let token = scene.docker(&["swarm", "join-token", "-q", "manager"]);
    for (index, (control, data_path)) in ports.into_iter().enumerate().skip(1) {
        let (control, data_path) = (public(index, control), public(index, data_path));
        let own = ["--advertise-addr", &control, "--data-path-addr", &data_path];
        let join = [&["swarm", "join", "--token", &token, &first], &own[..]].concat();
        cluster.node(index).docker(&join).unwrap().ok().unwrap();
    }
    whole(&cluster);
    let tasks = everywhere(&mut scene);
    tasks.iter().for_each(|task| scene.wait_for_paths(task, &tasks, "app"));
    let page = format!("http://{}/", public(2, 8080));
    wait_for("the published port", patiently(), || cluster.wire().http_get(&page)).unwrap();

    assert_eq!(leader(&cluster, 0).unwrap(), 0);
    cluster.node(0).kill_daemon().unwrap();
    let mut attempts = 0..;
    wait_for("a write to be accepted", patiently(), || {
        let answer = write(cluster.node(1), &format!("after-{}", attempts.next().unwrap()))?;
        ensure!(answer.0 == 201, "{answer:?}");
        Ok(())
    })
    .unwrap();
    cluster.node(0).start_daemon().unwrap();
    whole(&cluster);
    let tasks = scene.tasks("web", MANAGERS);
    scene.wait_for_paths(&tasks[0], &tasks, "app");
    assert!(cluster.nodes().iter().all(|node| !node.logs().contains("lost the address")));
}

#[test]
fn a_worker_that_was_given_no_address_follows_a_changed_one_and_keeps_its_task() {
    let cluster = Cluster::builder().nodes(2).swarm().start().unwrap();
    cluster.expect_drops(OverlayDrop::SendFailed);
    cluster.expect_error("this host has lost the address");
    let mut scene = Scene::on(&cluster);
    let tasks = everywhere(&mut scene);
    let (worker, new) = (cluster.node(1), "192.0.2.99");
    shell(
        worker,
        &format!(
            "ip address del {}/24 dev eth0; ip address add {new}/24 dev eth0\n\
             ip route replace default via 192.0.2.254",
            worker.addr()
        ),
    );
    wait_for("the new address", patiently(), || {
        let node = cluster.object(&format!("/nodes/{}", worker.name()))?;
        ensure!(node["Status"]["Addr"] == new && node["Status"]["State"] == "ready", "{node}");
        Ok(())
    })
    .unwrap();
    let advertised =
        || worker.docker(&["info", "-f", "{{.Swarm.NodeAddr}}"]).unwrap().ok().unwrap();
    assert_eq!(advertised(), new);
    tasks.iter().for_each(|task| scene.wait_for_paths(task, &tasks, "app"));
    let page = format!("http://{new}:8080/");
    wait_for("the published port", patiently(), || cluster.wire().http_get(&page)).unwrap();
    assert_eq!(scene.tasks("web", 2), tasks);
    worker.restart_daemon().unwrap();
    assert_eq!(advertised(), new);
}

#[test]
fn new_networks_avoid_routes_and_resolvers_and_status_names_a_later_overlap() {
    let cluster = Cluster::builder().without_daemons().start().unwrap();
    let node = cluster.node(0);
    shell(
        node,
        "ip route add 10.0.0.0/23 via 192.0.2.254 table 52\n\
         ip route add 172.17.0.0/16 via 192.0.2.254 table 52\n\
         ip route add 0.0.0.0/1 via 192.0.2.254\n\
         ip route add 128.0.0.0/1 via 192.0.2.254",
    );
    node.set_resolver([10, 0, 3, 2].into()).unwrap();
    node.start_daemon().unwrap();
    cluster.form_swarm(1).unwrap();
    let mut scene = Scene::on(&cluster);
    scene.network("app", &[]);
    shell(node, "ip route add 172.19.7.0/24 via 192.0.2.254 table 1000");
    scene.docker(&["network", "create", "own"]);
    let format = "{{(index .IPAM.Config 0).Subnet}}";
    let subnets = ["ingress", "app", "bridge", "own"]
        .map(|name| scene.docker(&["network", "inspect", "-f", format, name]));
    assert_eq!(subnets, ["10.0.2.0/24", "10.0.4.0/24", "172.18.0.0/16", "172.20.0.0/16"]);
    for (action, is_named) in [("add", true), ("del", false)] {
        shell(node, &format!("ip route {action} 10.0.4.128/25 via 192.0.2.254"));
        wait_for("the status to follow the route", patiently(), || {
            let status = node.shoal(&["status"])?.stdout;
            ensure!(status.contains("10.0.4.128/25") == is_named, "{status}");
            Ok(())
        })
        .unwrap();
    }
    shell(
        node,
        "ip route add 10.0.2.128/25 via 192.0.2.254; ip route add 10.0.4.0/25 via 192.0.2.254",
    );
    crate::status::advised(node, "address-conflict", "network app").follow(
        "shoal network rm * && shoal network create -d overlay --subnet SUBNET *",
        &[("SUBNET", "10.9.0.0/24")],
    );
    crate::status::advised(node, "address-conflict", "network ingress").follow(
        "shoal network rm * && shoal network create -d overlay --ingress --subnet SUBNET *",
        &[("SUBNET", "10.9.1.0/24")],
    );
}

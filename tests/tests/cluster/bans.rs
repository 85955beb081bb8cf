//! Bans, and the lists of clients of services and containers. Each test has its own cluster.

use crate::{firewalls::connects, fixture::Scene};
use anyhow::ensure;
use shoal_common::effort::short_or_long;
use shoal_tests::{
    Cluster, Host, LbDrop, Node, Segment, WEB_IMAGE, address, metric_sum, patiently, wait_for,
    web_image,
};
use std::{
    fs,
    io::{Read as _, Write as _},
    net::{IpAddr, Ipv4Addr, TcpStream},
    thread,
    time::Duration,
};

const DROPS: &str = "shoal_lb_drops_total";

fn shoal(node: &Node, line: &str) -> String {
    node.shoal(&line.split(' ').collect::<Vec<_>>()).unwrap().ok().unwrap()
}

fn refusal(node: &Node, line: &str) -> String {
    node.shoal(&line.split(' ').collect::<Vec<_>>()).unwrap().message().unwrap()
}

/// Waits until a host reaches all these ports, or none of them.
pub(crate) fn expect(from: &Host, reached: bool, ports: &[(IpAddr, u16)]) {
    let each = |&(to, port): &(IpAddr, u16)| {
        wait_for(&format!("{to} port {port}: {reached}"), patiently(), || {
            ensure!(connects(from, to, port) == reached, "not from {}", from.name());
            Ok(())
        })
        .unwrap();
    };
    thread::scope(|scope| ports.iter().for_each(|port| drop(scope.spawn(move || each(port)))));
}

fn start(nodes: usize) -> Cluster {
    let cluster = Cluster::builder().nodes(nodes).clients(2).start().unwrap();
    cluster.load_image(&web_image().unwrap()).unwrap();
    cluster
}

/// Publishes port 8080 in the mesh, and on the second node 8081 in mode `host` and 8082 for a single
/// container. Returns them at the nodes' addresses.
fn publish(scene: &mut Scene<'_>, options: &[&str]) -> Vec<(IpAddr, u16)> {
    let (first, second) = (scene.cluster.node(0), scene.cluster.node(1));
    let there = ["--constraint", "node.hostname==node2"];
    for (name, port) in [("mesh", "8080:80"), ("edge", "mode=host,published=8081,target=80")] {
        scene.begin(name, 1, &[&there, options, &["-p", port]].concat(), &[]);
    }
    let run = [&["run", "-d", "-p", "8082:80"], options, &[WEB_IMAGE]].concat();
    second.docker(&run).unwrap().ok().unwrap();
    let own = [second.addr(), second.addr6()].map(|at| [(at, 8080), (at, 8081), (at, 8082)]);
    [own.as_flattened(), &[(first.addr(), 8080), (first.addr6(), 8080)]].concat()
}

#[test]
fn a_workers_ban_closes_all_ports_of_all_nodes_and_cuts_no_node_off() {
    let cluster = start(2);
    cluster.expect_drops(LbDrop::Banned);
    cluster.form_swarm(2).unwrap();
    let (manager, worker, client) = (cluster.node(0), cluster.node(1), cluster.client(0));
    let mut scene = Scene::on(&cluster);
    let ports = publish(&mut scene, &[]);
    expect(client, true, &ports);
    let mut open =
        client.in_network(|| TcpStream::connect((worker.addr(), 8080))).unwrap().unwrap();
    open.set_read_timeout(Some(Duration::from_secs(1))).unwrap();

    let (v4, v6) = address(Segment::Clients, 0);
    assert!(shoal(worker, &format!("ban {v4} {v6} --for 1h")).ends_with("on all nodes."));
    open.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
    assert!(open.read(&mut [0]).is_err(), "an open connection goes on");
    expect(client, false, &ports);
    expect(cluster.client(1), true, &ports);
    let trace = shoal(manager, &format!("lb trace {v4} mesh"));
    assert!(trace.contains(&format!("dropped: banned: {v4} is banned for another 3")), "{trace}");
    assert!(metric_sum(&manager.metrics().unwrap(), DROPS, &[("reason", "banned")]).unwrap() > 0.0);

    shoal(manager, "ban 192.0.2.0/24");
    assert!(refusal(worker, "unban 192.0.2.0/24").contains("on a manager"));
    shoal(worker, &format!("unban {v4} {v6}"));
    expect(client, true, &ports);
    // Through the tunnel to the worker's task.
    expect(manager, true, &[(Ipv4Addr::LOCALHOST.into(), 8080)]);
    assert_eq!(
        shoal(worker, "ban ls --format {{.Client}},{{.EndsIn}},{{.Node}}"),
        "192.0.2.0/24,never,node1"
    );
}

#[test]
fn thousands_of_bans_survive_the_leader_and_a_reboot_without_managers() {
    let mut cluster = start(3);
    cluster.expect_drops(LbDrop::Banned);
    cluster.form_swarm(3).unwrap();
    shoal(cluster.node(0), "node promote node2 node3");
    let create = format!("service create -d --name web --mode global -p 8080:80 {WEB_IMAGE}");
    shoal(cluster.node(0), &create);
    wait_for("three managers", patiently(), || {
        let nodes = shoal(cluster.node(0), "node ls");
        ensure!(nodes.matches("Reachable").count() == 2, "{nodes}");
        Ok(())
    })
    .unwrap();
    let [first, second] = [0, 1].map(|index| address(Segment::Clients, index).0);
    // Both are more than one request takes.
    let count: u32 = short_or_long(12_000, 100_000);
    let many = (1..count).map(|n| format!("{}\n", Ipv4Addr::from_bits(0x6440_0000 + n)));
    let file = cluster.directory().join("clients");
    fs::write(&file, many.collect::<String>() + &first.to_string()).unwrap();
    shoal(cluster.node(1), &format!("ban --for 1d --file {}", file.display()));

    cluster.node(0).kill_daemon().unwrap();
    let ports = [(cluster.node(2).addr(), 8080)];
    expect(cluster.client(1), true, &ports);
    let ban = ["ban", &second.to_string()].map(str::to_owned);
    wait_for("a new leader", patiently(), || cluster.node(2).shoal(&[&ban[0], &ban[1]])?.ok())
        .unwrap();
    assert!(!connects(cluster.client(1), ports[0].0, 8080));
    assert!(!connects(cluster.client(0), ports[0].0, 8080));

    cluster.node(1).kill_daemon().unwrap();
    cluster.reboot(&[2]).unwrap();
    assert_eq!(shoal(cluster.node(2), "ban ls -q").lines().count(), count as usize + 1);
    wait_for("the ban in the new maps", patiently(), || {
        let trace = cluster.node(2).shoal(&["lb", "trace", &first.to_string(), "web"])?.ok()?;
        ensure!(trace.contains("dropped: banned"), "{trace}");
        Ok(())
    })
    .unwrap();
}

#[test]
fn a_node_without_a_cluster_keeps_its_bans_and_they_end_without_a_daemon() {
    let cluster = start(1);
    cluster.expect_drops(LbDrop::Banned);
    let (node, ports) = (cluster.node(0), [(cluster.node(0).addr(), 8082)]);
    let [first, second] = [0, 1].map(|index| address(Segment::Clients, index).0);
    assert!(shoal(node, &format!("ban {first}")).ends_with("for ever on this node."));
    shoal(node, &format!("run -d -p 8082:80 {WEB_IMAGE}"));
    node.restart_daemon().unwrap();
    expect(cluster.client(1), true, &ports);
    assert!(!connects(cluster.client(0), node.addr(), 8082));

    shoal(node, &format!("ban {second} --for 4s"));
    node.kill_daemon().unwrap();
    assert!(!connects(cluster.client(1), node.addr(), 8082));
    expect(cluster.client(1), true, &ports);
}

#[test]
fn labels_admit_and_refuse_clients_and_change_without_new_tasks() {
    let cluster = start(2);
    cluster.expect_drops(LbDrop::ClientRefused);
    cluster.form_swarm(2).unwrap();
    let (manager, worker) = (cluster.node(0), cluster.node(1));
    let mut scene = Scene::on(&cluster);
    let (v4, v6) = address(Segment::Clients, 0);
    let ports =
        publish(&mut scene, &["--label", &format!("shoal.policy.allow-clients={v4}, {v6}")]);
    expect(cluster.client(0), true, &ports);
    expect(cluster.client(1), false, &ports);
    expect(worker, true, &[8080, 8081, 8082].map(|port| (Ipv4Addr::LOCALHOST.into(), port)));
    let trace = shoal(manager, &format!("lb trace {} mesh", address(Segment::Clients, 1).0));
    assert!(
        trace.contains("client_refused: label shoal.policy.allow-clients of service mesh"),
        "{trace}"
    );

    let tasks = || shoal(manager, "service ps -q mesh edge");
    let before = tasks();
    let update = "service update -d --label-rm shoal.policy.allow-clients --label-add";
    for service in ["mesh", "edge"] {
        shoal(manager, &format!("{update} shoal.policy.deny-clients={v4},{v6} {service}"));
    }
    let of_services: Vec<_> = ports.into_iter().filter(|(_, port)| *port != 8082).collect();
    expect(cluster.client(1), true, &of_services);
    expect(cluster.client(0), false, &of_services);
    assert_eq!(tasks(), before);

    let wrong = "shoal.policy.deny-clients=10.0.0.0/33";
    for (line, cause) in [
        (format!("{update} {wrong} mesh"), "10.0.0.0/33"),
        (format!("create --label {wrong} {WEB_IMAGE}"), "10.0.0.0/33"),
        (
            "service update -d --container-label-add shoal.policy.allow-clients=::1 mesh".into(),
            "deploy.labels",
        ),
    ] {
        assert!(refusal(manager, &line).contains(cause), "{line}");
    }
}

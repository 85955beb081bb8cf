//! Nodes that fall silent in different ways: when traffic leaves them, and when their tasks do. The
//! tests share a separate cluster of one manager and three workers.

use crate::fixture::{Scene, Shared, sh, sh_until};
use anyhow::ensure;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use shoal_tests::{
    Cluster, Node, RunningTask, metric_sum, nslookup, patiently, wait_for, watch, web_image,
};
use std::{
    fs,
    sync::OnceLock,
    thread,
    time::{Duration, Instant},
};

/// Three periods of the default length.
const LOST: Duration = Duration::from_secs(15);

fn cluster() -> Shared {
    static SHARED: OnceLock<Mutex<Cluster>> = OnceLock::new();
    let cluster = Shared::lock(SHARED.get_or_init(|| {
        let cluster = Cluster::builder().nodes(4).swarm().start().unwrap();
        cluster.load_image(&web_image().unwrap()).unwrap();
        Mutex::new(cluster)
    }));
    cluster.wait_until_ready(4).unwrap();
    cluster
}

fn ids(mut tasks: Vec<RunningTask>) -> Vec<String> {
    tasks.sort_by(|a, b| a.id.cmp(&b.id));
    tasks.into_iter().map(|task| task.id).collect()
}

fn state(cluster: &Cluster, node: &Node) -> String {
    let node = cluster.object(&format!("/nodes/{}", node.name())).unwrap();
    node["Status"]["State"].as_str().unwrap().to_owned()
}

/// Waits until no task of the service is wanted on the node.
fn leaves(cluster: &Cluster, service: &str, node: usize) {
    watch(&format!("{service} to leave"), patiently(), || {
        ensure!(
            cluster.running_tasks(service)?.iter().all(|task| task.node != node),
            "it is there"
        );
        Ok(())
    })
    .unwrap();
}

fn signal(node: &Node, signal: Signal) {
    let pid = Pid::from_raw(node.daemon_pid().unwrap().try_into().unwrap()).unwrap();
    kill_process(pid, signal).unwrap();
}

#[test]
fn a_node_that_is_cut_off_leaves_the_names_at_once_and_loses_its_tasks_after_three_periods() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("cut", &[]);
    scene.begin("cut-quick", 4, &["--label", "shoal.failover=fast"], &[]);
    scene.begin("cut-probe", 1, &["--network=cut", "--constraint=node.role==manager"], &[]);
    let tasks = scene.service("cut-web", 4, &["--network=cut"], &[]);
    let network = cluster.network_id("cut").unwrap();
    let far = tasks.iter().find(|task| task.node == 3).unwrap().address_on(&network).unwrap();
    let before = ids(tasks);
    let probe = scene.tasks("cut-probe", 1).remove(0);
    scene.tasks("cut-quick", 4);
    let names = |count: usize| {
        wait_for(&format!("{count} addresses"), patiently(), || {
            let found = cluster.exec(&probe, "nslookup -type=a tasks.cut-web")?.ok()?;
            ensure!(nslookup(&found).len() == count, "{found}");
            Ok(())
        })
    };
    names(4).unwrap();
    let began = Instant::now();
    cluster.cut(3).unwrap();
    let unnamed = names(3);
    let counted = wait_for("the metric of a silent peer", patiently(), || {
        // A peer is only noticed as silent while traffic is sent to it.
        cluster.exec(&probe, &format!("timeout 1 ping -i 0.1 {far}"))?;
        let metrics = cluster.node(0).metrics()?;
        ensure!(metric_sum(&metrics, "shoal_overlay_peer_silent", &[("peer", "node4")])? == 1.0);
        Ok(())
    });
    leaves(&cluster, "cut-quick", 3);
    let (meanwhile, early) = (ids(cluster.running_tasks("cut-web").unwrap()), began.elapsed());
    leaves(&cluster, "cut-web", 3);
    let late = began.elapsed();
    cluster.heal(3).unwrap();
    unnamed.unwrap();
    counted.unwrap();
    assert_eq!(meanwhile, before, "after {early:?}");
    // The last heartbeat came up to a second before the cut.
    assert!(late > LOST - Duration::from_millis(1_200), "{late:?}");
}

#[test]
fn tasks_outlast_a_daemon_that_is_ended_killed_or_frozen_and_serve_meanwhile() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("away", &[]);
    // The third one has no network, and so no peers.
    for (name, options) in [
        ("away-ended", &["--network=away", "--constraint=node.hostname==node2"][..]),
        ("away-killed", &["--network=away", "--constraint=node.hostname==node3"]),
        ("away-frozen", &["--constraint=node.hostname==node4"]),
        ("away-probe", &["--network=away", "--constraint=node.role==manager"]),
    ] {
        scene.begin(name, 1, options, &[]);
    }
    let services = ["away-ended", "away-killed", "away-frozen"];
    let before = services.map(|service| scene.tasks(service, 1));
    let probe = scene.tasks("away-probe", 1).remove(0);
    scene.wait_for_paths(&probe, &before[..2].concat(), "away");
    cluster.node(1).stop_daemon().unwrap();
    cluster.node(2).kill_daemon().unwrap();
    signal(cluster.node(3), Signal::STOP);
    thread::sleep(LOST + Duration::from_secs(3));
    let states: Vec<String> = cluster.nodes().iter().map(|node| state(&cluster, node)).collect();
    let ask = "for s in ended killed; do timeout 5 wget -q -O /dev/null away-$s || exit; done";
    let answered = cluster.exec(&probe, ask).unwrap().ok();
    signal(cluster.node(3), Signal::CONT);
    cluster.nodes()[1..3].iter().for_each(|node| node.start_daemon().unwrap());
    cluster.wait_until_ready(4).unwrap();
    assert_eq!(states, ["ready", "down", "down", "down"]);
    answered.unwrap();
    assert_eq!(services.map(|service| ids(scene.tasks(service, 1))), before.map(ids));
}

#[test]
fn new_tasks_and_updates_wait_for_a_frozen_daemon_and_say_so() {
    let cluster = cluster();
    let (mut scene, manager) = (Scene::on(&cluster), cluster.node(0));
    scene.network("held", &[]);
    let here = ["--network=held", "--constraint=node.role==manager", "--stop-grace-period=0s"];
    scene.begin("held-web", 1, &here, &[]);
    let db = scene.service("held-db", 1, &[here[0], "--constraint=node.hostname==node2"], &[]);
    let before = ids(scene.tasks("held-web", 1));
    signal(cluster.node(1), Signal::STOP);
    sh_until(manager, "shoal status", "its containers keep running");
    scene.begin("held-new", 1, &here, &[]);
    sh(manager, "shoal service update -d --force held-web");
    for command in ["service ps --no-trunc held-new", "service explain held-web", "status"] {
        sh_until(manager, &format!("shoal {command}"), "waiting for the daemon of node node2");
    }
    let meanwhile = ids(scene.tasks("held-web", 1));
    // Its supervisor takes over, so that nothing has to wait.
    cluster.node(1).kill_daemon().unwrap();
    scene.wait_for_paths(&scene.tasks("held-new", 1)[0], &db, "held");
    cluster.node(1).start_daemon().unwrap();
    assert_eq!(meanwhile, before);
}

#[test]
fn the_tasks_of_a_host_that_shuts_down_move_at_once() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.service("off-web", 4, &[], &[]);
    let node = cluster.node(3);
    node.stop_daemon().unwrap();
    let log = node.exec_root().join("supervisor.log");
    sh_until(node, &format!("cat {}", log.display()), "the supervisor has the data plane");
    let teardown = node.daemon_command().unwrap().arg("--teardown").output().unwrap();
    let wanted = cluster.running_tasks("off-web").unwrap();
    let said = cluster.object("/nodes/node4").unwrap()["Status"]["Message"].clone();
    let left = ["supervisor", "net"].map(|command| node.pid_of(command).ok());
    node.start_daemon().unwrap();
    assert_eq!(left, [None; 2]);
    assert_eq!(said, "the host was shut down", "{teardown:?}");
    assert!(wanted.iter().all(|task| task.node != 3), "{wanted:?}");
}

#[test]
fn heartbeats_begin_before_the_images_are_opened() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    let options = ["--label=shoal.failover=fast", "--constraint=node.hostname==node2"];
    let before = ids(scene.service("slow-start", 1, &options, &[]));
    let node = cluster.node(1);
    // Opening a pipe waits for its other end, as opening a file waits for a slow disk.
    let (id, kept) = (node.data_root().join("engine-id"), node.data_root().join("engine-id.kept"));
    fs::rename(&id, &kept).unwrap();
    node.run(&["mkfifo", id.to_str().unwrap()]).unwrap().ok().unwrap();
    node.kill_daemon().unwrap();
    let meanwhile = thread::scope(|scope| {
        scope.spawn(|| node.start_daemon().unwrap());
        thread::sleep(Duration::from_secs(6));
        let meanwhile = state(&cluster, node);
        fs::write(&id, fs::read(&kept).unwrap()).unwrap();
        meanwhile
    });
    fs::rename(&kept, &id).unwrap();
    assert_eq!((meanwhile.as_str(), ids(scene.tasks("slow-start", 1))), ("ready", before));
}

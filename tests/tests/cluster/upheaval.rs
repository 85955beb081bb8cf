//! A service answers every request while everything around it changes: a hundred thousand in a long
//! run.

use crate::fixture::{MEMBERS, Scene, cluster};
use anyhow::ensure;
use shoal_common::effort::short_or_long;
use shoal_tests::{Cluster, Load, patiently, wait_for};
use std::time::Instant;

const PORT: u16 = 8143;
/// Answers with a file, so that a request costs a process but no shell. After the stop signal the
/// server accepts no new connections and finishes current ones, like a well-behaved application.
const SERVER: &str = "trap 'kill $server; sleep 1; exit 0' TERM; echo well >/www/well; \
     httpd -f -p 80 -h /www & server=$!; wait";

/// Makes two updates, scales, drains a node, and restarts each daemon.
fn change_everything(cluster: &Cluster, scene: &Scene<'_>, done: impl Fn(&str)) {
    let nodes = &cluster.nodes()[..MEMBERS];
    let mut old = cluster.running_tasks("all-web").unwrap();
    for order in ["start-first", "stop-first"] {
        scene.docker(&["service", "update", "-d", "--force", "--update-order", order, "all-web"]);
        wait_for("new tasks in place of all old ones", patiently(), || {
            let now = cluster.running_tasks("all-web")?;
            ensure!(now.len() == 6 && now.iter().all(|task| old.iter().all(|o| o.id != task.id)));
            old = now;
            Ok(())
        })
        .unwrap();
        done("updated");
    }
    for replicas in [2, 8] {
        scene.docker(&["service", "scale", "-d", &format!("all-web={replicas}")]);
        cluster.wait_for_tasks("all-web", replicas, patiently()).unwrap();
        done("scaled");
    }
    let drained = nodes[2].name();
    scene.docker(&["node", "update", "--availability", "drain", drained]);
    wait_for("the node to be empty", patiently(), || {
        let tasks = cluster.running_tasks("all-web")?;
        ensure!(tasks.len() == 8 && tasks.iter().all(|task| task.node != 2), "{tasks:?}");
        Ok(())
    })
    .unwrap();
    done("drained");
    scene.docker(&["node", "update", "--availability", "active", drained]);
    for node in nodes {
        node.restart_daemon().unwrap();
        cluster.wait_until_ready(MEMBERS).unwrap();
        done("restarted");
    }
    scene.docker(&["service", "scale", "-d", "all-web=6"]);
    cluster.wait_for_tasks("all-web", 6, patiently()).unwrap();
}

#[test]
fn no_request_is_lost_while_everything_changes() {
    // The requests are for each path: published ports from outside, and the VIP from a container.
    let (rounds, min_requests) = short_or_long((1, 1_500), (3, 50_000));
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("all-app", &[]);
    let here = ["--network", "all-app", "--constraint", "node.hostname==node1"];
    let probe = scene.service("all-probe", 1, &here, &["sleep", "1000000"]).remove(0);
    let check = ["--health-cmd", "wget -q -O /dev/null http://127.0.0.1/well"];
    // Frequent probes end with the first success. Each starts a process, which slows the requests.
    let early = ["--health-start-period", "10m", "--health-start-interval", "500ms"];
    let later = ["--health-interval", "5s", "--health-retries", "30"];
    let published = ["--network", "all-app", "-p", &format!("{PORT}:80")];
    let two_at_once = ["--update-parallelism", "2"];
    let options = [&published[..], &two_at_once, &check, &early, &later].concat();
    scene.service("all-web", 6, &options, &["sh", "-c", SERVER]);
    let nodes = &cluster.nodes()[..MEMBERS];
    let both = nodes.iter().flat_map(|node| {
        [
            format!("http://{}:{PORT}/well", node.addr()),
            format!("http://[{}]:{PORT}/well", node.addr6()),
        ]
    });
    let published: Vec<String> = both.collect();
    for url in &published {
        wait_for("an answer", patiently(), || cluster.client(0).http_get(url)).unwrap();
    }
    let vip = format!("http://{}/well", cluster.vip("all-web", "all-app").unwrap());

    let start = Instant::now();
    let done = |what: &str| eprintln!("after {:.2} s: {what}", start.elapsed().as_secs_f64());
    let outside = Load::from_host(cluster.client(0), 2, min_requests, &published).unwrap();
    let inside = Load::paced_from_task(&probe, 2, min_requests, &[vip]).unwrap();
    for _ in 0..rounds {
        change_everything(&cluster, &scene, done);
    }
    let (outside, inside) = (outside.stop().unwrap(), inside.stop().unwrap());
    let all = outside.answered + inside.answered;
    done(&format!("{all} requests"));
    assert!(outside.lost == 0, "published ports: {outside:?}");
    assert!(inside.lost == 0, "VIP: {inside:?}");
    assert!(all >= 2 * min_requests);
}

#[test]
fn a_small_network_bears_many_updates_of_all_its_tasks() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    // 13 addresses: one for the service, five for its tasks, and five for their replacements.
    scene.network("few", &["--subnet", "10.77.0.0/28"]);
    let mut old = scene.service("few-web", 5, &["--network", "few"], &[]);
    for update in 0..short_or_long(3, 5) {
        let all = ["service", "update", "-d", "--force", "--update-parallelism", "0", "few-web"];
        scene.docker(&all);
        wait_for(&format!("update {update}"), patiently(), || {
            let now = cluster.running_tasks("few-web")?;
            ensure!(now.len() == 5 && now.iter().all(|task| old.iter().all(|o| o.id != task.id)));
            old = now;
            Ok(())
        })
        .unwrap();
    }
    let states = scene.docker(&["service", "ps", "few-web", "--format", "{{.CurrentState}}"]);
    assert!(!states.contains("Rejected"), "{states}");
}

//! A service answers every request while its nodes are drained and restarted: a hundred thousand
//! in a long run.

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

/// Drains a node, and restarts each daemon. Updates and scaling are in [`crate::update`].
fn drain_and_restart(cluster: &Cluster, scene: &Scene<'_>, drained: usize, done: impl Fn(&str)) {
    let nodes = &cluster.nodes()[..MEMBERS];
    let name = nodes[drained].name();
    scene.docker(&["node", "update", "--availability", "drain", name]);
    wait_for("the node to be empty", patiently(), || {
        let tasks = cluster.running_tasks("all-web")?;
        ensure!(tasks.len() == 6 && tasks.iter().all(|task| task.node != drained), "{tasks:?}");
        Ok(())
    })
    .unwrap();
    done("drained");
    scene.docker(&["node", "update", "--availability", "active", name]);
    for node in nodes {
        node.restart_daemon().unwrap();
        cluster.wait_until_ready(MEMBERS).unwrap();
        done("restarted");
    }
    cluster.wait_for_tasks("all-web", 6, patiently()).unwrap();
}

#[test]
fn no_request_is_lost_while_nodes_are_drained_and_restarted() {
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
    let options = [&published[..], &check, &early, &later].concat();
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
    for round in 0..rounds {
        // The first node has the probe. A drained node stays empty, so the others take turns.
        drain_and_restart(&cluster, &scene, 2 - round % 2, done);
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

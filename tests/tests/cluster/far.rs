//! Three managers and a worker that are 300 ms apart, on links with jitter that lose 1 % of the
//! packets.

use crate::managers::{MANAGERS, WORKER, leader, statuses, whole, write};
use anyhow::ensure;
use shoal_test_support::timing;
use shoal_tests::{Cluster, WEB_IMAGE, patiently, wait_for, web_image};
use std::{
    thread,
    time::{Duration, Instant},
};

const ROUND_TRIP: Duration = Duration::from_millis(300);

/// Round trips for the election, and for a write that a follower forwards.
const FAILOVER_ROUND_TRIPS: u32 = 20 + 10;

#[test]
fn far_nodes_join_keep_their_leader_roll_an_update_and_replace_a_lost_leader() {
    let cluster = Cluster::builder().nodes(MANAGERS + 1).without_daemons().start().unwrap();
    // Round trips and lost packets use up most of the 20 s after which a join normally returns.
    let join_timeout = format!("{}s", timing::limit(Duration::from_secs(20)).as_secs());
    for node in cluster.nodes() {
        node.start_daemon_with(&[("SHOAL_JOIN_TIMEOUT", join_timeout.as_ref())]).unwrap();
    }
    cluster.load_image(&web_image().unwrap()).unwrap();
    let _links = Vec::from_iter((0..=WORKER).map(|n| cluster.far(n, ROUND_TRIP).unwrap()));
    let first = cluster.node(0);
    let docker = |args: &[&str]| first.docker(args).unwrap().ok().unwrap();
    docker(&["swarm", "init", "--advertise-addr", &first.addr().to_string()]);
    let join = |index: usize, role: &str, via: usize| {
        let token = docker(&["swarm", "join-token", "-q", role]);
        let via = format!("{}:2377", cluster.node(via).addr());
        cluster
            .node(index)
            .docker(&["swarm", "join", "--token", &token, &via])
            .unwrap()
            .ok()
            .unwrap();
    };
    join(1, "manager", 0);
    thread::scope(|scope| {
        scope.spawn(|| join(2, "manager", 1));
        join(WORKER, "worker", 1);
    });
    whole(&cluster);

    let on_worker = format!("node.hostname=={}", cluster.node(WORKER).name());
    let create = ["service", "create", "-d", "--name", "far", "--no-resolve-image"];
    let options = ["--constraint", &on_worker, "--stop-grace-period", "1s", WEB_IMAGE];
    docker(&[&create[..], &options[..]].concat());
    let old = cluster.wait_for_tasks("far", 1, patiently()).unwrap().remove(0);
    docker(&["service", "update", "-d", "--force", "--no-resolve-image", "far"]);
    wait_for("the new task", patiently(), || {
        let tasks = cluster.running_tasks("far")?;
        ensure!(tasks.len() == 1 && tasks[0].container != old.container, "not yet");
        Ok(())
    })
    .unwrap();
    assert_eq!(leader(&cluster, 0).unwrap(), 0);
    assert!(!first.logs().contains("no longer the leader"), "{}", first.logs());

    let (other, lost) = (cluster.node(1), Instant::now());
    cluster.cut(0).unwrap();
    let mut attempts = 0..;
    wait_for("a write to be accepted", patiently(), || {
        let answer = write(other, &format!("after-{}", attempts.next().unwrap()))?;
        ensure!(answer.0 == 201, "{answer:?}");
        Ok(())
    })
    .unwrap();
    let took = lost.elapsed();
    eprintln!("{ROUND_TRIP:?} apart: the next write after {took:?}");
    timing::at_most(took, ROUND_TRIP * FAILOVER_ROUND_TRIPS, "the failover");
    wait_for("the lost node alone to be down", patiently(), || {
        let seen = statuses(other)?;
        let is_right = |(name, state, _): &(String, String, String)| {
            (state == "Ready") == (name != first.name())
        };
        ensure!(seen.iter().all(is_right), "{seen:?}");
        Ok(())
    })
    .unwrap();
    let raft_lines = |log: String| log.lines().filter(|line| line.contains("openraft")).count();
    assert!(cluster.nodes().iter().all(|node| raft_lines(node.logs()) == 0), "the log is quiet");
}

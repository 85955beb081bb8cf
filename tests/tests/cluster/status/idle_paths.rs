//! A cluster that is too large for sessions between all nodes, and has no traffic.

use super::{healthy, named, status};
use crate::fixture::{own_swarm, sh, sh_until};
use anyhow::{Context as _, ensure};
use rustix::process::{Pid, Signal, kill_process};
use shoal_tests::{
    Node, OverlayDrop, RunningTask, WEB_IMAGE, in_network_of, metric_sum, patiently, wait_for,
};
use std::{net::UdpSocket, thread, time::Duration};

/// With up to seven peers, a node starts all sessions at once.
const NODES: usize = 9;
const FAULTY: usize = NODES - 1;

/// Runs `observe` while the node's `shoal net` process runs only for moments. Its task sends
/// to the other tasks, since a process without work is never late.
fn while_starved<T: Send>(
    node: &Node,
    tasks: &[RunningTask],
    observe: impl FnOnce() -> T + Send,
) -> T {
    let pid = Pid::from_raw(node.net_pid().unwrap().try_into().unwrap()).unwrap();
    let sender = tasks.iter().find(|task| task.node == FAULTY).unwrap();
    let socket = in_network_of(sender.pid, || UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap();
    thread::scope(|scope| {
        let observer = scope.spawn(observe);
        while !observer.is_finished() {
            for task in tasks {
                let (_, address) = task.addresses[0];
                socket.send_to(b"work", (address, 9)).unwrap();
            }
            kill_process(pid, Signal::STOP).unwrap();
            // Long enough to make its timers late, and too short to count as a hang.
            thread::sleep(Duration::from_millis(550));
            kill_process(pid, Signal::CONT).unwrap();
            thread::sleep(Duration::from_millis(50));
        }
        observer.join().unwrap()
    })
}

fn advises_opening_a_port(node: &Node) -> anyhow::Result<bool> {
    let status = status(node, &[])?;
    let findings = status["Findings"].as_array().context("no findings")?;
    Ok(findings.iter().any(|finding| finding["Fault"] == "port-blocked"))
}

#[test]
fn a_blocked_port_is_found_without_traffic_and_told_apart_from_overload() {
    let cluster = own_swarm(NODES);
    cluster.expect_drops(OverlayDrop::SendFailed);
    let manager = cluster.node(0);
    let faulty = cluster.node(FAULTY);
    let object = format!("node {}", faulty.name());
    // Without the relay, there is no path over TLS to the other workers.
    sh(manager, "shoal node update --label-add shoal.relay=false node1");
    let firewall = |action: &str| {
        let rule = format!("rule {action} ipproto udp dport 51820 blackhole");
        sh(faulty, &format!("ip -6 {rule} && ip -4 {rule}"));
    };
    firewall("add");
    sh(manager, "shoal network create -d overlay app");
    let create = "shoal service create -d --no-resolve-image --name web --mode global";
    sh(manager, &format!("{create} --network app {WEB_IMAGE}"));
    let tasks = cluster.wait_for_tasks("web", NODES, patiently()).unwrap();
    named(manager, &[], "port-blocked", &object).unwrap();

    while_starved(faulty, &tasks, || {
        wait_for("overload instead of a blocked port", patiently(), || {
            for asked in [manager, faulty] {
                named(asked, &[], "node-overloaded", &object)?;
                ensure!(!advises_opening_a_port(asked)?, "on {}", asked.name());
            }
            ensure!(metric_sum(&faulty.metrics()?, "shoal_overlay_overloaded", &[])? > 0.0);
            Ok(())
        })
    })
    .unwrap();
    named(manager, &[], "port-blocked", &object).unwrap();
    sh_until(cluster.node(1), "shoal overlay check", "open port 51820/udp");

    firewall("del");
    healthy(&cluster);
    sh_until(manager, "shoal overlay check --all", "all 72 overlay paths between 9 nodes");
}

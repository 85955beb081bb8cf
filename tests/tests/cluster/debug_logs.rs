//! Debug logs show each step of a task, and none of its secrets.

use crate::fixture::{Scene, own_swarm, sh};
use anyhow::ensure;
use shoal_tests::{patiently, wait_for};
use std::fs;

#[test]
fn debug_logs_follow_a_task_to_its_first_connection_without_its_secrets() {
    let cluster = own_swarm(1);
    let node = cluster.node(0);
    let logs = || node.logs() + &fs::read_to_string(node.exec_root().join("net.log")).unwrap();
    let is_logged = |step: &str, subject: &str| {
        logs().lines().any(|line| line.contains(step) && line.contains(subject))
    };
    let wait_for_line = |step: &str, subject: &str| {
        wait_for(step, patiently(), || {
            ensure!(is_logged(step, subject), "no such line has {subject}:\n{}", logs());
            Ok(())
        })
        .unwrap();
    };
    let mut scene = Scene::on(&cluster);
    sh(node, "shoal log-level info");
    scene.network("traced", &[]);
    let client = scene.probe("client", "traced");
    assert!(!is_logged("creating a task", &client.id));

    sh(node, "shoal log-level debug");
    sh(node, "printf classified-secret | shoal secret create password -");
    let options = ["--network", "traced", "--secret", "password", "--env", "KEY=classified-value"];
    let task = scene.service("web", 1, &options, &[]).remove(0);
    let address = task.address_on(&cluster.network_id("traced").unwrap()).unwrap().to_string();
    wait_for_line("created a service", "service=\"web\"");
    for step in [
        "creating a task",
        "allocated a task's addresses",
        "assigning a task to a node",
        "received a task",
        "created the task's container",
        "a node reported a task's state",
        "added a backend",
    ] {
        wait_for_line(step, &task.id);
    }
    wait_for_line("received a task", "task{task=");
    wait_for_line("added a backend", &address);
    wait_for_line("set a DNS record", &address);

    assert!(!is_logged("first connection", &task.id));
    let request = "timeout 5 wget -q -O /dev/null http://web/";
    wait_for("a response", patiently(), || cluster.exec(&client, request)?.ok()).unwrap();
    wait_for_line("first connection", &task.id);

    sh(node, "shoal log-level --reset");
    // The start of both values as text, in base64 and as a list of bytes.
    for secret in ["classified-", "Y2xhc3NpZmll", "99, 108, 97, 115, 115"] {
        assert!(!logs().contains(secret), "the logs contain {secret}");
    }
}

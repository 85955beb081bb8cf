//! A manager with a full disk. Each test has its own cluster.

use crate::fixture::{sh, sh_until};
use anyhow::ensure;
use serde_json::json;
use shoal_tests::{Cluster, WEB_IMAGE, patiently, wait_for, web_image};

/// Label size of one service. The disk has room for a few hundred of them.
const LABEL_BYTES: usize = 60_000;
/// More services than fit on the disk.
const MAX_WRITES: usize = 1_000;

fn large_service(name: &str) -> String {
    let spec = json!({
        "Name": name,
        "Labels": { "filler": "x".repeat(LABEL_BYTES) },
        "TaskTemplate": { "ContainerSpec": { "Image": WEB_IMAGE } },
        "Mode": { "Replicated": { "Replicas": 0 } },
    });
    spec.to_string()
}

#[test]
fn a_manager_with_a_full_disk_says_so_and_has_all_that_was_acknowledged_when_there_is_room() {
    let cluster = Cluster::builder().nodes(1).without_daemons().start().unwrap();
    cluster.expect_error("No space left on device");
    let node = cluster.node(0);
    let directory = node.data_root().join("swarm").display().to_string();
    let run = |command: &[&str]| node.run(command).unwrap().ok().unwrap();
    run(&["mkdir", "-p", &directory]);
    run(&["mount", "-t", "tmpfs", "-o", "size=256m", "disk", &directory]);
    node.start_daemon().unwrap();
    let addr = node.addr().to_string();
    node.docker(&["swarm", "init", "--advertise-addr", &addr]).unwrap().ok().unwrap();
    sh_until(node, "ls swarm/raft.reserve | wc -l", "64");
    sh(node, "fallocate -l 240M swarm/filler");

    let mut acknowledged = Vec::new();
    let refused = (0..MAX_WRITES).find_map(|number| {
        let name = format!("service-{number}");
        let answer = node.api("POST", "/services/create", &large_service(&name)).unwrap();
        if answer.status == 201 {
            acknowledged.push(name);
            return None;
        }
        Some(answer)
    });
    let refused = refused.expect("the disk is full before that");
    assert!(refused.status >= 500, "{refused:?}");
    assert!(!acknowledged.is_empty());
    assert!(refused.body.contains("the leader's disk is full"), "{refused:?}");
    node.docker(&["service", "rm", &acknowledged.pop().unwrap()]).unwrap().ok().unwrap();
    // Updates are still accepted, and use up the reserve.
    let update = |_| node.shoal(&["service", "update", "-d", "--force", "service-0"]).unwrap();
    assert!((0..MAX_WRITES).map(update).any(|outcome| !outcome.status.success()));
    let info = ["info", "--format", "{{.Swarm.LocalNodeState}}: {{.Swarm.Error}}"];
    let output = wait_for("the manager to show the reason", patiently(), || {
        let output = node.docker(&info)?.ok()?;
        ensure!(output.starts_with("error: "), "{output}");
        Ok(output)
    });
    let output = output.unwrap();
    assert!(output.contains("the manager's store has failed"), "{output}");
    assert!(output.contains("No space left on device"), "{output}");
    assert!(output.contains("restart the daemon"), "{output}");
    // With other managers, its state would be outdated by now.
    for path in ["/services/service-0", "/nodes", "/swarm"] {
        let answer = node.api("GET", path, "").unwrap();
        assert_eq!(answer.status, 503, "{path}");
        assert!(answer.body.contains("No space left on device"), "{answer:?}");
    }
    let answer = node.api("POST", "/configs/create", r#"{"Name":"c","Data":"MA=="}"#).unwrap();
    assert!(answer.body.contains("No space left on device"), "{answer:?}");
    // The operator needs these to make room.
    for command in [&["network", "ls"][..], &["system", "df"], &["system", "prune", "-f"]] {
        node.docker(command).unwrap().ok().unwrap();
    }

    sh(node, "rm swarm/filler");
    node.restart_daemon().unwrap();
    wait_for("it to manage again", patiently(), || node.docker(&["node", "ls"])?.ok()).unwrap();
    let listing = node.docker(&["service", "ls", "--format", "{{.Name}}"]).unwrap().ok().unwrap();
    let there: Vec<&str> = listing.lines().collect();
    let lost: Vec<_> = acknowledged.iter().filter(|name| !there.contains(&name.as_str())).collect();
    assert!(lost.is_empty(), "{lost:?} of {}", acknowledged.len());
    assert!(there.len() <= acknowledged.len() + 1, "more than was asked for");
    assert!(cluster.remove().0.is_empty());
}

#[test]
fn a_daemon_that_starts_on_a_full_disk_keeps_its_containers_and_manages_when_there_is_room() {
    let cluster = Cluster::builder().nodes(1).without_daemons().start().unwrap();
    cluster.expect_error("No space left on device");
    let node = cluster.node(0);
    let directory = node.data_root().display().to_string();
    let run = |command: &[&str]| node.run(command).unwrap().ok().unwrap();
    run(&["mkdir", "-p", &directory]);
    run(&["mount", "-t", "tmpfs", "-o", "size=64m", "disk", &directory]);
    node.start_daemon().unwrap();
    cluster.form_swarm(1).unwrap();
    cluster.load_image(&web_image().unwrap()).unwrap();
    let docker = |args: &[&str]| node.docker(args).unwrap().ok().unwrap();
    docker(&["service", "create", "-d", "--name", "up", WEB_IMAGE]);
    let task = cluster.wait_for_tasks("up", 1, patiently()).unwrap();

    let filler = format!("{directory}/filler");
    node.kill_daemon().unwrap();
    // With its reserve, the manager would start.
    sh(node, "rm -r swarm/raft.reserve");
    run(&["sh", "-c", &format!("cat /dev/zero >{filler}; sync; true")]);
    node.start_daemon().unwrap();
    let info = ["info", "--format", "{{.Swarm.LocalNodeState}}: {{.Swarm.Error}}"];
    let output = wait_for("the full disk to be named", patiently(), || {
        let output = node.docker(&info)?.ok()?;
        ensure!(
            output.starts_with("error: ") && output.contains("No space left on device"),
            "{output}"
        );
        Ok(output)
    });
    eprintln!("{}", output.unwrap());
    assert_eq!(docker(&["ps", "-q", "--no-trunc"]), task[0].container);
    assert_eq!(docker(&["exec", &task[0].container, "echo", "here"]), "here");

    run(&["rm", &filler]);
    let create = ["service", "create", "-d", "--name", "next", "--replicas", "0", WEB_IMAGE];
    wait_for("it to manage again", patiently(), || node.docker(&create)?.ok()).unwrap();
    let still = cluster.wait_for_tasks("up", 1, patiently()).unwrap();
    assert_eq!(still, task, "the same task in the same process");
    assert!(cluster.remove().0.is_empty());
}

#[test]
fn a_node_whose_disk_fills_during_its_promotion_says_so_and_manages_when_there_is_room() {
    let cluster = Cluster::builder().nodes(2).without_daemons().start().unwrap();
    cluster.expect_error("No space left on device");
    let (leader, node) = (cluster.node(0), cluster.node(1));
    let directory = node.data_root().join("swarm").display().to_string();
    let run = |command: &[&str]| node.run(command).unwrap().ok().unwrap();
    run(&["mkdir", "-p", &directory]);
    run(&["mount", "-t", "tmpfs", "-o", "size=3m", "disk", &directory]);
    leader.start_daemon().unwrap();
    node.start_daemon().unwrap();
    cluster.form_swarm(2).unwrap();
    // An empty store fits, but not these. The small ones keep its log too far behind for a vote.
    for number in 0..60 {
        let spec = large_service(&format!("service-{number}"));
        assert_eq!(leader.api("POST", "/services/create", &spec).unwrap().status, 201);
    }
    for number in 0..100 {
        let spec = json!({"Name": format!("config-{number}"), "Data": "MA=="}).to_string();
        assert_eq!(leader.api("POST", "/configs/create", &spec).unwrap().status, 201);
    }

    leader.docker(&["node", "promote", node.name()]).unwrap().ok().unwrap();
    let error = wait_for("the first attempt to end", patiently() * 2, || {
        let error = node.docker(&["info", "--format", "{{.Swarm.Error}}"])?.ok()?;
        ensure!(error.contains("cannot join the other managers"), "{error}");
        Ok(error)
    });
    let error = error.unwrap();
    assert!(error.contains("No space left on device"), "{error}");

    run(&["mount", "-o", "remount,size=64m", &directory]);
    let inspect = ["service", "inspect", "service-59"];
    wait_for("it to manage", patiently() * 2, || node.docker(&inspect)?.ok()).unwrap();
}

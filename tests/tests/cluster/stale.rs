//! Managers that return after a long time, or with incomplete data. Each test has its own cluster.

use super::managers::{services, statuses, write};
use anyhow::ensure;
use serde_json::json;
use shoal_tests::{Clock, Cluster, Node, WEB_IMAGE, patiently, wait_for, web_image};

const MANAGERS: usize = 3;

/// Longer than certificates are valid.
const AWAY_SECONDS: i64 = 100 * 24 * 3_600;

/// Starts three managers. `prepare` runs before the first start of their daemons.
fn managers(prepare: impl FnOnce(&Cluster)) -> Cluster {
    let cluster = Cluster::builder().nodes(MANAGERS).without_daemons().start().unwrap();
    prepare(&cluster);
    cluster.nodes().iter().for_each(|node| node.start_daemon().unwrap());
    let first = cluster.node(0);
    let addr = first.addr().to_string();
    first.docker(&["swarm", "init", "--advertise-addr", &addr]).unwrap().ok().unwrap();
    let token = first.docker(&["swarm", "join-token", "-q", "manager"]).unwrap().ok().unwrap();
    for node in &cluster.nodes()[1..] {
        let join = ["swarm", "join", "--token", &token, &format!("{addr}:2377")];
        node.docker(&join).unwrap().ok().unwrap();
    }
    whole(&cluster);
    cluster
}

/// Waits until each manager sees one leader and the others as reachable.
fn whole(cluster: &Cluster) {
    wait_for("all managers", patiently(), || {
        for manager in cluster.nodes() {
            let seen = statuses(manager)?;
            let with = |word: &str| seen.iter().filter(|(_, _, role)| role == word).count();
            ensure!(with("Leader") == 1 && with("Reachable") == MANAGERS - 1, "{seen:?}");
        }
        Ok(())
    })
    .unwrap();
}

#[test]
fn managers_that_were_off_until_their_certificates_had_ended_come_back_by_themselves() {
    let cluster = managers(|_| {});
    cluster.load_image(&web_image().unwrap()).unwrap();
    let first = cluster.node(0);
    let create = ["service", "create", "-d", "--name", "web", "--replicas", "3", WEB_IMAGE];
    first.docker(&create).unwrap().ok().unwrap();
    cluster.wait_for_tasks("web", 3, patiently()).unwrap();
    cluster.nodes().iter().for_each(|node| node.stop_daemon().unwrap());
    let clocks = cluster.nodes().iter().map(|n| Clock::new(cluster.directory(), n.name()).unwrap());
    for (node, clock) in cluster.nodes().iter().zip(clocks) {
        clock.set(AWAY_SECONDS).unwrap();
        clock.start_daemon(node).unwrap();
    }
    whole(&cluster);
    let (status, body) = write(first, "next").unwrap();
    assert_eq!(status, 201, "{body}");
    cluster.wait_for_tasks("web", 3, patiently()).unwrap();
    assert!(cluster.remove().0.is_empty());
}

#[test]
fn a_manager_that_lost_its_store_is_told_what_to_do_and_gets_all_of_it_again() {
    let cluster = managers(|_| {});
    cluster.expect_error("is missing or empty");
    let (first, last) = (cluster.node(0), cluster.node(MANAGERS - 1));
    assert_eq!(write(first, "before").unwrap().0, 201);
    last.stop_daemon().unwrap();
    let raft = last.data_root().join("swarm/raft");
    std::fs::write(raft.join("raft.redb"), b"").unwrap();
    last.start_daemon().unwrap();
    let shown = last.docker(&["info", "--format", "{{.Swarm.Error}}"]).unwrap().ok().unwrap();
    assert!(
        shown.contains("is missing or empty") && shown.contains("remove the directory"),
        "{shown}"
    );
    // In one step, because the daemon fills the directory again as soon as it is empty.
    std::fs::rename(&raft, cluster.directory().join("lost-store")).unwrap();
    whole(&cluster);
    assert_eq!(write(last, "after").unwrap().0, 201);
    for node in cluster.nodes() {
        let there = services(node).unwrap();
        assert!(["after", "before"].iter().all(|name| there.contains(*name)), "{there:?}");
    }
    assert!(cluster.remove().0.is_empty());
}

#[test]
fn a_single_manager_resumes_a_mended_membership_and_says_what_to_do_about_a_lost_store() {
    let cluster = Cluster::builder().nodes(1).swarm().start().unwrap();
    cluster.expect_error("the node cannot resume its membership of the swarm");
    let node = cluster.node(0);
    let docker = |args: &[&str]| node.docker(args).unwrap().ok().unwrap();
    cluster.load_image(&web_image().unwrap()).unwrap();
    docker(&["service", "create", "-d", "--name", "web", WEB_IMAGE]);
    let tasks = cluster.wait_for_tasks("web", 1, patiently()).unwrap();
    for file in ["node.json", "certificates/swarm-node.crt"] {
        let path = node.data_root().join("swarm").join(file);
        let content = std::fs::read(&path).unwrap();
        node.stop_daemon().unwrap();
        std::fs::write(&path, "damaged").unwrap();
        node.start_daemon().unwrap();
        let shown = docker(&["info", "--format", "{{.Swarm.LocalNodeState}}: {{.Swarm.Error}}"]);
        assert!(shown.starts_with("error: ") && shown.contains("cannot resume"), "{shown}");
        let refused = node.docker(&["swarm", "leave"]).unwrap().message().unwrap();
        assert!(refused.contains("swarm leave --force"), "{refused}");
        assert_eq!(docker(&["exec", &tasks[0].container, "echo", "here"]), "here");
        std::fs::write(&path, content).unwrap();
        wait_for("it to manage again", patiently(), || node.docker(&["node", "ls"])?.ok()).unwrap();
    }
    let still = cluster.wait_for_tasks("web", 1, patiently()).unwrap();
    assert_eq!(still, tasks, "the same task in the same process");

    node.stop_daemon().unwrap();
    std::fs::remove_dir_all(node.data_root().join("swarm/raft")).unwrap();
    node.start_daemon().unwrap();
    wait_for("the reason", patiently(), || {
        let refused = node.docker(&["node", "ls"])?.message()?;
        let shown = node.docker(&["info", "--format", "{{.Swarm.Error}}"])?.ok()?;
        let remedy = "restore a backup of this directory";
        ensure!(refused.contains(remedy) && shown.contains(remedy), "{refused}; {shown}");
        Ok(())
    })
    .unwrap();
    assert!(cluster.remove().0.is_empty());
}

/// Writes more than fits into the space that managers have allocated for their logs and small reserves.
pub(crate) fn exceed_allocated_log(manager: &Node) -> anyhow::Result<()> {
    for number in 0..60 {
        let spec = json!({
            "Name": format!("filler-{number}"),
            "Labels": { "filler": "x".repeat(60_000) },
            "TaskTemplate": { "ContainerSpec": { "Image": WEB_IMAGE } },
            "Mode": { "Replicated": { "Replicas": 0 } },
        });
        // A leader whose disk has become full has to be replaced first.
        wait_for("a write to the log", patiently(), || {
            let answer = manager.api("POST", "/services/create", &spec.to_string())?;
            ensure!([201, 409].contains(&answer.status), "{}", answer.body);
            let remove = manager.api("DELETE", &format!("/services/filler-{number}"), "")?;
            ensure!(remove.status == 200, "{}", remove.body);
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn a_manager_with_a_full_disk_is_unreachable_and_works_again_when_there_is_room() {
    let cluster = managers(|cluster| {
        let node = cluster.node(MANAGERS - 1);
        let directory = node.data_root().join("swarm").display().to_string();
        let run = |command: &[&str]| node.run(command).unwrap().ok().unwrap();
        run(&["mkdir", "-p", &directory]);
        run(&["mount", "-t", "tmpfs", "-o", "size=32m", "disk", &directory]);
        cluster.expect_error("No space left on device");
    });
    let (first, full) = (cluster.node(0), cluster.node(MANAGERS - 1));
    let directory = full.data_root().join("swarm").display().to_string();
    // `dd` fails when the disk is full.
    let fill = format!("dd if=/dev/zero of={directory}/filler bs=64k 2>/dev/null; true");
    full.run(&["sh", "-c", &fill]).unwrap().ok().unwrap();
    exceed_allocated_log(first).unwrap();
    wait_for("it to be unreachable", patiently(), || {
        let seen = statuses(first)?;
        let status = seen.iter().find(|(name, ..)| name == full.name());
        ensure!(status.is_some_and(|(_, _, role)| role == "Unreachable"), "{seen:?}");
        Ok(())
    })
    .unwrap();
    let demote = first.docker(&["node", "demote", cluster.node(1).name()]).unwrap();
    let refused = demote.message().unwrap();
    assert!(refused.contains("would result in a loss of quorum"), "{refused}");
    full.run(&["rm", &format!("{directory}/filler")]).unwrap().ok().unwrap();
    whole(&cluster);
    assert_eq!(write(full, "after").unwrap().0, 201);
    assert!(cluster.remove().0.is_empty());
}

//! What `node ls` and `shoal status` show of a cluster in the middle of an upgrade.

use super::{make_leader, swarm};
use crate::managers::{MANAGERS, whole};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use shoal_tests::{Cluster, Outcome, earlier_program, patiently, wait_for};
use std::process::Command;

fn version_of(program: &mut Command) -> String {
    let printed = Outcome::of(program.arg("--version")).unwrap().ok().unwrap();
    printed.strip_prefix("shoal ").unwrap().to_owned()
}

/// Waits until both clients list these versions. Asks the second node, which has this version.
fn listed(cluster: &Cluster, versions: [&str; MANAGERS]) {
    let node = cluster.node(1);
    let list = ["node", "ls", "--format", "{{.EngineVersion}}"];
    wait_for("the nodes' versions", patiently(), || {
        for listed in [node.docker(&list)?.ok()?, node.shoal(&list)?.ok()?] {
            ensure!(listed.lines().eq(versions), "{listed}");
        }
        Ok(())
    })
    .unwrap();
}

/// Returns the versions in the second node's status, and its finding about them.
fn status(cluster: &Cluster) -> (Value, Option<Value>) {
    wait_for("the status of the cluster", patiently(), || {
        let printed = cluster.node(1).shoal(&["status", "--json"])?.stdout;
        let status: Value = serde_json::from_str(&printed)?;
        ensure!(status["Cluster"]["ReadyNodes"] == MANAGERS, "{status}");
        let findings = status["Findings"].as_array().context("no findings")?;
        let differ = findings.iter().find(|finding| finding["Fault"] == "versions-differ");
        Ok((status["Versions"].clone(), differ.cloned()))
    })
    .unwrap()
}

#[test]
fn node_ls_and_status_show_how_far_an_upgrade_is_whichever_version_leads() {
    let Some(earlier) = earlier_program("the versions of nodes during an upgrade") else { return };
    let programs = [Some(earlier.as_path()), None, Some(earlier.as_path())];
    let cluster = swarm(programs);
    let old = version_of(&mut Command::new(&earlier));
    let new = version_of(&mut cluster.node(1).shoal_command().unwrap());
    assert_ne!(old, new, "the earlier program must be of another commit");
    let entry = |version: &str, nodes: &[&str]| json!({ "Version": version, "Count": nodes.len(), "Nodes": nodes });

    listed(&cluster, [&old, &new, &old]);
    for leader in [0, 1] {
        make_leader(&cluster, programs, leader);
        let (versions, differ) = status(&cluster);
        let (versions, differ) = (versions.as_array().unwrap(), differ.unwrap());
        assert_eq!(versions.len(), 2, "{versions:?}");
        assert!(versions.contains(&entry(&new, &["node2"])), "{versions:?}");
        assert!(versions.contains(&entry(&old, &["node1", "node3"])), "{versions:?}");
        // A notice neither fails the command nor fires an alert.
        assert_eq!(differ["Severity"], "notice");
        assert!(differ["What"].as_str().unwrap().contains(&format!("{new} on node2")), "{differ}");
    }

    for (index, versions) in [(2, [&*old, &new, &new]), (0, [&*new; MANAGERS])] {
        cluster.node(index).stop_daemon().unwrap();
        cluster.node(index).start_daemon().unwrap();
        listed(&cluster, versions);
        whole(&cluster);
    }
    assert_eq!(status(&cluster), (json!([entry(&new, &["node1", "node2", "node3"])]), None));
}

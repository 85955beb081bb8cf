//! A cluster in which nothing happens.

use crate::fixture::{own_swarm, sh};
use anyhow::ensure;
use shoal_tests::{Cluster, WEB_IMAGE, patiently, wait_for};
use std::{collections::BTreeSet, thread, time::Duration};

/// Covers several heartbeats, health probes and rounds of the agent.
const QUIET: Duration = Duration::from_secs(4);

/// Every file and directory in the nodes' data directories, with its change time.
fn files(cluster: &Cluster) -> anyhow::Result<BTreeSet<String>> {
    let mut files = BTreeSet::new();
    for node in cluster.nodes() {
        let listed = node.shell(r"find . -xdev -printf '%p %C@\n'")?.ok()?;
        ensure!(listed.contains("swarm/assignment.json"), "{listed}");
        files.extend(listed.lines().map(|file| format!("{}: {file}", node.name())));
    }
    Ok(files)
}

#[test]
fn an_idle_cluster_with_health_checks_changes_no_file() {
    let cluster = own_swarm(2);
    let create = format!(
        "shoal service create -d --name idle --mode global -p 8080:80 \
         --health-cmd true --health-interval 1s {WEB_IMAGE}"
    );
    sh(cluster.node(0), &create);
    cluster.wait_for_tasks("idle", 2, patiently()).unwrap();
    wait_for("a period without writes", patiently(), || {
        let before = files(&cluster)?;
        thread::sleep(QUIET);
        let after = files(&cluster)?;
        let changed = Vec::from_iter(before.symmetric_difference(&after));
        ensure!(changed.is_empty(), "{changed:#?}");
        Ok(())
    })
    .unwrap();
}

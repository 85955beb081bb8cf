//! The advice about a node that has missed a release.

use super::advised;
use crate::fixture::sh;
use anyhow::ensure;
use shoal_tests::{Agents, Cluster, patiently, wait_for};
use std::net::SocketAddr;

#[test]
fn a_manager_that_is_too_old_is_told_so_and_is_demoted_and_removed() {
    let cluster = Cluster::builder().clients(1).start().unwrap();
    let leader = cluster.node(0);
    let docker = |args: &[&str]| leader.docker(args).unwrap().ok().unwrap();
    docker(&["swarm", "init", "--advertise-addr", &leader.addr().to_string()]);
    let token = docker(&["swarm", "join-token", "-q", "worker"]);
    let port = SocketAddr::new(leader.addr(), 2377);
    let old = Agents::start_too_old(cluster.client(0), port, &token).unwrap();
    wait_for("the node to be told", patiently(), || {
        let progress = old.progress();
        ensure!(progress.sessions == 0 && progress.last_error.contains("too old"), "{progress:?}");
        Ok(())
    })
    .unwrap();

    sh(leader, "shoal node promote sim0");
    advised(leader, "node-too-old", "node sim0")
        .saying("elected leader")
        .follow("shoal node demote *", &[]);
    advised(leader, "node-too-old", "node sim0").follow("shoal node rm --force *", &[]);
}

//! Certificates are renewed before they expire, or afterwards. Each test has its own cluster, as
//! clocks cannot be set back later.

use anyhow::ensure;
use shoal_tests::{Clock, Cluster, Node, WEB_IMAGE, patiently, wait_for, web_image};
use std::fs;

const DAY: i64 = 24 * 3_600;
/// A certificate is valid for 90 days and is renewed after at most 72.
const DUE: i64 = 75 * DAY;
/// The first certificates have expired.
const LATER: i64 = 100 * DAY;

fn clocks(cluster: &Cluster) -> Vec<Clock> {
    let nodes = cluster.nodes().iter();
    nodes.map(|node| Clock::new(cluster.directory(), node.name()).unwrap()).collect()
}

/// Stops all daemons and restarts them with this offset from the right time, in seconds.
fn start_at(cluster: &Cluster, clocks: &[Clock], offset: i64) {
    cluster.nodes().iter().for_each(|node| node.stop_daemon().unwrap());
    for (node, clock) in cluster.nodes().iter().zip(clocks) {
        clock.set(offset).unwrap();
        clock.start_daemon(node).unwrap();
    }
}

/// Waits until both nodes have a session, which requires a valid certificate.
fn ready(cluster: &Cluster) {
    wait_for("both nodes to be ready", patiently(), || {
        let states = cluster.node(0).docker(&["node", "ls", "--format", "{{.Status}}"])?.ok()?;
        ensure!(states == "Ready\nReady", "{states}");
        Ok(())
    })
    .unwrap();
}

#[test]
fn nodes_renew_their_certificates_before_these_end() {
    let cluster = Cluster::builder().nodes(2).swarm().start().unwrap();
    let nodes = cluster.nodes();
    let certificates = || {
        let files = nodes.iter().map(|n| n.data_root().join("swarm/certificates/swarm-node.crt"));
        files.map(fs::read_to_string).collect::<Result<Vec<_>, _>>()
    };
    let clocks = clocks(&cluster);
    let first = certificates().unwrap();
    start_at(&cluster, &clocks, DUE);
    wait_for("other certificates", patiently(), || {
        let now = certificates()?;
        ensure!(now.iter().zip(&first).all(|(now, first)| now != first), "some are the first");
        Ok(())
    })
    .unwrap();
    start_at(&cluster, &clocks, LATER);
    ready(&cluster);
}

#[test]
fn tasks_start_after_clocks_were_years_ahead_and_while_they_are_years_behind() {
    let cluster = Cluster::builder().nodes(2).swarm().start().unwrap();
    let clocks = clocks(&cluster);
    cluster.load_image(&web_image().unwrap()).unwrap();
    let certificate = |node: &Node| {
        fs::read_to_string(node.data_root().join("swarm/certificates/swarm-node.crt")).unwrap()
    };
    for offset in [800 * DAY, -800 * DAY] {
        let before = Vec::from_iter(cluster.nodes().iter().map(certificate));
        start_at(&cluster, &clocks, offset);
        wait_for("certificates that fit the clocks", patiently(), || {
            ensure!(cluster.nodes().iter().all(|node| !before.contains(&certificate(node))));
            Ok(())
        })
        .unwrap();
    }
    let create = ["service", "create", "-d", "--name", "web", "--mode", "global", WEB_IMAGE];
    cluster.node(0).docker(&create).unwrap().ok().unwrap();
    cluster.wait_for_tasks("web", 2, patiently()).unwrap();
}

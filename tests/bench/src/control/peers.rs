//! Runs other programs on the hosts of a cluster that has no Shoal daemons. The programs are from
//! Debian packages unpacked below `target/peers`. They end with the cluster.

use anyhow::{Context as _, ensure};
use shoal_tests::{Cluster, Node, patiently, start_logging, wait_for};
use std::{env, path::PathBuf};

/// The port of etcd's health check.
const ETCD_PORT: u16 = 2379;

/// Returns the directory of the unpacked peers.
pub(crate) fn directory() -> anyhow::Result<PathBuf> {
    let directory = env::var_os("SHOAL_PEERS").context(
        "SHOAL_PEERS does not name the directory with the peers: cargo xtask bench unpacks them",
    )?;
    Ok(directory.into())
}

/// Starts an etcd cluster on three hosts. Returns the unix sockets of its members.
pub(super) fn etcd() -> anyhow::Result<(Cluster, Vec<PathBuf>)> {
    let cluster = Cluster::builder().nodes(3).without_daemons().start()?;
    let url = |index: usize, port: u16| format!("http://{}:{port}", cluster.node(index).addr());
    let socket = |index: usize| format!("etcd{index}:{ETCD_PORT}");
    let members: Vec<String> = (0..3).map(|i| format!("m{i}={}", url(i, 2380))).collect();
    for index in 0..3 {
        let node = cluster.node(index);
        // If the URL has only a name and a port, etcd creates a unix socket of that name in its
        // working directory.
        let mut command = node.command("/bin/sh");
        command.args(["-ec", "cd \"$0\"; exec \"$@\""]).arg(cluster.directory());
        command.arg(directory()?.join("usr/bin/etcd"));
        command.args(["--name", &format!("m{index}"), "--logger=zap", "--log-level=error"]);
        command.arg("--data-dir").arg(cluster.directory().join(format!("etcd{index}")));
        let (client, peer) = (url(index, ETCD_PORT), url(index, 2380));
        let listen = format!("{client},unix://{}", socket(index));
        command.args(["--listen-client-urls", &listen, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        command.args(["--initial-cluster", &members.join(","), "--initial-cluster-state", "new"]);
        start_logging(&mut command, &cluster.directory().join(format!("etcd{index}.log")))?;
    }
    let sockets = (0..3).map(|index| cluster.directory().join(socket(index))).collect();
    wait_for("etcd to have a leader", patiently(), || {
        let health = cluster.node(0).http_get(&format!("{}/health", url(0, ETCD_PORT)))?;
        ensure!(health.body.contains("\"true\""), "{}", health.body);
        Ok(())
    })?;
    Ok((cluster, sockets))
}

/// Starts a Docker swarm in which all hosts are managers. Returns their API sockets.
pub(crate) fn swarm(hosts: usize) -> anyhow::Result<(Cluster, Vec<PathBuf>)> {
    let cluster = Cluster::builder().nodes(hosts).without_daemons().start()?;
    let programs = directory()?;
    for node in cluster.nodes() {
        node.start_dockerd(&programs, &["--iptables=false", "--bridge=none"])?;
    }
    super::join(&cluster, hosts)?;
    let sockets = cluster.nodes().iter().map(Node::api_socket).collect();
    Ok((cluster, sockets))
}

/// Starts Docker's daemon on one host, with its default settings.
pub(crate) fn docker() -> anyhow::Result<Cluster> {
    let cluster = Cluster::builder().without_daemons().start()?;
    cluster.node(0).start_dockerd(&directory()?, &[])?;
    Ok(cluster)
}

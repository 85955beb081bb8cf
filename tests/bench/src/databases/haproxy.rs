//! A client on the first node, which reaches the service `db` by its VIP or through HAProxy.

use anyhow::Context as _;
use shoal_tests::{Cluster, RunningTask, WEB_IMAGE, patiently, program_mounts, web_image};
use std::{env, fs, net::Ipv4Addr};

/// The flags of `db`. Like HAProxy's check, this one runs every second, and one result counts.
pub(super) const CHECKED: &str = "--network bench --constraint node.role==worker \
    -l shoal.lb.check=http:8008/primary -l shoal.lb.check.single=true";

pub(super) struct Client {
    pub(super) task: RunningTask,
    /// The VIP, and HAProxy.
    pub(super) targets: [Ipv4Addr; 2],
}

pub(super) fn cluster() -> anyhow::Result<Cluster> {
    let cluster = Cluster::builder().nodes(2).clients(1).swarm().start()?;
    cluster.load_image(&web_image()?)?;
    cluster.node(0).shell("shoal network create -d overlay bench")?.ok()?;
    Ok(cluster)
}

/// HAProxy runs on the client's node, so both paths cross the overlay once.
pub(super) fn client(
    cluster: &Cluster,
    servers: &[RunningTask],
    port: u16,
) -> anyhow::Result<Client> {
    let network = cluster.network_id("bench")?;
    let mut config = format!(
        "global\n maxconn 200\n\
         listen db\n bind :{port}\n timeout connect 3s\n timeout client 1m\n timeout server 1m\n\
         option httpchk GET /primary\n default-server check port 8008 inter 1s rise 1 fall 1\n"
    );
    for server in servers {
        config += &format!("server {} {}:{port}\n", server.id, server.address_on(&network)?);
    }
    fs::write(cluster.node(0).data_root().join("haproxy.cfg"), config)?;
    let peers = env::var("SHOAL_PEERS").context("SHOAL_PEERS is not set")?;
    let create = "shoal service create -d --network bench --constraint node.role==manager --name";
    let script = format!(
        "shoal config create haproxy.cfg haproxy.cfg; {create} client {WEB_IMAGE}; \
         {create} haproxy --config haproxy.cfg --mount 'type=bind,src={peers},dst=/peers,ro' {} \
         {WEB_IMAGE} /peers/usr/sbin/haproxy -f /haproxy.cfg",
        program_mounts()
    );
    cluster.node(0).shell(&script)?.ok()?;
    let haproxy = cluster.wait_for_tasks("haproxy", 1, patiently())?[0].address_on(&network)?;
    let task = cluster.wait_for_tasks("client", 1, patiently())?.remove(0);
    Ok(Client { task, targets: [cluster.vip("db", "bench")?, haproxy] })
}

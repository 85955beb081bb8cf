//! Two nodes with a server and clients at the ends of every path that a connection can take.

use crate::{
    Churn, Cluster, EchoServer, Ending, WEB_IMAGE, in_network_of, patiently, wait_for, web_image,
};
use std::net::IpAddr;

/// The paths, each with an [`EchoServer`] at its end.
pub struct Paths {
    /// Between containers of one node.
    pub one_node: Churn,
    /// Between containers of two nodes.
    pub two_nodes: Churn,
    /// The same by a VIP, which is translated in each packet.
    pub vip: Churn,
    /// From outside to the node of the task.
    pub published: Churn,
    /// From another client to the other node.
    pub mesh: Churn,
    /// From a container to the outside.
    pub outside: Churn,
    /// A process in the server's container.
    pub server: u32,
    _servers: [EchoServer; 2],
}

impl Paths {
    /// The servers' port. The one before it is published, too.
    pub const PORT: u16 = 5202;

    /// Starts the containers in a swarm of two nodes that has two clients outside.
    pub fn on(cluster: &Cluster) -> anyhow::Result<Paths> {
        let outside = (cluster.client(0).holder(), crate::address(crate::Segment::Clients, 0).0);
        cluster.load_image(&web_image()?)?;
        let create = "shoal service create -d --network paths --name";
        let script = format!(
            "shoal network create -d overlay paths
             {create} server -p 5201-5202:5201-5202 {WEB_IMAGE}
             {create} client --mode global {WEB_IMAGE}"
        );
        cluster.node(0).shell(&script)?.ok()?;
        let server = cluster.wait_for_tasks("server", 1, patiently())?.remove(0);
        let mut clients = cluster.wait_for_tasks("client", 2, patiently())?;
        clients.sort_by_key(|client| client.node != server.node);
        let (near, far) = (&clients[0], &clients[1]);
        let address = server.address_on(&cluster.network_id("paths")?)?.into();
        let servers =
            [EchoServer::start(server.pid, Self::PORT)?, EchoServer::start(outside.0, Self::PORT)?];
        let path = |from: u32, to: IpAddr| {
            let to = (to, Self::PORT).into();
            wait_for("the server", patiently(), || {
                Ok(in_network_of(from, || Ending::Reset.connect(to))??)
            })?;
            anyhow::Ok(Churn { from, to })
        };
        Ok(Paths {
            one_node: path(near.pid, address)?,
            two_nodes: path(far.pid, address)?,
            vip: path(far.pid, cluster.vip("server", "paths")?.into())?,
            published: path(outside.0, cluster.node(near.node).addr())?,
            mesh: path(cluster.client(1).holder(), cluster.node(far.node).addr())?,
            outside: path(near.pid, outside.1)?,
            server: server.pid,
            _servers: servers,
        })
    }

    /// The paths on which Shoal tracks connections, with their names.
    pub fn tracked(&self) -> [(&'static str, Churn); 4] {
        [
            ("published port", self.published),
            ("VIP", self.vip),
            ("to the outside", self.outside),
            ("published port of another node", self.mesh),
        ]
    }
}

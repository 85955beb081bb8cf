//! A cluster across homes, offices and clouds. The nodes' segment stands for the Internet.

use super::{Cluster, each};
use crate::{Host, OverlayDrop, Segment, address::ROUTER};
use anyhow::Context as _;
use serde_json::Value;
use std::{fs, net::SocketAddr, ops::Deref};

/// The first three bytes of every home's LAN, and of a carrier's network (RFC 6598).
pub(super) const HOME: &str = "192.168.1";
const CARRIER: &str = "100.64.0";
/// The last byte of the first host behind each router.
pub(super) const FIRST_HOST: usize = 10;

/// How a node is connected. Routers drop unsolicited packets, and their LANs have only IPv4.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Public addresses of both families.
    Public,
    /// Only a public IPv6 address.
    Ipv6Only,
    /// Behind a router that keeps source ports where it can.
    Nat,
    /// Behind a router that forwards the cluster's ports. The node advertises the router's address.
    Forwarded,
    /// Like [`Access::Nat`] for other nodes, but the router forwards all ports for outside clients.
    OpenToClients,
    /// Behind a router that picks a random port for each destination.
    RandomNat,
    /// Behind a home's router and a carrier's.
    DoubleNat,
    /// Behind a router that passes no UDP.
    NoUdp,
    /// On the LAN of the earlier node with this index.
    Beside(usize),
}

/// A cluster whose nodes each have an [`Access`]. It also has all methods of [`Cluster`].
#[derive(Debug)]
pub struct Sites {
    cluster: Cluster,
    access: Vec<Access>,
}

impl Deref for Sites {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl Sites {
    /// Starts a node for each entry, and one outside client. The nodes are in no swarm yet.
    pub fn start(access: &[Access]) -> anyhow::Result<Sites> {
        let mut cluster =
            Cluster::builder().nodes(access.len()).clients(1).without_daemons().start()?;
        for (index, access) in access.iter().enumerate() {
            cluster.set_access(index, *access)?;
        }
        cluster.start_daemons(&Vec::from_iter(0..access.len()))?;
        Ok(Sites { cluster, access: access.to_vec() })
    }

    /// Makes the first node a manager, and further ones its workers, up to `members` nodes.
    pub fn form(&self, members: usize) -> anyhow::Result<()> {
        self.node(0).docker(&["swarm", "init"])?.ok()?;
        each(1..members, |index| self.join(index))?;
        self.wait_until_ready(members)
    }

    /// Joins a node as a worker.
    pub fn join(&self, index: usize) -> anyhow::Result<()> {
        let first = self.node(0);
        let token = first.docker(&["swarm", "join-token", "-q", "worker"])?.ok()?;
        let ip = if self.access[index] == Access::Ipv6Only { first.addr6() } else { first.addr() };
        let manager = SocketAddr::new(ip, 2377).to_string();
        let public = self.node(index).addr().to_string();
        let mut join = vec!["swarm", "join", "--token", &token, &manager];
        if self.access[index] == Access::Forwarded {
            join.extend(["--advertise-addr", &public]);
        }
        self.node(index).docker(&join)?.ok().map(drop)
    }

    /// Returns the bytes that a node has received on its uplink.
    pub fn received_bytes(&self, index: usize) -> anyhow::Result<u64> {
        let table = fs::read_to_string(format!("/proc/{}/net/dev", self.node(index).holder()))?;
        let row = table.lines().find_map(|line| line.trim_start().strip_prefix("eth0:"));
        let bytes = row.context("the node has no eth0")?.split_whitespace().next();
        Ok(bytes.context("eth0 lacks a counter")?.parse()?)
    }

    /// Returns what one node's API reports about its overlay path to another.
    pub fn path(&self, from: usize, to: usize) -> anyhow::Result<Value> {
        let overlay: Value =
            serde_json::from_str(&self.node(from).api("GET", "/shoal/overlay", "")?.body)?;
        let mut peers = overlay["Peers"].as_array().into_iter().flatten();
        let name = self.node(to).name();
        let peer = peers.find(|peer| peer["Node"] == name);
        peer.cloned().with_context(|| format!("{name} is not in {overlay}"))
    }
}

impl Cluster {
    /// Changes a public node's access. Call this before its daemon starts.
    pub fn set_access(&mut self, index: usize, access: Access) -> anyhow::Result<()> {
        // Nodes try addresses to which they have no route, and relay more than a relay allows.
        self.expect_drops(OverlayDrop::SendFailed);
        self.expect_drops(OverlayDrop::RelayLimit);
        let node = &self.nodes[index];
        match access {
            Access::Public => return Ok(()),
            Access::Ipv6Only => return node.script("ip -4 address flush dev eth0"),
            _ => self.wire.leave(node)?,
        }
        if let Access::Beside(other) = access {
            let router = self.routers.get(&other).and_then(|routers| routers.last());
            return plug(
                node,
                router.context("that node has no router")?,
                HOME,
                FIRST_HOST + index,
            );
        }
        // With the node's name, a router's link is the one that tests cut or delay.
        let home = self.start_router(node.name(), HOME, access)?;
        plug(node, &home, HOME, FIRST_HOST)?;
        let mut routers = vec![home];
        if access == Access::DoubleNat {
            let carrier = self.start_router(node.name(), CARRIER, access)?;
            plug(&routers[0], &carrier, CARRIER, FIRST_HOST)?;
            routers.insert(0, carrier);
        }
        self.wire.join(&routers[0], Segment::Nodes, index)?;
        self.routers.insert(index, routers);
        Ok(())
    }

    /// Reconnects a node's outer router with the public address that ends in `last`. The router
    /// forgets its mappings, also if the address stays the same.
    pub fn reconnect_router(&self, index: usize, last: u8) -> anyhow::Result<()> {
        self.routers[&index][0].script(&format!(
            "ip -4 address flush dev eth0\n\
             ip address add {}/24 dev eth0\n\
             ip route replace default via {}",
            Segment::Nodes.v4(last),
            Segment::Nodes.v4(ROUTER)
        ))
    }

    fn start_router(&self, name: &str, lan: &str, access: Access) -> anyhow::Result<Host> {
        let rule = match access {
            Access::RandomNat => "outgoing oifname eth0 masquerade fully-random".to_owned(),
            Access::NoUdp => "passing oifname eth0 meta l4proto udp drop".to_owned(),
            Access::Forwarded => format!(
                "incoming iifname eth0 meta l4proto {{ tcp, udp }} th dport {{ 2377, 51820 }} \
                 dnat to {lan}.{FIRST_HOST}"
            ),
            Access::OpenToClients => format!(
                "incoming ip saddr {}/24 dnat to {lan}.{FIRST_HOST}",
                Segment::Clients.v4(0)
            ),
            _ => "passing counter".to_owned(),
        };
        let router = Host::start(name, &self.guardian, "")?;
        // Without loose tracking, a forgotten TCP connection is dropped silently: the worst case.
        router.script(&format!(
            "echo 1 >/proc/sys/net/ipv4/ip_forward
             ip link add lan up type bridge
             ip address add {lan}.1/24 dev lan
             nft 'table ip router {{
                 chain incoming {{ type nat hook prerouting priority -100; }}
                 chain outgoing {{ type nat hook postrouting priority 100; oifname eth0 masquerade; }}
                 chain own {{ type filter hook input priority 0; iifname eth0 drop; }}
                 chain passing {{
                     type filter hook forward priority 0
                     ct status dnat accept
                     iifname eth0 ct state new drop
                     oifname eth0 ct state invalid drop
                 }}
             }}'
             nft 'insert rule ip router {rule}'
             echo 0 >/proc/sys/net/netfilter/nf_conntrack_tcp_loose"
        ))?;
        Ok(router)
    }
}

/// Connects a host to a router's LAN, with the address that ends in `last`.
pub(super) fn plug(host: &Host, router: &Host, lan: &str, last: usize) -> anyhow::Result<()> {
    let port = host.name();
    router.script(&format!(
        "ip link add {port} type veth peer name eth0 netns {}\n\
         ip link set {port} master lan up",
        host.holder()
    ))?;
    host.script(&format!(
        "ip address add {lan}.{last}/24 dev eth0\n\
         ip link set eth0 up\n\
         ip route add default via {lan}.1"
    ))
}

//! Checks tunnels for the leader: to nodes without heartbeats, and to nodes that get no answer from
//! this one.
use super::{OVERLAY, Plane};
use anyhow::{Context, Result};
use shoal_common::boxed;
use shoal_net::NetStatus;
use socket2::{Domain, Protocol, Socket, Type};
use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddrV4},
    time::Duration,
};
use tokio::time::sleep;

/// Time between two looks at what has arrived.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);
/// Looks until the other nodes count as not answering: time for a handshake and an echo on the
/// longest paths.
const MAX_LOOKS: usize = 5;

impl Plane {
    /// Sends an echo request to each of these nodes that is a peer. Returns those from which
    /// something authentic arrives. The engine searches for another path to the others.
    #[boxed]
    pub async fn answering_tunnels(&self, nodes: &[String]) -> Vec<String> {
        self.check_tunnels(nodes).await.unwrap_or_else(|error| {
            tracing::debug!("cannot check the tunnels to silent nodes: {error:#}");
            Vec::new()
        })
    }

    async fn check_tunnels(&self, nodes: &[String]) -> Result<Vec<String>> {
        let table = self.core.read().table.clone();
        let own = table.overlay.context("this node has no overlay address")?;
        let peers: Vec<_> = table.peers.iter().filter(|p| nodes.contains(&p.node_id)).collect();
        let mut net = self.net.connect().await?;
        let before = received(net.status().await?);
        send_echoes(own, peers.iter().map(|peer| peer.overlay))?;
        let mut answering = Vec::new();
        for _ in 0..MAX_LOOKS {
            sleep(LOOK_INTERVAL).await;
            let now = received(net.status().await?);
            let answer =
                peers.iter().filter(|p| now.get(&p.public_key) > before.get(&p.public_key));
            answering = answer.map(|peer| peer.node_id.clone()).collect();
            if answering.len() == peers.len() {
                break;
            }
        }
        Ok(answering)
    }
}

/// Sends echo requests through the tunnel, between the overlay addresses of nodes.
pub(super) fn send_echoes(own: Ipv4Addr, peers: impl IntoIterator<Item = Ipv4Addr>) -> Result<()> {
    // Bound to the device, so that no route is needed.
    let socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::ICMPV4))?;
    socket.set_header_included_v4(true)?;
    socket.bind_device(Some(OVERLAY.as_bytes()))?;
    socket.set_nonblocking(true)?;
    for peer in peers {
        let to = SocketAddrV4::new(peer, 0);
        socket.send_to(&echo_request(own, peer), &to.into())?;
    }
    Ok(())
}

/// Bytes received from each peer, by its key.
fn received(status: NetStatus) -> BTreeMap<String, u64> {
    status.peers.into_iter().map(|peer| (peer.public_key, peer.rx_bytes)).collect()
}

/// An echo request without data (RFC 792). The kernel fills in the IP header's checksum (raw(7)).
fn echo_request(from: Ipv4Addr, to: Ipv4Addr) -> Vec<u8> {
    const IP: [u8; 12] = [0x45, 0, 0, 28, 0, 0, 0x40, 0, 64, 1, 0, 0];
    const ICMP: [u8; 8] = [8, 0, 0xf7, 0xff, 0, 0, 0, 0];
    [&IP[..], &from.octets(), &to.octets(), &ICMP].concat()
}

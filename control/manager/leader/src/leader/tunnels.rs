//! Finds out whether the tunnel of a node without heartbeats still answers. Then only its daemon, or
//! its way to the managers, has failed.
//!
//! Some of the node's peers are asked to send it a packet. If it has no peers, the leader tries
//! its ports. Neither is a proof, but a wrong answer only delays the replacement of
//! tasks by two minutes.
use super::watchdog::Heartbeats;
use crate::sessions::{Sessions, publisher::AssignmentPublisher};
use shoal_common::boxed;
use shoal_model::Node;
use shoal_rpc::{Tunnels, manager_message::Kind};
use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::Interest,
    net::{TcpStream, UdpSocket},
    task::JoinSet,
    time::{Instant, timeout},
};

/// Peers that are asked about one node. One of them may be cut off, too.
const WITNESSES: usize = 3;

/// Nodes that are checked in one round. More than these do not lose their daemons at once by
/// chance; the others count as not answering.
const MAX_CHECKED: usize = 256;

/// How long a host may take to answer at its control port: several of the longest round trips.
const PORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Wait for the refusal of a datagram, besides twice the round trip.
const REFUSAL_WAIT: Duration = Duration::from_millis(100);

/// The checks of one term. Dropping it ends those in progress.
pub(super) struct TunnelChecks {
    sessions: Arc<Sessions>,
    publisher: Arc<AssignmentPublisher>,
    heartbeats: Arc<Heartbeats>,
    running: JoinSet<()>,
}

impl TunnelChecks {
    pub(super) fn new(
        sessions: Arc<Sessions>,
        publisher: Arc<AssignmentPublisher>,
        heartbeats: Arc<Heartbeats>,
    ) -> TunnelChecks {
        TunnelChecks { sessions, publisher, heartbeats, running: JoinSet::new() }
    }

    /// Begins a check of these nodes. The answers go to [`Heartbeats`].
    pub(super) fn ask<'a>(&mut self, silent: impl Iterator<Item = &'a Node>) {
        while self.running.try_join_next().is_some() {}
        let mut questions: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for node in silent.take(MAX_CHECKED) {
            let peers = self.publisher.peers_of(&node.id, WITNESSES);
            if peers.is_empty() {
                self.try_ports(node);
            }
            for peer in peers {
                questions.entry(peer).or_default().push(node.id.clone());
            }
        }
        for (peer, nodes) in questions {
            if let Some(session) = self.sessions.get(&peer) {
                // A full queue drops the question, and the next round repeats it.
                session.send(Kind::CheckTunnels(Tunnels { nodes }));
            }
        }
    }

    fn try_ports(&mut self, node: &Node) {
        let control = node.description.as_ref().and_then(|description| description.control_addr);
        let Some((control, tunnel)) = control.zip(node.overlay.endpoint) else { return };
        let (heartbeats, id) = (self.heartbeats.clone(), node.id.clone());
        self.running.spawn(boxed(async move {
            if listens(control, tunnel).await.unwrap_or(false) {
                heartbeats.tunnels_answered(&[id]);
            }
        }));
    }
}

/// Whether the host is there and has the tunnel's port open. WireGuard answers no stranger, but a
/// host refuses datagrams for a closed port.
async fn listens(control: SocketAddr, tunnel: SocketAddr) -> io::Result<bool> {
    let began = Instant::now();
    match timeout(PORT_TIMEOUT, TcpStream::connect(control)).await? {
        Err(error) if error.kind() != ErrorKind::ConnectionRefused => return Err(error),
        _ => {}
    }
    let wait = began.elapsed() * 2 + REFUSAL_WAIT;
    let socket = match tunnel {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?,
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).await?,
    };
    socket.connect(tunnel).await?;
    socket.send(&[]).await?;
    // Time that passes is the good answer; the socket's error is asked for in any case.
    let _ = timeout(wait, socket.ready(Interest::ERROR)).await;
    Ok(socket.take_error()?.is_none())
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_test_support::eventually_async;

    #[tokio::test]
    async fn a_host_without_a_daemon_listens_as_long_as_its_tunnel_has_the_port() {
        let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let tunnel = socket.local_addr().unwrap();
        assert!(listens(closed, tunnel).await.unwrap());
        drop(socket);
        // A child process of another test has a copy of the socket until it runs its program.
        eventually_async("the port is closed", async || !listens(closed, tunnel).await.unwrap())
            .await;
    }
}

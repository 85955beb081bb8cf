//! The control port's sockets, and the receivers of connections that are not for gRPC.

use super::{Switchboard, TunnelInbox};
use rustix::net::sockopt::set_ipv6_v6only;
use std::{
    fmt, io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// Connections that wait in the kernel to be accepted.
const BACKLOG: u32 = 1_024;

/// A node's control port.
pub struct ControlListener {
    /// Declared first so that it closes first: the next server waits only for the other socket.
    ipv6: Option<TcpListener>,
    bound: TcpListener,
    tunnel: TunnelInbox,
    pub(super) relay: RelayHandler,
    pub(super) switchboard: Switchboard,
}

impl From<TcpListener> for ControlListener {
    /// A listener on 0.0.0.0 also accepts IPv6 if the host has it, as in Docker.
    fn from(bound: TcpListener) -> ControlListener {
        // Tokio listens with a backlog of 128. A full one drops Raft's connections too.
        if let Err(error) = rustix::net::listen(&bound, BACKLOG.cast_signed()) {
            tracing::warn!(%error, "cannot enlarge the control port's backlog");
        }
        let any = bound.local_addr().ok().filter(|addr| addr.ip() == Ipv4Addr::UNSPECIFIED);
        let ipv6 = any.and_then(|addr| {
            listen_on_ipv6(addr.port())
                .inspect_err(|error| tracing::debug!(%error, "the control port has only IPv4"))
                .ok()
        });
        ControlListener {
            ipv6,
            bound,
            tunnel: TunnelInbox::default(),
            relay: RelayHandler::default(),
            switchboard: Switchboard::default(),
        }
    }
}

impl ControlListener {
    /// Passes connections that offer [`super::RELAY_ALPN`] to `relay`.
    pub fn with_relay(self, relay: RelayHandler) -> ControlListener {
        ControlListener { relay, ..self }
    }

    /// Admits the tickets that `switchboard` has issued.
    pub fn with_switchboard(self, switchboard: Switchboard) -> ControlListener {
        ControlListener { switchboard, ..self }
    }

    /// Also serves the connections that arrive through the tunnel.
    pub fn with_tunnel(self, tunnel: TunnelInbox) -> ControlListener {
        ControlListener { tunnel, ..self }
    }

    pub(super) async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        tokio::select! {
            accepted = self.accept_on_host() => accepted,
            accepted = self.accept_from_tunnel() => Ok(accepted),
        }
    }

    async fn accept_from_tunnel(&self) -> (TcpStream, SocketAddr) {
        loop {
            let tcp = self.tunnel.next().await;
            match tcp.peer_addr() {
                Ok(addr) => return (tcp, addr),
                Err(error) => tracing::debug!(%error, "a caller has left before its handshake"),
            }
        }
    }

    async fn accept_on_host(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let Some(ipv6) = &self.ipv6 else { return self.bound.accept().await };
        tokio::select! {
            accepted = self.bound.accept() => accepted,
            accepted = ipv6.accept() => accepted,
        }
    }
}

fn listen_on_ipv6(port: u16) -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v6()?;
    set_ipv6_v6only(&socket, true)?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv6Addr::UNSPECIFIED, port).into())?;
    socket.listen(BACKLOG)
}

/// Takes the connections for the overlay's relay. The default closes them.
#[derive(Clone)]
pub struct RelayHandler(Arc<dyn Fn(std::net::TcpStream) + Send + Sync>);

impl RelayHandler {
    /// `adopt` gets non-blocking sockets of unauthenticated clients, with the ClientHello unread.
    /// It must not block, and must limit how many it keeps.
    pub fn new(adopt: impl Fn(std::net::TcpStream) + Send + Sync + 'static) -> RelayHandler {
        RelayHandler(Arc::new(adopt))
    }

    pub(super) fn adopt(&self, tcp: TcpStream) -> io::Result<()> {
        (self.0)(tcp.into_std()?);
        Ok(())
    }
}

impl Default for RelayHandler {
    fn default() -> RelayHandler {
        RelayHandler::new(drop)
    }
}

impl fmt::Debug for RelayHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RelayHandler")
    }
}

//! Accepts connections, limits the handshakes in progress, and passes the connections to their
//! server.

use super::{
    CONNECT_TIMEOUT, ControlListener, RelayHandler, Switchboard, chain,
    preamble::{self, Protocol},
};
use crate::{AdaptiveSemaphore, Members, Peer, slowdown::MAX_TIMEOUT, tls::RAFT_ALPN};
use rustix::net::{RecvFlags, recv};
use rustls::{ServerConfig, pki_types::UnixTime, server::Acceptor};
use shoal_model::Role;
use std::{
    io,
    net::SocketAddr,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch},
    task::JoinSet,
    time::timeout,
};
use tokio_rustls::{LazyConfigAcceptor, StartHandshake, server::TlsStream};
use tonic::transport::server::Connected;

/// Connections that a manager holds at once, handshakes included; more wait in the kernel's
/// backlog. Every node of the largest cluster has one, and those that join have two.
pub const MAX_CONNECTIONS: usize = 32_768;

/// Most handshakes in progress; others wait. If thousands were started together, every client would
/// reach its timeout and try again. These are enough for a thousand a second with slow clients.
/// While the process runs late there are fewer, so that Raft does not wait behind them.
pub(super) const HANDSHAKES: usize = 256;

/// Most handshakes in progress of Raft's connections: there are at most seven managers.
pub(super) const RAFT_HANDSHAKES: usize = 16;

/// How long a handshake holds its permit: a client that stops in the middle must not block others.
const MAX_PERMIT_TIME: Duration = Duration::from_millis(250);

/// A connection waits for a permit for this part of its client's timeout. After a longer wait the
/// client would have given up.
const WAIT_DIVISOR: u32 = 4;

/// Receives the connections whose handshake has succeeded.
pub(super) type Ready = mpsc::Sender<io::Result<Connection>>;

/// Accepts connections at the manager's port.
pub(super) struct ConnectionAcceptor {
    pub(super) tls: watch::Receiver<Arc<ServerConfig>>,
    pub(super) ready: Ready,
    pub(super) handshake_permits: Arc<AdaptiveSemaphore>,
    pub(super) raft: Option<RaftAcceptor>,
    pub(super) members: Arc<dyn Members>,
}

#[derive(Clone)]
pub(super) struct RaftAcceptor {
    pub(super) runtime: Handle,
    pub(super) ready: Ready,
    pub(super) handshake_permits: Arc<Semaphore>,
}

impl ConnectionAcceptor {
    /// Accepts connections and passes on those whose handshake succeeded. Ends when their server
    /// has ended.
    pub(super) async fn accept(self, listener: ControlListener) {
        let connections = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        let mut handshakes = JoinSet::new();
        while !self.ready.is_closed() {
            while handshakes.try_join_next().is_some() {} // remove finished ones
            let Ok(slot) = connections.clone().acquire_owned().await else { return };
            let (tcp, addr) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    // Probably out of file descriptors: wait instead of spinning.
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            let pending = PendingConnection {
                addr,
                slot,
                tls: self.tls.borrow().clone(),
                ready: self.ready.clone(),
                handshake_permits: Arc::clone(&self.handshake_permits),
                raft: self.raft.clone(),
                relay: listener.relay.clone(),
                switchboard: listener.switchboard.clone(),
                max_wait: self.members.connect_timeout() / WAIT_DIVISOR,
            };
            handshakes.spawn(async move {
                match timeout(MAX_TIMEOUT, pending.handshake(tcp)).await {
                    Ok(Ok(())) => {}
                    Ok(Err(error)) => {
                        tracing::info!(%addr, error = chain(&error), "TLS handshake failed");
                    }
                    Err(_) => tracing::info!(%addr, "TLS handshake took too long"),
                }
            });
        }
    }
}

/// A connection before its handshake.
struct PendingConnection {
    addr: SocketAddr,
    slot: OwnedSemaphorePermit,
    tls: Arc<ServerConfig>,
    ready: Ready,
    handshake_permits: Arc<AdaptiveSemaphore>,
    raft: Option<RaftAcceptor>,
    relay: RelayHandler,
    switchboard: Switchboard,
    /// How long it may wait for a permit.
    max_wait: Duration,
}

impl PendingConnection {
    async fn handshake(self, tcp: TcpStream) -> io::Result<()> {
        tcp.set_nodelay(true)?;
        shoal_common::congestion::suit_path(&tcp);
        // Only a client that has sent something gets the time that an overloaded node needs.
        match timeout(CONNECT_TIMEOUT, preamble::peek(&tcp)).await?? {
            Protocol::Grpc => {}
            Protocol::CallBack => return self.switchboard.admit(tcp).await,
            Protocol::Relay => {
                tracing::debug!(addr = %self.addr, "passing a connection to the overlay's relay");
                return self.relay.adopt(tcp);
            }
        }
        // A client that sends nothing needs no permit: only the next step takes CPU time.
        let hello = LazyConfigAcceptor::new(Acceptor::default(), tcp).await?;
        let wants_raft =
            hello.client_hello().alpn().is_some_and(|mut all| all.any(|one| one == RAFT_ALPN));
        if let Some(raft) = self.raft.clone().filter(|_| wants_raft) {
            // The socket moves to Raft's runtime.
            let StartHandshake { accepted, io, .. } = hello;
            let (tcp, runtime) = (io.into_std()?, raft.runtime.clone());
            let mut task = JoinSet::new();
            task.spawn_on(
                async move {
                    let hello = StartHandshake::from_parts(accepted, TcpStream::from_std(tcp)?);
                    self.handshake_for_raft(hello, raft).await
                },
                &runtime,
            );
            return task.join_next().await.map_or(Ok(()), |done| done.map_err(io::Error::other)?);
        }
        let permit = timeout(self.max_wait, self.handshake_permits.queue().acquire_owned()).await;
        let permit = self
            .handshake_permits
            .track(permit.map_err(|_| too_many_handshakes())?.map_err(io::Error::other)?);
        let ready = self.ready.clone();
        let connection = self.complete(hello, permit).await?;
        drop(ready.send(Ok(connection)).await);
        Ok(())
    }

    async fn handshake_for_raft(
        self,
        hello: StartHandshake<TcpStream>,
        raft: RaftAcceptor,
    ) -> io::Result<()> {
        let permit = timeout(self.max_wait, raft.handshake_permits.acquire_owned()).await;
        let permit = permit.map_err(|_| too_many_handshakes())?.map_err(io::Error::other)?;
        let connection = self.complete(hello, permit).await?;
        if connection.peer.identity.as_ref().is_none_or(|node| node.role != Role::Manager) {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, "it is not a manager's"));
        }
        drop(raft.ready.send(Ok(connection)).await);
        Ok(())
    }

    async fn complete<T>(
        self,
        hello: StartHandshake<TcpStream>,
        permit: T,
    ) -> io::Result<Connection> {
        // A server that has fallen behind would otherwise spend its time on abandoned attempts.
        if has_given_up(&hello.io) {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the client has given up"));
        }
        let mut handshake = pin!(hello.into_stream(self.tls));
        let io = match timeout(MAX_PERMIT_TIME, handshake.as_mut()).await {
            Ok(done) => done?,
            Err(_) => {
                drop(permit);
                handshake.await?
            }
        };
        let certificate = io.get_ref().1.peer_certificates().and_then(|chain| chain.first());
        let peer = Peer::new(self.addr, certificate, UnixTime::now()).map_err(io::Error::other)?;
        Ok(Connection { io, peer, _slot: self.slot })
    }
}

/// Whether the client has closed the connection after its first message.
fn has_given_up(tcp: &TcpStream) -> bool {
    matches!(recv(tcp, &mut [0_u8; 1][..], RecvFlags::PEEK), Ok((0, _)))
}

fn too_many_handshakes() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "too many handshakes in progress")
}

/// An accepted connection.
pub(super) struct Connection {
    io: TlsStream<TcpStream>,
    peer: Peer,
    _slot: OwnedSemaphorePermit,
}

impl Connected for Connection {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.peer.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    /// HTTP/2 has the head of each frame and its content in two buffers. Without this method each
    /// would be a TLS record and a packet of its own.
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

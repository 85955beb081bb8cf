//! Accepts connections. There is one task per listener and one per connection, all owned by
//! [`serve_listeners`]. When `shutdown` completes, idle connections are closed, and requests in
//! progress have [`GRACE`] to end.
//!
//! A client chooses the version of HTTP: by TLS's negotiation (ALPN), or by its first bytes. With
//! HTTP/2 each request has a task as well, which ends with its connection. Hijacked streams exist
//! only with HTTP/1.1.
mod client;
pub(crate) mod heads;
mod limiter;
mod tls;
mod unread;
mod waking;

use crate::browser::VerifiedHost;
use axum::{Extension, body::Body, response::Response};
pub(crate) use client::{ClientConnection, WeakConnection};
use client::{MonitoredBody, Receiver, Socket};
use heads::{Heads, MAX_HEAD};
use hyper::{Request, Version, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
    service::TowerToHyperService,
};
use limiter::{Awaited, ConnectionLimiter, ConnectionPermit, RequestInProgress, Waits};
use shoal_common::boxed;
use std::{convert::Infallible, future::Future, io, sync::Arc, time::Duration};
pub(crate) use tls::{ClientCertificates, common_name};
pub use tls::{ServerTls, TlsFiles};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, UnixListener},
    sync::watch,
    task::JoinSet,
    time::timeout,
};
use tower::ServiceExt;
use waking::wake_at_end;

/// Time that requests in progress have after the shutdown began.
const GRACE: Duration = Duration::from_secs(2);
/// Maximum connections over all listeners. The daemon may have twice as many files open besides the
/// connections of nodes.
/// At the limit a connection that waits for its client is closed, so idle clients cannot block
/// others.
const MAX_CONNECTIONS: usize = 4096;
/// Time limit for the head of a request (Docker's `ReadHeaderTimeout`). Without it, idle
/// connections would keep their file descriptors.
const HEAD_TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum connections that read metrics. Few programs do, and each only for a moment.
const MAX_SCRAPES: usize = 64;
/// Bytes by which a head may grow when its query is moved into a header.
const MAX_LINE: usize = 4 << 10;
/// Pause after a failed accept (out of file descriptors), so that the loop does not spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Idle time after which a client of HTTP/2 gets a ping. It has 20 s to answer (hyper's default).
const PING_INTERVAL: Duration = Duration::from_secs(60);

/// A socket to accept connections on.
#[derive(Debug)]
pub enum Listener {
    /// A unix socket.
    Unix(UnixListener),
    /// A unix socket that the sender replaces when its file was deleted.
    Replaceable(watch::Receiver<Arc<UnixListener>>),
    /// A TCP socket. Every client that reaches it controls the node.
    Tcp(TcpListener),
    /// A TCP socket with TLS.
    Tls(TcpListener, Arc<ServerTls>),
}

impl Listener {
    /// Its address, if it is a TCP socket.
    pub fn tcp_addr(&self) -> Option<std::net::SocketAddr> {
        match self {
            Listener::Unix(_) | Listener::Replaceable(_) => None,
            Listener::Tcp(listener) | Listener::Tls(listener, _) => listener.local_addr().ok(),
        }
    }

    async fn accept(&self) -> io::Result<Socket> {
        match self {
            Listener::Unix(listener) => Ok(Socket::Unix(listener.accept().await?.0)),
            Listener::Replaceable(listeners) => {
                let mut listeners = listeners.clone();
                loop {
                    let listener = Arc::clone(&listeners.borrow_and_update());
                    tokio::select! {
                        biased;
                        accepted = listener.accept() => return Ok(Socket::Unix(accepted?.0)),
                        Ok(()) = listeners.changed() => {}
                    }
                }
            }
            Listener::Tcp(listener) | Listener::Tls(listener, _) => {
                let (socket, _) = listener.accept().await?;
                if let Err(e) = socket.set_nodelay(true) {
                    tracing::debug!(error = %e, "TCP_NODELAY refused");
                }
                shoal_common::congestion::suit_path(&socket);
                Ok(Socket::Tcp(socket))
            }
        }
    }

    pub(crate) fn tls(&self) -> Option<Arc<ServerTls>> {
        match self {
            Listener::Tls(_, tls) => Some(Arc::clone(tls)),
            Listener::Unix(_) | Listener::Replaceable(_) | Listener::Tcp(_) => None,
        }
    }
}

/// Serves a connection that another node has forwarded, until it is closed.
pub async fn serve_connection(
    connection: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    routes: axum::Router,
) {
    let routes = routes.layer(Extension(VerifiedHost));
    let routes = ServiceExt::<Request<Incoming>>::map_response(routes, wake_at_end);
    // A closed half is the end of the connection: the other node has given up.
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .max_buf_size(MAX_HEAD + MAX_LINE)
        .serve_connection(TokioIo::new(connection), TowerToHyperService::new(routes))
        .with_upgrades();
    if let Err(e) = served.await {
        tracing::debug!(error = %e, "a forwarded connection ended");
    }
}

/// Serves routes on each listener until `shutdown` completes.
pub(crate) async fn serve_listeners(
    listeners: Vec<(Listener, axum::Router)>,
    shutdown: impl Future<Output = ()>,
) {
    let limiter = ConnectionLimiter::new(MAX_CONNECTIONS);
    let (stop, stopped) = watch::channel(false);
    let mut accepting = JoinSet::new();
    for (listener, routes) in listeners {
        accepting.spawn(boxed(accept(listener, routes, Arc::clone(&limiter), stopped.clone())));
    }
    drop(stopped);
    shutdown.await;
    stop.send_replace(true);
    if timeout(GRACE, async { while accepting.join_next().await.is_some() {} }).await.is_err() {
        tracing::info!("requests that did not finish within the grace period are cancelled");
        accepting.shutdown().await;
    }
}

/// Serves the routes of metrics until the future is dropped. As with the API, idle connections are
/// closed, so that they do not use up the files that the daemon may open.
#[boxed]
pub async fn serve_metrics(listener: TcpListener, routes: axum::Router) {
    let (_running, stopped) = watch::channel(false);
    accept(Listener::Tcp(listener), routes, ConnectionLimiter::new(MAX_SCRAPES), stopped).await;
}

/// Completes when the shutdown has begun.
async fn shutdown_of(stopped: &mut watch::Receiver<bool>) {
    // A dropped sender means the same.
    drop(stopped.wait_for(|stopped| *stopped).await);
}

async fn accept(
    listener: Listener,
    routes: axum::Router,
    limiter: Arc<ConnectionLimiter>,
    mut stopped: watch::Receiver<bool>,
) {
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            biased;
            () = shutdown_of(&mut stopped) => break,
            Some(_) = connections.join_next(), if !connections.is_empty() => continue,
            accepted = listener.accept() => accepted,
        };
        let socket = match accepted {
            Ok(socket) => socket,
            Err(e) => {
                tracing::warn!(error = %e, "cannot accept a connection to the API");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        // Further clients wait in the listener's queue.
        let permit = tokio::select! {
            biased;
            () = shutdown_of(&mut stopped) => break,
            permit = limiter.acquire() => permit,
        };
        let (tls, routes) = (listener.tls(), routes.clone());
        connections.spawn(boxed(connection(socket, tls, routes, permit, stopped.clone())));
    }
    while connections.join_next().await.is_some() {}
}

/// The two directions of a connection, with or without TLS.
trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// Completes the handshake of a connection with TLS, and receives its first bytes.
async fn open(
    wire: impl Duplex + 'static,
    tls: Option<Arc<ServerTls>>,
    waits: Arc<Waits>,
) -> io::Result<(Heads<Box<dyn Duplex>>, Option<ClientCertificates>)> {
    waits.received(Some(Awaited::Head));
    let (stream, certificates): (Box<dyn Duplex>, _) = match tls {
        None => (Box::new(wire), None),
        Some(tls) => {
            let (stream, certificates) = tls.accept(wire).await?;
            (Box::new(stream), certificates)
        }
    };
    let mut stream = Heads::new(stream, waits);
    stream.find_protocol().await?;
    Ok((stream, certificates))
}

/// Who is at the other end of a connection. Requests that another node forwards have none.
pub(crate) struct Peer {
    /// As in the audit log: `uid:0`, `cert:NAME` or `anonymous`.
    pub(crate) user: String,
    /// Its address or its process.
    pub(crate) from: String,
    /// Whether it lacks the certificate that the socket asks for.
    pub(crate) needs_token: bool,
}

/// What a request's handlers know of its connection.
#[derive(Clone)]
struct Client {
    receiver: Receiver,
    certificates: Option<ClientCertificates>,
    peer: Arc<Peer>,
    has_tls: bool,
    waits: Arc<Waits>,
}

impl Client {
    async fn answer(
        self,
        routes: axum::Router,
        mut request: Request<Incoming>,
    ) -> Result<Response, Infallible> {
        let several = request.version() == Version::HTTP_2;
        let in_progress = several.then(|| RequestInProgress::new(&self.waits));
        request.extensions_mut().insert(ClientConnection::new(self.receiver.clone()));
        if let Some(certificates) = self.certificates {
            request.extensions_mut().insert(certificates);
        }
        request.extensions_mut().insert(self.peer);
        if self.has_tls {
            request.extensions_mut().insert(VerifiedHost);
        }
        let answer = wake_at_end(routes.oneshot(request).await?);
        Ok(answer.map(|body| Body::new(MonitoredBody::new(body, self.receiver, in_progress))))
    }
}

async fn connection(
    socket: Socket,
    tls: Option<Arc<ServerTls>>,
    routes: axum::Router,
    permit: ConnectionPermit,
    mut stopped: watch::Receiver<bool>,
) {
    let (has_tls, verifies) = (tls.is_some(), tls.as_ref().is_some_and(|tls| tls.verifies()));
    let (account, from) = socket.peer();
    let (receiver, sender) = socket.split();
    let waits = permit.waits();
    let opening = open(tokio::io::join(receiver.clone(), sender), tls, Arc::clone(&waits));
    let opened = tokio::select! {
        biased;
        opened = timeout(HEAD_TIMEOUT, opening) => opened,
        () = shutdown_of(&mut stopped) => return,
        () = permit.revoked() => return,
    };
    let (stream, certificates) = match opened {
        Ok(Ok(opened)) => opened,
        Ok(Err(e)) => return tracing::info!(error = %e, "an API connection was not established"),
        Err(_) => return,
    };
    let named = certificates.as_ref().and_then(|all| all.first());
    let named = named.map(|own| format!("cert:{}", common_name(own).unwrap_or_default()));
    let needs_token = verifies && named.is_none();
    let user = named.or(account).unwrap_or_else(|| "anonymous".to_owned());
    let peer = Arc::new(Peer { user, from, needs_token });
    let client = Client { receiver, certificates, peer, has_tls, waits };
    let service = service_fn(move |request| client.clone().answer(routes.clone(), request));
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http1()
        // A client may close its sending half after the request, as `socat` does.
        .half_close(true)
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(MAX_HEAD + MAX_LINE)
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .max_header_list_size(MAX_HEAD as u32);
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
    let mut connection = std::pin::pin!(connection);
    let ended = tokio::select! {
        biased;
        result = connection.as_mut() => Some(result),
        () = shutdown_of(&mut stopped) => None,
        () = permit.revoked() => {
            tracing::debug!("an idle API connection was closed to make room for a new one");
            return;
        }
    };
    let result = match ended {
        Some(result) => result,
        None => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(e) = result {
        tracing::debug!(error = %e, "API connection ended");
    }
}

#[cfg(test)]
mod tests;

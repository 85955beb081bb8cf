//! A manager's server for nodes.
//!
//! [`serve`] runs in the caller's task: one loop accepts connections, and handshakes run beside it.
//! tonic runs one task for each connection. Dropping the future, or `shutdown`, ends the loop and
//! the handshakes.

use super::{
    CONNECTION_WINDOW, ControlListener, MAX_STREAMS, STREAM_WINDOW,
    acceptor::{ConnectionAcceptor, HANDSHAKES, RAFT_HANDSHAKES, RaftAcceptor, Ready},
    authorized::AuthorizedLayer,
};
use crate::{AdaptiveSemaphore, IdentityError, Members};
use rustls::ServerConfig;
use shoal_common::{Boxed, boxed};
use std::{future::Future, panic::resume_unwind, pin::pin, sync::Arc, time::Duration};
use tokio::{
    runtime::Handle,
    sync::{Semaphore, mpsc, oneshot, watch},
    task::{JoinError, JoinSet},
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{service::Routes, transport::Server};

/// Idle time after which a server sends an HTTP/2 ping, and timeout for the answer.
const KEEPALIVE: Duration = Duration::from_secs(15);

/// How long open calls may continue after `shutdown`.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);

/// A separate server for Raft, whose calls must not wait behind all others. It runs in a runtime of
/// its own and serves only connections that request it (see [`crate::raft_client_config`]). Only
/// managers have one.
pub struct RaftListener {
    /// Runtime of its connections.
    pub runtime: Handle,
    /// Services of its connections.
    pub routes: Routes,
}

/// Serves `routes` until `shutdown`, and those of `raft` if given. Every call is checked with
/// [`authorize`] and `members`, and has its [`Peer`] in the request's extensions. New connections
/// use the latest `tls` settings, which change when the node renews its certificate.
pub async fn serve(
    listener: impl Into<ControlListener>,
    tls: watch::Receiver<Arc<ServerConfig>>,
    routes: Routes,
    raft: Option<RaftListener>,
    members: Arc<dyn Members>,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), IdentityError> {
    serve_until(listener.into(), tls, routes, raft, members, boxed(shutdown)).await
}

#[boxed]
async fn serve_until(
    listener: ControlListener,
    tls: watch::Receiver<Arc<ServerConfig>>,
    routes: Routes,
    raft: Option<RaftListener>,
    members: Arc<dyn Members>,
    shutdown: Boxed<'_, ()>,
) -> Result<(), IdentityError> {
    let handshake_permits = AdaptiveSemaphore::new(HANDSHAKES);
    // A node's logs may be read slowly or not at all, and must not block its other streams.
    let nodes = Server::builder()
        .max_concurrent_streams(MAX_STREAMS)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW);
    let (ready, stop, serving) = server(nodes, routes, &members);
    let mut serving = pin!(serving);
    let mut raft_server = JoinSet::new();
    let (raft, stop_raft) = match raft {
        Some(RaftListener { runtime, routes }) => {
            let (ready, stop, serving) = server(Server::builder(), routes, &members);
            raft_server.spawn_on(serving, &runtime);
            let handshake_permits = Arc::new(Semaphore::new(RAFT_HANDSHAKES));
            (Some(RaftAcceptor { runtime, ready, handshake_permits }), Some(stop))
        }
        None => (None, None),
    };
    let acceptor = ConnectionAcceptor {
        tls,
        ready,
        handshake_permits: Arc::clone(&handshake_permits),
        raft,
        members,
    };
    tokio::select! {
        result = &mut serving => return result.map_err(IdentityError::Serve),
        Some(ended) = raft_server.join_next() => return finished(ended),
        () = acceptor.accept(listener) => {}
        () = handshake_permits.watch() => {}
        () = shutdown => {}
    }
    drop((stop, stop_raft));
    let both = async {
        let raft = raft_server.join_next().await.map_or(Ok(()), finished);
        serving.await.map_err(IdentityError::Serve).and(raft)
    };
    // Calls that are still open are cut then.
    timeout(SHUTDOWN_GRACE, both).await.unwrap_or(Ok(()))
}

type Served = Result<(), tonic::transport::Error>;

fn finished(ended: Result<Served, JoinError>) -> Result<(), IdentityError> {
    match ended {
        Ok(served) => served.map_err(IdentityError::Serve),
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        Err(_) => Ok(()), // the runtime is shutting down
    }
}

/// A gRPC server: the channel for its connections, a sender that stops it when dropped, and its
/// future.
fn server(
    settings: Server,
    routes: Routes,
    members: &Arc<dyn Members>,
) -> (Ready, oneshot::Sender<()>, impl Future<Output = Served> + use<>) {
    let (ready, incoming) = mpsc::channel(64);
    let (stop, stopped) = oneshot::channel::<()>();
    let serving = settings
        .http2_keepalive_interval(Some(KEEPALIVE))
        .http2_keepalive_timeout(Some(KEEPALIVE))
        .layer(AuthorizedLayer(Arc::clone(members)))
        .add_routes(routes)
        .serve_with_incoming_shutdown(ReceiverStream::new(incoming), async {
            let _ = stopped.await; // sent or dropped: both stop the server
        });
    (ready, stop, serving)
}

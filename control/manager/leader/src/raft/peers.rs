//! Connections to the other managers. They are kept as long as they work. There are three to each
//! manager: for Raft, for the logs of containers, and for other calls.
//!
//! A task of its own opens each connection, so a call that is given up does not end the attempt. The
//! store's pings keep those for Raft open, and [`Peers::keep_open`] those for other calls.
use crate::raft::appends::{AppendStream, Appended};
use futures_util::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use shoal_common::{boxed, spawn};
use shoal_identity::{
    CLIENT_KEEPALIVE_TIMEOUT, IdentityError, NodeCertificate, Slowdown, connect_for_streams,
    connect_quietly, peer_config, raft_client_config,
};
use shoal_rpc::{
    ManagersListRequest, RaftRequest, managers_client::ManagersClient, raft_append_reply::Answer,
    raft_client::RaftClient,
};
use shoal_store::{MAX_CALL_BYTES, RaftCall, Store, Transport, TransportError};
use std::{
    collections::BTreeMap,
    error::Error,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{runtime::Handle, sync::watch, time::timeout};
use tonic::{Status, transport::Channel};

/// Timeout for connecting to a manager, to which its round trips are added. The next attempt follows
/// soon.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Late handshakes stretch that timeout. This is the limit for connections that users wait for.
const MAX_CALL_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for a Raft call. The store's own are shorter, and follow the size of the call.
const CALL_TIMEOUT: Duration = Duration::from_secs(600);

/// Pause between two calls that keep a connection open, and the timeout of one.
const KEEP_OPEN_INTERVAL: Duration = Duration::from_secs(1);
const KEEP_OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// Replaces [`KEEP_OPEN_INTERVAL`] while the store is idle. An election or a write ends
/// this pause. Otherwise it ends just before the other manager's fourth HTTP/2 ping.
const IDLE_KEEP_OPEN_INTERVAL: Duration = Duration::from_secs(58);

/// Largest Raft message, bytes: the largest that the store sends, with its frame.
pub(crate) const MAX_RAFT_MESSAGE: usize = MAX_CALL_BYTES + 1024;

/// Connections to the other managers.
pub(crate) struct Peers {
    credentials: watch::Receiver<Arc<NodeCertificate>>,
    /// The tokio runtime of Raft.
    runtime: Handle,
    known: Mutex<BTreeMap<String, Peer>>,
}

#[derive(Default)]
struct Peer {
    connections: BTreeMap<ChannelKind, Arc<Connection>>,
    /// When its last message or answer was received.
    last_received: Option<Instant>,
    /// Shared with the tasks that open its connections.
    slowdown: Arc<Mutex<Slowdown>>,
}

/// What a connection is for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum ChannelKind {
    /// Raft. Both managers run the tasks of this connection on their Raft runtimes.
    Raft,
    /// Containers' logs. A reader may pause, which must not block other calls.
    Logs,
    /// Other calls.
    Control,
}

/// A connection, from the attempt to open it.
struct Connection {
    kind: ChannelKind,
    addr: SocketAddr,
    /// The certificate with which it was opened. The other side refuses its calls once that expires.
    certificate: Arc<NodeCertificate>,
    /// The result of the attempt, once it has ended.
    opened: watch::Receiver<Option<Result<Channel, String>>>,
    appends: AppendStream,
}

impl Connection {
    fn has_failed(&self) -> bool {
        matches!(*self.opened.borrow(), Some(Err(_)))
    }

    async fn channel(&self) -> Result<Channel, String> {
        let mut opened = self.opened.clone();
        let opened = opened.wait_for(Option::is_some).await.ok().and_then(|result| result.clone());
        opened.unwrap_or_else(|| Err("this manager is shutting down".to_owned()))
    }
}

/// Why a call to a manager has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerError {
    /// The manager cannot be reached. The call was not sent.
    #[error("manager {node} at {addr} cannot be reached: {reason}")]
    Unreachable {
        /// Node id.
        node: String,
        /// Its address.
        addr: String,
        /// Why.
        reason: String,
    },
    /// The connection was lost, or the call timed out: the manager may have carried the call out.
    #[error("manager {node} did not respond: {reason}")]
    Lost {
        /// Node id.
        node: String,
        /// Why.
        reason: String,
    },
    /// The manager answered with an error.
    #[error("manager {node}: {}", status.message())]
    Refused {
        /// Node id.
        node: String,
        /// The error.
        status: Status,
    },
}

impl Peers {
    pub(crate) fn new(
        credentials: watch::Receiver<Arc<NodeCertificate>>,
        runtime: Handle,
    ) -> Peers {
        Peers { credentials, runtime, known: Mutex::default() }
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<String, Peer>> {
        self.known.lock()
    }

    /// Records that the manager has sent a message or an answer.
    pub(crate) fn received_from(&self, node: &str) {
        let now = Instant::now();
        let mut known = self.known();
        match known.get_mut(node) {
            Some(peer) => peer.last_received = Some(now),
            None => {
                known.insert(node.to_owned(), Peer { last_received: Some(now), ..Peer::default() });
            }
        }
    }

    /// Time since the manager's last message or answer; `None` if there was none.
    pub(crate) fn unresponsive_for(&self, node: &str) -> Option<Duration> {
        self.known().get(node)?.last_received.map(|at| at.elapsed())
    }

    /// Makes one call to a manager over the connection for other calls.
    pub(crate) async fn call<T, F>(
        &self,
        node: &str,
        addr: &str,
        limit: Duration,
        call: impl FnOnce(Channel) -> F,
    ) -> Result<T, PeerError>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let reply = self
            .call_on(ChannelKind::Control, (node, addr), limit, |channel, _| call(channel))
            .await?;
        Ok(reply.into_inner())
    }

    /// Makes one call whose answers the caller may read slowly, over the connection for logs.
    pub(crate) async fn stream<T, F>(
        &self,
        node: &str,
        addr: &str,
        limit: Duration,
        call: impl FnOnce(Channel) -> F,
    ) -> Result<T, PeerError>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let reply = self
            .call_on(ChannelKind::Logs, (node, addr), limit, |channel, _| call(channel))
            .await?;
        Ok(reply.into_inner())
    }

    /// Makes a call on the manager's connection of this kind.
    async fn call_on<T, F>(
        &self,
        kind: ChannelKind,
        (node, addr): (&str, &str),
        limit: Duration,
        call: impl FnOnce(Channel, Arc<Connection>) -> F,
    ) -> Result<T, PeerError>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let unreachable = |reason: String| PeerError::Unreachable {
            node: node.to_owned(),
            addr: addr.to_owned(),
            reason,
        };
        let parsed = addr.parse().map_err(|e| unreachable(format!("{e}")))?;
        let connection = self.connection(kind, node, parsed);
        let channel = connection.channel().await.map_err(unreachable)?;
        let lost = |reason: String| {
            self.drop_connection(node, &connection);
            PeerError::Lost { node: node.to_owned(), reason }
        };
        match timeout(limit, call(channel, connection.clone())).await {
            Ok(Ok(reply)) => {
                self.received_from(node);
                Ok(reply)
            }
            // An error with a source comes from the connection. An error without one is the
            // manager's answer.
            Ok(Err(status)) if status.source().is_some() => Err(lost(status.to_string())),
            Ok(Err(status)) => Err(PeerError::Refused { node: node.to_owned(), status }),
            Err(_) => Err(lost(format!("no response within {limit:?}"))),
        }
    }

    /// Keeps a connection for other calls open to each manager, since any may be the next leader,
    /// and closes the connections to nodes that are no managers. Never returns.
    pub(crate) async fn keep_open(&self, store: &Store) {
        let own = store.node_id();
        loop {
            let members = store.members();
            self.known().retain(|node, _| members.iter().any(|member| member.node_id == *node));
            let calls = members.iter().filter(|member| member.node_id != own).map(|member| {
                // Only a call opens a channel again whose connection has ended. This is a cheap one.
                self.call(&member.node_id, &member.addr, KEEP_OPEN_TIMEOUT, |channel| async {
                    ManagersClient::new(channel).list(ManagersListRequest {}).await
                })
            });
            join_all(calls).await;
            if !store.is_leader() {
                self.close_append_streams();
            }
            store.sleep(KEEP_OPEN_INTERVAL, IDLE_KEEP_OPEN_INTERVAL).await;
        }
    }

    /// Closes a former leader's streams. Each would cause an HTTP/2 ping every second.
    fn close_append_streams(&self) {
        for peer in self.known().values() {
            if let Some(connection) = peer.connections.get(&ChannelKind::Raft) {
                connection.appends.close_if_unused();
            }
        }
    }

    /// Checks that the manager answers at this address with its own certificate.
    pub(crate) async fn check_reachable(&self, node: &str, addr: SocketAddr) -> Result<(), String> {
        self.open(ChannelKind::Control, node, addr, Arc::default()).channel().await.map(drop)
    }

    /// Begins to open a connection.
    fn open(
        &self,
        kind: ChannelKind,
        node: &str,
        addr: SocketAddr,
        slowdown: Arc<Mutex<Slowdown>>,
    ) -> Connection {
        let (own, node) = (self.credentials.borrow().clone(), node.to_owned());
        let (certificate, (result, opened)) = (Arc::clone(&own), watch::channel(None));
        let opening = async move {
            let mut limit = slowdown.lock().stretch(CONNECT_TIMEOUT, Instant::now().into());
            if kind != ChannelKind::Raft {
                limit = limit.min(MAX_CALL_CONNECT_TIMEOUT);
            }
            let connected = connect(kind, &own, &node, addr, limit).await;
            if let Err(IdentityError::Late { .. }) = connected {
                tracing::debug!(node, ?limit, "the next handshake with the manager gets more time");
                slowdown.lock().handle_delay(limit, Instant::now().into());
            }
            result.send_replace(Some(connected.map_err(|error| error.to_string())));
        };
        // A connection's tasks run on the runtime that opens it.
        match kind {
            ChannelKind::Raft => self.runtime.spawn(opening),
            ChannelKind::Logs | ChannelKind::Control => spawn(opening),
        };
        Connection { kind, addr, certificate, opened, appends: AppendStream::default() }
    }

    fn connection(&self, kind: ChannelKind, node: &str, addr: SocketAddr) -> Arc<Connection> {
        let mut known = self.known();
        let peer = known.entry(node.to_owned()).or_default();
        match peer.connections.get(&kind) {
            Some(connection)
                if connection.addr == addr
                    && !connection.has_failed()
                    && Arc::ptr_eq(&connection.certificate, &self.credentials.borrow()) =>
            {
                connection.clone()
            }
            _ => {
                let connection = Arc::new(self.open(kind, node, addr, peer.slowdown.clone()));
                peer.connections.insert(kind, connection.clone());
                connection
            }
        }
    }

    /// Removes a broken connection. The next call makes a new one.
    fn drop_connection(&self, node: &str, broken: &Arc<Connection>) {
        if let Some(peer) = self.known().get_mut(node)
            && peer
                .connections
                .get(&broken.kind)
                .is_some_and(|connection| Arc::ptr_eq(connection, broken))
        {
            peer.connections.remove(&broken.kind);
        }
    }
}

#[boxed]
impl Transport for Peers {
    async fn call(
        &self,
        node_id: &str,
        addr: &str,
        call: RaftCall,
        request: Vec<u8>,
    ) -> Result<Vec<u8>, TransportError> {
        let request = match call {
            RaftCall::Append => match self.append(node_id, addr, request).await? {
                Appended::Answered(Answer::Body(body)) => return Ok(body),
                Appended::Answered(Answer::Refused(why)) => {
                    return Err(TransportError::Refused(why));
                }
                Appended::Busy(request) => request,
            },
            _ => request,
        };
        let request = RaftRequest { kind: call.as_str().to_owned(), body: request };
        let reply =
            self.call_on(ChannelKind::Raft, (node_id, addr), CALL_TIMEOUT, |channel, _| async {
                let client = RaftClient::new(channel).max_decoding_message_size(MAX_RAFT_MESSAGE);
                client.max_encoding_message_size(MAX_RAFT_MESSAGE).call(request).await
            });
        Ok(reply.await.map_err(transport_error)?.into_inner().body)
    }
}

impl Peers {
    async fn append(
        &self,
        node: &str,
        addr: &str,
        body: Vec<u8>,
    ) -> Result<Appended, TransportError> {
        let appended = self.call_on(
            ChannelKind::Raft,
            (node, addr),
            CALL_TIMEOUT,
            |channel, connection| async move { connection.appends.call(channel, body).await },
        );
        appended.await.map_err(transport_error)
    }
}

async fn connect(
    kind: ChannelKind,
    own: &NodeCertificate,
    node: &str,
    addr: SocketAddr,
    limit: Duration,
) -> Result<Channel, IdentityError> {
    let tls = match kind {
        ChannelKind::Raft => raft_client_config(own, node),
        ChannelKind::Logs | ChannelKind::Control => peer_config(own, node),
    }?;
    let keepalive_timeout = Some(CLIENT_KEEPALIVE_TIMEOUT);
    match kind {
        ChannelKind::Logs => connect_for_streams(limit, keepalive_timeout, addr.into(), tls).await,
        ChannelKind::Raft | ChannelKind::Control => {
            connect_quietly(limit, keepalive_timeout, addr, tls).await
        }
    }
}

fn transport_error(error: PeerError) -> TransportError {
    match error {
        PeerError::Refused { status, .. } => TransportError::Refused(status.message().to_owned()),
        error => TransportError::Unreachable(Box::new(error)),
    }
}

//! The name server of a container, in its network namespace. All name servers of a node share one
//! [`NameServerState`].
use crate::{
    answer::Found,
    forward::{Forwarder, MAX_CONTAINER_QUERIES},
    kernel::{KernelAnswers, KernelServer},
    listener::{self, Outcome, Responder, Transport, read_query},
    message::{self, Explanation, MAX_NAME, MIN_UDP, Query, Response, code, kind},
    table::{NameTable, TASK_TTL},
    zone::PublicZone,
};
use aya::programs::tc::SchedClassifierLink;
use parking_lot::RwLock;
use std::{
    io,
    net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};
use tokio::{
    sync::{Semaphore, watch},
    task::JoinHandle,
};

/// Address of the name server in every container, as in Docker.
pub const NAME_SERVER: SocketAddr =
    SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::new(127, 0, 0, 11), 53));

const NO_RESOLVER: Explanation =
    Explanation { number: 0, text: "this node has no resolvers for names outside the cluster" };
const INTERNAL: Explanation =
    Explanation { number: 18, text: "this container is on internal networks only" };
const NO_RESPONSE: Explanation = Explanation { number: 22, text: "no resolver has answered" };

/// Names, forwarder and counters, which all name servers of a node share.
#[derive(Debug)]
pub struct NameServerState {
    table: RwLock<CurrentTable>,
    /// `None`: the name servers answer all queries themselves.
    kernel: Option<KernelAnswers>,
    /// Whether another process has taken over.
    replaced: watch::Sender<bool>,
    zone: RwLock<Arc<PublicZone>>,
    forwarder: RwLock<Arc<Forwarder>>,
    /// Queries that the name servers answered without resolvers, or ignored. Each query is in one of
    /// these counters, so that none of them ever decreases, nor their sum.
    answered: AtomicU64,
    forwarded: AtomicU64,
    cached: AtomicU64,
    refused: AtomicU64,
}

/// The name table in force.
#[derive(Clone, Debug, Default)]
struct CurrentTable {
    /// Counts the different tables.
    number: u64,
    names: Arc<NameTable>,
}

/// Numbers of queries.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct QueryCounts {
    /// All queries.
    pub all: u64,
    /// Of these, queries that the kernel answered in place of a name server.
    pub in_kernel: u64,
    /// Of these, queries that were forwarded to resolvers.
    pub forwarded: u64,
    /// Queries that were answered with an earlier response of a resolver.
    pub cached: u64,
    /// Queries for names outside the cluster that no resolver may answer.
    pub refused: u64,
}

impl NameServerState {
    /// Starts with an empty name table. Queries that the table does not answer go to `forwarder`.
    pub fn new(forwarder: Forwarder) -> NameServerState {
        NameServerState {
            table: RwLock::default(),
            kernel: None,
            replaced: watch::Sender::new(false),
            zone: RwLock::default(),
            forwarder: RwLock::new(Arc::new(forwarder)),
            answered: AtomicU64::new(0),
            forwarded: AtomicU64::new(0),
            cached: AtomicU64::new(0),
            refused: AtomicU64::new(0),
        }
    }

    /// Lets the kernel answer as many queries as it can. If it cannot answer any, that is logged,
    /// and the name servers answer all of them.
    pub fn answering_in_kernel(self) -> NameServerState {
        match KernelAnswers::load() {
            Ok(kernel) => NameServerState { kernel: Some(kernel), ..self },
            Err(error) => {
                tracing::warn!(%error, "the kernel cannot answer DNS queries; name servers do");
                self
            }
        }
    }

    /// Leaves all further queries to another process, which has taken over and has the same sockets.
    /// Its table may soon be a later one.
    pub fn end_answers(&self) {
        if let Some(kernel) = &self.kernel {
            kernel.end();
        }
        self.replaced.send_replace(true);
    }

    /// Completes when another process has taken over.
    pub(crate) async fn replaced(&self) {
        // Cannot fail: `self` holds the sender.
        let _ = self.replaced.subscribe().wait_for(|replaced| *replaced).await;
    }

    /// Replaces the whole name table. All later responses are from the new one.
    pub fn set(&self, table: NameTable) {
        if *self.table.read().names == table {
            // The answers in the kernel stay valid.
            return;
        }
        let names = Arc::new(table);
        let mut current = self.table.write();
        let number = current.number + 1;
        // While this is locked, queries that the kernel no longer answers wait for the new table.
        if let Some(kernel) = &self.kernel {
            kernel.set_table(number);
        }
        *current = CurrentTable { number, names };
    }

    /// Replaces the names for clients outside the cluster.
    pub fn set_zone(&self, zone: PublicZone) {
        *self.zone.write() = Arc::new(zone);
    }

    pub(crate) fn zone(&self) -> Arc<PublicZone> {
        Arc::clone(&self.zone.read())
    }

    /// Replaces the forwarder. Queries in progress complete with the old one.
    pub fn set_forwarder(&self, forwarder: Forwarder) {
        *self.forwarder.write() = Arc::new(forwarder);
    }

    /// Numbers of queries since the start.
    pub fn counts(&self) -> QueryCounts {
        let in_kernel = self.kernel.as_ref().map_or(0, KernelAnswers::count);
        let [answered, forwarded, cached, refused] =
            [&self.answered, &self.forwarded, &self.cached, &self.refused]
                .map(|count| count.load(Relaxed));
        let all = answered + in_kernel + forwarded + cached + refused;
        QueryCounts { all, in_kernel, forwarded, cached, refused }
    }
}

/// Why a name server did not start.
#[derive(Debug, thiserror::Error)]
pub enum NameServerError {
    /// The sockets cannot be used.
    #[error("cannot serve DNS on these sockets")]
    Socket(#[source] io::Error),
}

/// What answers a container's queries for names outside the cluster.
#[derive(Debug)]
enum Upstream {
    /// The node's resolvers.
    Node,
    /// The container's own resolvers.
    Own(Arc<Forwarder>),
    /// Nothing.
    Nothing,
}

/// The name server of one container.
#[derive(Debug)]
pub struct NameServer {
    state: Arc<NameServerState>,
    networks: Vec<String>,
    upstream: Upstream,
    /// For the container's queries to resolvers.
    permits: Semaphore,
    /// `None`: the kernel answers none of its queries.
    in_kernel: Option<KernelServer>,
}

/// A running name server. Dropping the handle ends it and closes its sockets.
#[derive(Debug)]
pub struct NameServerHandle {
    task: JoinHandle<()>,
    /// The kernel's program for this server. It is detached with the handle, and not with the task,
    /// which ends later: until then the container's next server could not attach the same program.
    _program: Option<SchedClassifierLink>,
}

impl NameServerHandle {
    pub(crate) fn new(task: JoinHandle<()>) -> NameServerHandle {
        NameServerHandle { task, _program: None }
    }
}

impl Drop for NameServerHandle {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl NameServer {
    /// Creates the name server of a container on `networks` (ids, in order of preference).
    pub fn new(state: Arc<NameServerState>, networks: Vec<String>) -> NameServer {
        NameServer {
            state,
            networks,
            upstream: Upstream::Node,
            permits: Semaphore::new(MAX_CONTAINER_QUERIES),
            in_kernel: None,
        }
    }

    /// Uses a forwarder to the container's own resolvers instead of the node's.
    pub fn forwarding_to(self, own_forwarder: Forwarder) -> NameServer {
        NameServer { upstream: Upstream::Own(Arc::new(own_forwarder)), ..self }
    }

    /// Never forwards a query: the container is only on internal networks, and could send data out
    /// with the names that it looks up (CVE-2024-29018).
    pub fn without_forwarding(self) -> NameServer {
        NameServer { upstream: Upstream::Nothing, ..self }
    }

    /// Lets the kernel answer in place of this server, if the [`NameServerState`] says so. Must be
    /// called from a thread in the container's network namespace, with the socket for
    /// [`NameServer::serve`].
    pub fn answer_in_kernel(&mut self, udp: &UdpSocket) {
        let kernel = self.state.kernel.as_ref();
        self.in_kernel = kernel.and_then(|kernel| kernel.serve(udp, &self.networks));
    }

    /// Starts serving on sockets that were opened in the container's namespace.
    pub fn serve(
        mut self,
        udp: UdpSocket,
        tcp: TcpListener,
    ) -> Result<NameServerHandle, NameServerError> {
        let program = self.in_kernel.as_mut().and_then(|server| server.link.take());
        let task = listener::serve(self, udp, tcp).map_err(NameServerError::Socket)?;
        Ok(NameServerHandle { task, _program: program })
    }

    fn forwarder(&self) -> Option<Arc<Forwarder>> {
        match &self.upstream {
            Upstream::Node => Some(Arc::clone(&self.state.forwarder.read())),
            Upstream::Own(forwarder) => Some(Arc::clone(forwarder)),
            Upstream::Nothing => None,
        }
    }

    /// Completes a resolver's response to this query.
    fn deliver(&self, query: &Query<'_>, transport: Transport, mut response: Vec<u8>) -> Vec<u8> {
        let mut buffer = [0; MAX_NAME];
        if message::is_negative(&response)
            && let Some(name) = query.name(&mut buffer)
            && self.state.table.read().names.may_have(&self.networks, name)
        {
            // The client must not remember for hours that a service does not exist.
            message::map_ttls(&mut response, |ttl| ttl.min(TASK_TTL));
        }
        query.shorten(response, transport.limit(query))
    }

    /// Stores what was found for a query in the kernel, which then answers the next such query. Not
    /// for queries and responses that it leaves to this server.
    fn store_in_kernel(&self, table: u64, query: &Query<'_>, found: &Found<'_>, response: &[u8]) {
        let is_plain = query.edns.is_none_or(|edns| !edns.has_options)
            && response.len() <= MIN_UDP
            && !message::is_truncated(response);
        if is_plain
            && let Some(server) = &self.in_kernel
            && let Some(kernel) = &self.state.kernel
        {
            kernel.store(server, table, query, found);
        }
    }
}

impl Responder for NameServer {
    fn answer(&self, message: &[u8], transport: Transport, response: &mut Vec<u8>) -> Outcome {
        let query = match read_query(message, response) {
            Ok(query) => query,
            Err(outcome) => {
                self.state.answered.fetch_add(1, Relaxed);
                return outcome;
            }
        };
        let CurrentTable { number, names } = self.state.table.read().clone();
        let limit = transport.limit(&query);
        if let Some(found) = Found::look_up(&names, &self.networks, &query) {
            self.state.answered.fetch_add(1, Relaxed);
            found.write(&query, Response::new(query, limit, response));
            if transport == Transport::Udp {
                self.store_in_kernel(number, &query, &found, response);
            }
            return Outcome::Answered;
        }
        let forwarder = self.forwarder().filter(|forwarder| forwarder.has_resolver(&query));
        if let Some(forwarder) = forwarder {
            let Some(cached) = forwarder.cached(&query) else {
                self.state.forwarded.fetch_add(1, Relaxed);
                return Outcome::Forward;
            };
            self.state.cached.fetch_add(1, Relaxed);
            *response = self.deliver(&query, transport, cached);
            return Outcome::Answered;
        }
        self.state.refused.fetch_add(1, Relaxed);
        let response = Response::new(query, limit, response);
        match &self.upstream {
            // The client is to try its search domains.
            _ if is_host_name(&query) => response.finish(code::NO_SUCH_NAME),
            Upstream::Nothing => response.finish_with(code::SERVER_FAILURE, Some(INTERNAL)),
            _ => response.finish_with(code::SERVER_FAILURE, Some(NO_RESOLVER)),
        }
        Outcome::Answered
    }

    async fn forward(&self, message: Vec<u8>, transport: Transport) -> Vec<u8> {
        let Ok(query) = Query::parse(&message) else { return Vec::new() };
        if let Some(forwarder) = self.forwarder()
            && let Some(response) = forwarder.ask(&query, transport, &self.permits).await
        {
            return self.deliver(&query, transport, response);
        }
        let mut response = Vec::new();
        Response::new(query, transport.limit(&query), &mut response)
            .finish_with(code::SERVER_FAILURE, Some(NO_RESPONSE));
        response
    }

    async fn replaced(&self) {
        self.state.replaced().await;
    }
}

/// Whether a query is for the addresses of a name without a dot.
fn is_host_name(query: &Query<'_>) -> bool {
    let mut buffer = [0; MAX_NAME];
    let name = query.name(&mut buffer);
    matches!(query.kind, kind::A | kind::AAAA)
        && name.is_some_and(|name| !name.is_empty() && !name.contains('.'))
}

#[cfg(test)]
mod tests;

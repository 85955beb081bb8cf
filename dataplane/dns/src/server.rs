//! The name server of a container, in its network namespace. All name servers of a node share one
//! [`NameServerState`].
use crate::{
    answer::Found,
    forward::{Forwarder, MAX_CONTAINER_QUERIES},
    kernel::{KernelAnswers, KernelServer, ProgramLink},
    listener::{Listeners, Outcome, Responder},
    lookups::{LookupResult, Lookups, Recorder},
    policies::{NameRefusal, Policies, RefusedName, ServicePolicy},
    query::{MIN_UDP, Query},
    relayed,
    response::{Explanation, Response},
    searches::Searches,
    slots::Slots,
    table::{NameChange, NameTable, TASK_TTL, VIP_TTL, is_asked_by_grpc},
    zone::{PublicZone, ZoneChange},
};
use hickory_proto::{op::ResponseCode, rr::RecordType};
use hickory_server::{net::xfer::Protocol, server::Request};
use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use shoal_lb::{AnswerMaps, LbError};
use std::{
    io,
    net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};
use tokio_util::sync::DropGuard;

/// Address of the name server in every container, as in Docker.
pub const NAME_SERVER: SocketAddr =
    SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::new(127, 0, 0, 11), 53));
/// Where its sockets are, so that port 53 is free for the container's own programs. The kernel's
/// program translates the port. No service uses port 51, and no client gets it by chance.
pub const NAME_SERVER_SOCKET: SocketAddr = SocketAddr::new(NAME_SERVER.ip(), 51);

const NO_RESOLVER: Explanation =
    Explanation { number: 0, text: "this node has no resolvers for names outside the cluster" };
const INTERNAL: Explanation =
    Explanation { number: 18, text: "this container is on internal networks only" };
const NO_RESPONSE: Explanation = Explanation { number: 22, text: "no resolver has responded" };

/// Names, forwarder and counters, which all name servers of a node share.
#[derive(Debug)]
pub struct NameServerState {
    table: RwLock<CurrentTable>,
    /// `None`: the name servers answer all queries themselves.
    kernel: Option<KernelAnswers>,
    pub(crate) listeners: Listeners,
    pub(crate) zone: RwLock<PublicZone>,
    forwarder: RwLock<Arc<Forwarder>>,
    policies: Policies,
    lookups: Lookups,
    /// Queries that the name servers answered without resolvers. Each query is in one of
    /// these counters, so that none of them ever decreases, nor their sum.
    answered: AtomicU64,
    forwarded: AtomicU64,
    cached: AtomicU64,
    refused: AtomicU64,
}

/// The name table in force.
#[derive(Debug, Default)]
struct CurrentTable {
    /// Counts the different tables.
    number: u64,
    names: NameTable,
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
            listeners: Listeners::default(),
            zone: RwLock::default(),
            forwarder: RwLock::new(Arc::new(forwarder)),
            policies: Policies::default(),
            lookups: Lookups::default(),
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
                tracing::warn!(%error, "the kernel cannot answer DNS queries; DNS servers do");
                self
            }
        }
    }

    /// Opens the addresses of allowed names in these maps. Without them, such names get no answer.
    pub fn opening_in(self, maps: AnswerMaps) -> NameServerState {
        self.policies.set_maps(maps);
        self
    }

    /// Replaces the policies of all services. They hold for all later responses.
    ///
    /// # Errors
    /// When addresses of names that are no longer listed may still be open.
    pub fn set_policies(&self, policies: &[ServicePolicy]) -> Result<(), LbError> {
        self.policies.set(policies)
    }

    /// The queries that policies have refused in the last seconds.
    pub fn refused_names(&self) -> Vec<RefusedName> {
        self.policies.refusals()
    }

    /// Leaves all further queries to another process, which has taken over and has the same sockets.
    /// Its table may soon be a later one. Blocks until the name servers' thread has had a turn.
    pub fn end_answers(&self) {
        if let Some(kernel) = &self.kernel {
            kernel.end();
        }
        self.listeners.leave_sockets();
    }

    /// Replaces the whole name table. All later responses are from the new one.
    pub fn set(&self, table: NameTable) {
        // Otherwise the answers in the kernel stay valid.
        if self.table.read().names != table {
            if NameChange::is_logged() {
                let change = self.table.read().names.change_to(&table);
                change.log();
            }
            // The old one is freed after the lock.
            let _old = std::mem::replace(&mut self.next_table().names, table);
        }
    }

    /// Changes some names, for containers and for clients outside.
    pub fn change(&self, names: NameChange, zone: ZoneChange) {
        if names != NameChange::default() {
            names.log();
            self.next_table().names.apply(names);
        }
        self.zone.write().apply(zone);
    }

    /// While this is locked, queries that the kernel no longer answers wait for the new table.
    fn next_table(&self) -> RwLockWriteGuard<'_, CurrentTable> {
        let mut current = self.table.write();
        current.number += 1;
        if let Some(kernel) = &self.kernel {
            kernel.set_table(current.number);
        }
        current
    }

    /// Replaces the names for clients outside the cluster.
    pub fn set_zone(&self, zone: PublicZone) {
        *self.zone.write() = zone;
    }

    /// Replaces the forwarder. Queries in progress complete with the old one.
    pub fn set_forwarder(&self, forwarder: Forwarder) {
        *self.forwarder.write() = Arc::new(forwarder);
    }

    /// The results of the containers' lookups.
    pub fn lookups(&self) -> &Lookups {
        &self.lookups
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
    /// Id of its task, by which it finds its policy.
    task: String,
    upstream: Upstream,
    recorder: Recorder,
    /// For the container's queries to resolvers.
    slots: Arc<Slots>,
    searches: Mutex<Searches>,
    /// `None`: the kernel answers none of its queries.
    in_kernel: Option<KernelServer>,
}

/// A running name server. Dropping the handle ends it and closes its sockets.
#[derive(Debug)]
pub struct NameServerHandle {
    _tasks: DropGuard,
    /// The kernel's program for this server. It is detached with the handle, and not with the tasks,
    /// which end later: until then the container's next server could not attach the same program.
    program: Option<ProgramLink>,
}

impl NameServerHandle {
    pub(crate) fn new(tasks: DropGuard) -> NameServerHandle {
        NameServerHandle { _tasks: tasks, program: None }
    }

    /// Ends the server, but keeps the kernel's program for the container's next one. Without the
    /// program, queries would not reach the sockets in between.
    pub fn into_program(self) -> Option<ProgramLink> {
        self.program
    }
}

impl NameServer {
    /// Creates the name server of a container on `networks` (ids, in order of preference).
    pub fn new(state: Arc<NameServerState>, networks: Vec<String>) -> NameServer {
        NameServer {
            state,
            networks,
            task: String::new(),
            upstream: Upstream::Node,
            recorder: Recorder::default(),
            slots: Slots::new(MAX_CONTAINER_QUERIES),
            searches: Mutex::default(),
            in_kernel: None,
        }
    }

    /// Follows the policy that this task has at the time of each query.
    pub fn of_task(self, task: String) -> NameServer {
        NameServer { task, ..self }
    }

    /// Records its lookups for this service, and for the task of [`NameServer::of_task`].
    pub fn recording_for(self, service: &str) -> NameServer {
        NameServer { recorder: self.state.lookups.recorder(service, &self.task), ..self }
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
    /// [`NameServer::serve`], which is at [`NAME_SERVER_SOCKET`]. `link` is that of the container's
    /// last server. Returns whether the kernel now leads queries to that address.
    pub fn answer_in_kernel(&mut self, udp: &UdpSocket, link: Option<ProgramLink>) -> bool {
        let kernel = self.state.kernel.as_ref();
        self.in_kernel = kernel.and_then(|kernel| kernel.serve(udp, &self.networks, link));
        self.in_kernel.is_some()
    }

    /// Starts serving on sockets that were opened in the container's namespace.
    pub fn serve(
        mut self,
        udp: UdpSocket,
        tcp: TcpListener,
    ) -> Result<NameServerHandle, NameServerError> {
        let program = self.in_kernel.as_mut().and_then(|server| server.link.take());
        let state = Arc::clone(&self.state);
        let tasks = state.listeners.serve(self, udp, tcp).map_err(NameServerError::Socket)?;
        Ok(NameServerHandle { _tasks: tasks, program })
    }

    fn forwarder(&self) -> Option<Arc<Forwarder>> {
        match &self.upstream {
            Upstream::Node => Some(Arc::clone(&self.state.forwarder.read())),
            Upstream::Own(forwarder) => Some(Arc::clone(forwarder)),
            Upstream::Nothing => None,
        }
    }

    fn record(&self, query: &Query, result: LookupResult, began: Instant) {
        let is_for_addresses = matches!(query.kind(), RecordType::A | RecordType::AAAA);
        let name = if is_for_addresses { query.text() } else { None };
        self.recorder.record(name, result, began.elapsed());
    }

    /// Completes a resolver's response to this query.
    fn deliver(&self, query: &Query, mut response: Vec<u8>, began: Instant) -> Vec<u8> {
        if let Err(reason) = self.state.policies.admit(&self.task, query, &response) {
            self.record(query, LookupResult::Denied, began);
            return refusal(query, reason);
        }
        // NXDOMAIN would tell the client that the service's name has no addresses either.
        if !relayed::has_records(&response)
            && let Some(denial) = self.denial_of_shared_name(query)
        {
            tracing::debug!(name = query.text(), "no public record, so the cluster answers");
            self.record(query, result_of(&denial), began);
            return denial;
        }
        self.record(query, result_of(&response), began);
        if let Some(header) = relayed::header(&response)
            && let Some(name) = query.text()
            && self.state.table.read().names.may_have(&self.networks, name)
        {
            // The client must not remember for hours that a service does not exist, or an outside
            // address for its name.
            let longest = if header.counts.answers == 0 { TASK_TTL } else { VIP_TTL };
            relayed::map_ttls(&mut response, |ttl| ttl.min(longest));
        }
        relayed::shorten(response, query)
    }

    /// Whether a resolver may get this query.
    fn may_forward(&self, query: &Query) -> bool {
        self.forwarder().is_some_and(|forwarder| forwarder.has_resolver(query))
            && self.state.policies.allows(&self.task, query)
    }

    /// The cluster's negative response, if the query is for a name that may also be a public one.
    fn denial_of_shared_name(&self, query: &Query) -> Option<Vec<u8>> {
        let table = self.state.table.read();
        let found = Found::look_up(&table.names, &self.networks, query)?;
        found.may_hide_public_records(query).then(|| found.write(query, Response::new(query)))
    }

    /// The response that ends a client's wait, if it may be trying a search domain after a name of the
    /// cluster. It is not NXDOMAIN, since the name may be a real one with other records.
    fn denial_of_search(&self, query: &Query) -> Option<Vec<u8>> {
        let table = self.state.table.read();
        let no_records = Found::Addresses { addresses: &[], ttl: TASK_TTL };
        let is_searched = table.names.may_be_searched(&self.networks, query.text()?, query.kind());
        is_searched.then(|| no_records.write(query, Response::new(query)))
    }

    /// Whether a name that the table lacks is still the cluster's, so that no resolver is asked.
    fn is_missing_in_cluster(&self, table: &NameTable, query: &Query, now: Instant) -> bool {
        let Some(name) = query.text() else { return false };
        if is_asked_by_grpc(name) && self.searches.lock().is_continued_by(name, now) {
            tracing::trace!(name, "denied a search domain after a name of the cluster");
            return true;
        }
        if !table.is_in_private_domain(&self.networks, name) {
            return false;
        }
        // A resolver that the user has chosen may serve a domain with the network's name.
        match &self.upstream {
            Upstream::Node => !self.state.forwarder.read().has_domain_resolver(query),
            Upstream::Own(_) => false,
            Upstream::Nothing => true,
        }
    }

    /// Stores what was found for a query in the kernel, which then answers the next such query. Not
    /// for queries and responses that it leaves to this server.
    fn store_in_kernel(&self, table: u64, query: &Query, found: &Found<'_>, response: &[u8]) {
        let is_plain = query.protocol == Protocol::Udp
            && query.is_plain()
            && response.len() <= MIN_UDP
            && relayed::header(response).is_some_and(|header| !header.truncation);
        // A wildcard matches any number of names, which would displace the other answers. And the
        // kernel would repeat a denial to containers that may ask for the public records.
        if is_plain
            && !matches!(found, Found::Wildcard { .. })
            && !found.may_hide_public_records(query)
            && let Some(server) = &self.in_kernel
            && let Some(kernel) = &self.state.kernel
        {
            kernel.store(server, table, query, found);
        }
    }
}

impl Responder for NameServer {
    fn answer(&self, request: &Request) -> Outcome {
        let query = match Query::new(request) {
            Ok(query) => query,
            Err(refusal) => {
                self.state.answered.fetch_add(1, Relaxed);
                return Outcome::Response(refusal);
            }
        };
        let began = Instant::now();
        let table = self.state.table.read();
        match Found::look_up(&table.names, &self.networks, &query) {
            Some(found) if found.may_hide_public_records(&query) && self.may_forward(&query) => {
                tracing::debug!(
                    name = query.text(),
                    kind = %query.kind(),
                    "the cluster has no such record, so the resolvers are asked"
                );
            }
            Some(found) => {
                self.state.answered.fetch_add(1, Relaxed);
                let response = found.write(&query, Response::new(&query));
                match query.text().filter(|name| found == Found::Nothing && is_asked_by_grpc(name))
                {
                    // The kernel must not answer, since each such query begins a search.
                    Some(name) => self.searches.lock().begin(name, began),
                    None => self.store_in_kernel(table.number, &query, &found, &response),
                }
                self.record(&query, result_of(&response), began);
                return Outcome::Response(response);
            }
            None if self.is_missing_in_cluster(&table.names, &query, began) => {
                self.state.answered.fetch_add(1, Relaxed);
                self.record(&query, LookupResult::NotFound, began);
                return Outcome::Response(Found::Nothing.write(&query, Response::new(&query)));
            }
            None => {}
        }
        drop(table);
        let query = query.without_cookie();
        let forwarder = self.forwarder().filter(|forwarder| forwarder.has_resolver(&query));
        if let Some(forwarder) = forwarder {
            let query = match self.state.policies.check(&self.task, query) {
                Ok(query) => query,
                Err(query) => {
                    self.state.refused.fetch_add(1, Relaxed);
                    self.record(&query, LookupResult::Denied, began);
                    return Outcome::Response(refusal(&query, NameRefusal::NotAllowed));
                }
            };
            let Some(cached) = forwarder.cached(&query) else {
                self.state.forwarded.fetch_add(1, Relaxed);
                return Outcome::Forward(Box::new(query));
            };
            self.state.cached.fetch_add(1, Relaxed);
            return Outcome::Response(self.deliver(&query, cached, began));
        }
        self.state.refused.fetch_add(1, Relaxed);
        let response = Response::new(&query);
        let result = match &self.upstream {
            // The client is to try its search domains.
            _ if is_host_name(&query) => LookupResult::NotFound,
            Upstream::Nothing => LookupResult::Denied,
            _ => LookupResult::Error,
        };
        self.record(&query, result, began);
        Outcome::Response(match result {
            LookupResult::NotFound => response.finish(ResponseCode::NXDomain),
            LookupResult::Denied => response.fail(INTERNAL),
            _ => response.fail(NO_RESOLVER),
        })
    }

    async fn forward(&self, query: &Query) -> Vec<u8> {
        let began = Instant::now();
        let fallback = self.denial_of_shared_name(query).or_else(|| self.denial_of_search(query));
        let response = match self.forwarder() {
            Some(forwarder) if fallback.is_some() => {
                forwarder.ask_briefly(query, &self.slots).await
            }
            Some(forwarder) => forwarder.ask(query, &self.slots).await,
            None => None,
        };
        if let Some(response) = response {
            return self.deliver(query, response, began);
        }
        self.record(query, LookupResult::Error, began);
        let Some(denial) = fallback else { return Response::new(query).fail(NO_RESPONSE) };
        tracing::debug!(
            name = query.text(),
            "no resolver answers, so the cluster denies the record"
        );
        denial
    }
}

fn result_of(response: &[u8]) -> LookupResult {
    match relayed::header(response).map(|header| header.response_code) {
        Some(ResponseCode::NoError) => LookupResult::Found,
        Some(ResponseCode::NXDomain) => LookupResult::NotFound,
        _ => LookupResult::Error,
    }
}

/// The response to a query that a policy refuses. The name may be listed at any moment.
fn refusal(query: &Query, reason: NameRefusal) -> Vec<u8> {
    match reason {
        NameRefusal::NotAllowed => Response::new(query).deny(TASK_TTL, reason.explanation()),
        _ => Response::new(query).fail(reason.explanation()),
    }
}

/// Whether a query is for the addresses of a name without a dot.
fn is_host_name(query: &Query) -> bool {
    matches!(query.kind(), RecordType::A | RecordType::AAAA)
        && query.text().is_some_and(|name| !name.is_empty() && !name.contains('.'))
}

#[cfg(test)]
mod tests;

//! Forwards queries for names outside the cluster to the host's resolvers, or to those of a
//! service.
//!
//! Queries and responses are passed on as they are, over the client's transport. Resolvers are
//! queried in order, except those that have stopped responding. Names of some domains can have
//! resolvers of their own ([`DomainResolver`]).
mod failover;
mod pending;
mod resolver;
mod transport;

use crate::{cache::Cache, name, query::Query, relayed, slots::Slots};
use hickory_proto::op::ResponseCode;
use parking_lot::Mutex;
use pending::Pending;
use resolver::Resolver;
use std::{
    fmt, io,
    net::{IpAddr, SocketAddr},
    str::FromStr,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{net::TcpSocket, time::timeout};
use transport::Network;

/// Maximum number of lookups that wait for a resolver, for each [`Forwarder`]. Each has a socket
/// for every resolver that it waits for. Others wait until one ends or is overdue.
pub const MAX_FORWARDED_QUERIES: usize = 1_024;
/// The same for one container, so that its queries do not delay those of all others.
pub const MAX_CONTAINER_QUERIES: usize = 256;
/// Maximum number of resolvers that are used (Docker's).
const MAX_RESOLVERS: usize = 3;
/// Timeout of a query to a resolver, and for a query's turn (Docker's).
const TIMEOUT: Duration = Duration::from_secs(4);
/// How long a client waits for the resolvers before it gets an expired response (RFC 8767,
/// section 5).
const STALE_AFTER: Duration = Duration::from_millis(1_800);
/// The same once they have failed to renew that response, so that an outage slows few lookups.
const STALE_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// Port of DNS (RFC 1035).
const DNS_PORT: u16 = 53;

/// A resolver for a domain and all names below it: `corp.example=10.0.0.2`. A port may follow the
/// address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DomainResolver {
    /// In lower case, without the final dot.
    domain: String,
    resolver: SocketAddr,
}

impl DomainResolver {
    /// The resolver's address.
    pub fn address(&self) -> SocketAddr {
        self.resolver
    }
}

impl fmt::Display for DomainResolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.domain, self.resolver)
    }
}

impl FromStr for DomainResolver {
    type Err = String;

    fn from_str(text: &str) -> Result<DomainResolver, String> {
        let invalid = || format!("{text:?} is not DOMAIN=ADDRESS, such as corp.example=10.0.0.2");
        let (domain, address) = text.split_once('=').ok_or_else(invalid)?;
        let domain = domain.strip_suffix('.').unwrap_or(domain).to_ascii_lowercase();
        let resolver = match address.parse::<IpAddr>() {
            Ok(ip) => SocketAddr::new(ip, DNS_PORT),
            Err(_) => address.parse().map_err(|_| invalid())?,
        };
        match name::from_text(&domain).is_some() && !domain.is_empty() {
            true => Ok(DomainResolver { domain, resolver }),
            false => Err(invalid()),
        }
    }
}

/// Opens sockets in another network namespace.
pub trait SocketFactory: fmt::Debug + Send + Sync + 'static {
    /// A UDP socket bound to `address`.
    fn udp(&self, address: SocketAddr) -> io::Result<std::net::UdpSocket>;
    /// An unconnected TCP socket.
    fn tcp(&self, ipv6: bool) -> io::Result<TcpSocket>;
}

/// Queries resolvers. A node has one for the host's resolvers, and one for each container whose
/// service has resolvers of its own.
#[derive(Debug)]
pub struct Forwarder {
    resolvers: Vec<Resolver<Network>>,
    /// Domains with resolvers of their own.
    domains: Vec<(String, Vec<Resolver<Network>>)>,
    network: Network,
    slots: Arc<Slots>,
    pending: Pending,
    cache: Mutex<Cache>,
}

impl Forwarder {
    /// Queries the first three of `resolvers` from the host's namespace.
    pub fn new(resolvers: &[SocketAddr]) -> Forwarder {
        Forwarder::over(Network { sockets: None }, resolvers)
    }

    fn over(network: Network, resolvers: &[SocketAddr]) -> Forwarder {
        let used = resolvers.iter().take(MAX_RESOLVERS);
        Forwarder {
            resolvers: used.map(|address| Resolver::new(network.clone(), *address)).collect(),
            domains: Vec::new(),
            network,
            slots: Slots::new(MAX_FORWARDED_QUERIES),
            pending: Pending::default(),
            cache: Mutex::default(),
        }
    }

    /// Queries them from a container's namespace, where `sockets` opens the sockets. The container's
    /// resolvers may be reachable only there.
    pub fn with_sockets(sockets: Arc<dyn SocketFactory>, resolvers: &[SocketAddr]) -> Forwarder {
        Forwarder::over(Network { sockets: Some(sockets) }, resolvers)
    }

    /// Queries these resolvers for the names of their domains, and no others.
    pub fn for_domains(mut self, resolvers: &[DomainResolver]) -> Forwarder {
        for DomainResolver { domain, resolver } in resolvers {
            let resolver = Resolver::new(self.network.clone(), *resolver);
            match self.domains.iter_mut().find(|(known, _)| known == domain) {
                Some((_, all)) => all.push(resolver),
                None => self.domains.push((domain.clone(), vec![resolver])),
            }
        }
        self
    }

    fn resolvers(&self, query: &Query) -> &[Resolver<Network>] {
        self.domain_resolvers(query).unwrap_or(&self.resolvers)
    }

    /// The resolvers of the longest domain that a query's name is in.
    fn domain_resolvers(&self, query: &Query) -> Option<&[Resolver<Network>]> {
        let name = query.text().unwrap_or_default();
        let contains = |domain: &str| {
            let before = name.strip_suffix(domain);
            before.is_some_and(|before| before.is_empty() || before.ends_with('.'))
        };
        let domains = self.domains.iter().filter(|(domain, _)| contains(domain));
        let longest = domains.max_by_key(|(domain, _)| domain.len());
        longest.map(|(_, resolvers)| resolvers.as_slice())
    }

    /// Whether a query's name is in a domain with resolvers of its own.
    pub(crate) fn has_domain_resolver(&self, query: &Query) -> bool {
        self.domain_resolvers(query).is_some()
    }

    /// Whether there is a resolver for this query.
    pub(crate) fn has_resolver(&self, query: &Query) -> bool {
        !self.resolvers(query).is_empty()
    }

    /// The response to the same query a short while ago, as long as it is valid.
    pub(crate) fn cached(&self, query: &Query) -> Option<Vec<u8>> {
        let mut response = self.cache.lock().get(&query.cache_key()?, Instant::now())?;
        relayed::adopt(&mut response, query);
        Some(response)
    }

    /// Queries the resolvers. `client` has the client's slots. `None`: no resolver has responded, and
    /// there is no earlier response.
    pub(crate) async fn ask(
        self: &Arc<Self>,
        query: &Query,
        client: &Arc<Slots>,
    ) -> Option<Vec<u8>> {
        let mut response = self.fresh_or_stale(query, client).await?;
        relayed::adopt(&mut response, query);
        Some(response)
    }

    /// Like [`Forwarder::ask`], for a query that the name server can also answer without resolvers. It
    /// gives up early, and also returns `None` if the resolvers report a failure.
    pub(crate) async fn ask_briefly(
        self: &Arc<Self>,
        query: &Query,
        client: &Arc<Slots>,
    ) -> Option<Vec<u8>> {
        let response = tokio::select! {
            biased;
            response = self.fresh_or_stale(query, client) => response,
            () = failover::patience(self.resolvers(query), query) => self.stale(query),
        };
        let mut response = response.filter(|response| !is_failure(response))?;
        relayed::adopt(&mut response, query);
        Some(response)
    }

    fn stale(&self, query: &Query) -> Option<Vec<u8>> {
        let stale = self.cache.lock().stale(&query.cache_key()?, Instant::now())?;
        tracing::debug!(name = query.text(), "no resolver answers, so an expired answer is used");
        Some(stale.response)
    }

    async fn fresh_or_stale(
        self: &Arc<Self>,
        query: &Query,
        client: &Arc<Slots>,
    ) -> Option<Vec<u8>> {
        let lookup = self.look_up(query, client);
        let Some(key) = query.cache_key() else { return lookup.await };
        let stale = self.cache.lock().stale(&key, Instant::now());
        let Some(stale) = stale else { return lookup.await };
        let patience = if stale.has_failed { STALE_AGAIN_AFTER } else { STALE_AFTER };
        if let Ok(Some(response)) = timeout(patience, lookup).await
            && !is_failure(&response)
        {
            return Some(response);
        }
        if !stale.has_failed {
            tracing::debug!(
                name = query.text(),
                "no resolver answers, so an expired answer is used"
            );
            self.cache.lock().note_failure(&key, Instant::now());
        }
        Some(stale.response)
    }
}

/// A router that has lost its line says so with one of these codes.
fn is_failure(response: &[u8]) -> bool {
    let code = relayed::header(response).map(|header| header.response_code);
    matches!(code, Some(ResponseCode::ServFail | ResponseCode::Refused))
}

#[cfg(test)]
mod tests;

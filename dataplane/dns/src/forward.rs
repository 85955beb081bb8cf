//! Forwards queries for names outside the cluster to the host's resolvers, or to those of a
//! service.
//!
//! Queries and responses are passed on as they are, over the client's transport. Resolvers are
//! queried one after the other, as by the C library: the first may know names that the others do
//! not. Names of some domains can have resolvers of their own ([`DomainResolver`]).
use crate::{cache::Cache, name, query::Query, relayed};
use hickory_proto::op::ResponseCode;
use hickory_server::net::xfer::Protocol;
use parking_lot::Mutex;
use std::{
    fmt, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    str::FromStr,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpSocket, UdpSocket},
    sync::Semaphore,
    time::timeout,
};

/// Maximum number of queries that wait for a resolver, for each [`Forwarder`]. Each has a socket.
/// Others wait for their turn.
pub const MAX_FORWARDED_QUERIES: usize = 1_024;
/// The same for one container, so that its queries do not delay those of all others.
pub const MAX_CONTAINER_QUERIES: usize = 256;
/// Maximum number of resolvers that are used (Docker's).
const MAX_RESOLVERS: usize = 3;
/// Timeout of a query to a resolver, and for a query's turn (Docker's).
const TIMEOUT: Duration = Duration::from_secs(4);
/// How often a query over UDP is repeated until then. Packets may be lost.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Longest response that is read over UDP, bytes. Some resolvers exceed the client's limit.
const MAX_UDP_RESPONSE: usize = 8_192;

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
    resolvers: Vec<SocketAddr>,
    /// Domains with resolvers of their own.
    domains: Vec<(String, Vec<SocketAddr>)>,
    /// `None`: the host's namespace.
    sockets: Option<Arc<dyn SocketFactory>>,
    permits: Semaphore,
    cache: Mutex<Cache>,
}

impl Forwarder {
    /// Queries the first three of `resolvers` from the host's namespace.
    pub fn new(resolvers: &[SocketAddr]) -> Forwarder {
        Forwarder {
            resolvers: resolvers.iter().take(MAX_RESOLVERS).copied().collect(),
            domains: Vec::new(),
            sockets: None,
            permits: Semaphore::new(MAX_FORWARDED_QUERIES),
            cache: Mutex::default(),
        }
    }

    /// The same from a container's namespace, where `sockets` opens the sockets. The container's
    /// resolvers may be reachable only there.
    pub fn with_sockets(sockets: Arc<dyn SocketFactory>, resolvers: &[SocketAddr]) -> Forwarder {
        Forwarder { sockets: Some(sockets), ..Forwarder::new(resolvers) }
    }

    /// Queries these resolvers for the names of their domains, and no others.
    pub fn for_domains(mut self, resolvers: &[DomainResolver]) -> Forwarder {
        for DomainResolver { domain, resolver } in resolvers {
            match self.domains.iter_mut().find(|(known, _)| known == domain) {
                Some((_, all)) => all.push(*resolver),
                None => self.domains.push((domain.clone(), vec![*resolver])),
            }
        }
        self
    }

    /// The resolvers for a query: those of the longest domain that its name is in.
    fn resolvers(&self, query: &Query) -> &[SocketAddr] {
        let name = query.text().unwrap_or_default();
        let contains = |domain: &str| {
            let before = name.strip_suffix(domain);
            before.is_some_and(|before| before.is_empty() || before.ends_with('.'))
        };
        let domains = self.domains.iter().filter(|(domain, _)| contains(domain));
        let longest = domains.max_by_key(|(domain, _)| domain.len());
        longest.map_or(self.resolvers.as_slice(), |(_, resolvers)| resolvers.as_slice())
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

    /// Queries the resolvers. `permits` are the client's. `None`: no resolver has answered.
    pub(crate) async fn ask(&self, query: &Query, permits: &Semaphore) -> Option<Vec<u8>> {
        let turn = async { (permits.acquire().await, self.permits.acquire().await) };
        let _turn = timeout(TIMEOUT, turn).await.ok()?;
        let mut failure = None;
        for resolver in self.resolvers(query) {
            match self.exchange(*resolver, query).await {
                Ok(response) => match relayed::header(&response)?.response_code {
                    // Another resolver may know more.
                    ResponseCode::ServFail | ResponseCode::Refused => failure = Some(response),
                    _ => {
                        if let Some(key) = query.cache_key() {
                            self.cache.lock().put(key, &response, Instant::now());
                        }
                        return Some(response);
                    }
                },
                Err(error) => tracing::debug!(%resolver, %error, "a resolver did not answer"),
            }
        }
        failure
    }

    async fn exchange(&self, resolver: SocketAddr, query: &Query) -> io::Result<Vec<u8>> {
        // Another id than the client's, since clients can guess those of each other.
        let id: u16 = rand::random();
        let mut message = query.message().to_vec();
        message[..2].copy_from_slice(&id.to_be_bytes());
        let exchange = async {
            match query.protocol {
                Protocol::Udp => self.over_udp(resolver, query, id, &message).await,
                _ => self.over_tcp(resolver, query, id, &message).await,
            }
        };
        let mut response = timeout(TIMEOUT, exchange).await??;
        relayed::adopt(&mut response, query);
        Ok(response)
    }

    async fn over_udp(
        &self,
        resolver: SocketAddr,
        query: &Query,
        id: u16,
        message: &[u8],
    ) -> io::Result<Vec<u8>> {
        let any: IpAddr = match resolver {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        // A port of its own for each query makes it hard to forge the response (RFC 5452).
        let socket = match &self.sockets {
            Some(sockets) => {
                let socket = sockets.udp(SocketAddr::new(any, 0))?;
                socket.set_nonblocking(true)?;
                UdpSocket::from_std(socket)?
            }
            None => UdpSocket::bind((any, 0)).await?,
        };
        socket.connect(resolver).await?;
        let mut response = vec![0; MAX_UDP_RESPONSE];
        loop {
            socket.send(message).await?;
            let answered = async {
                loop {
                    let length = socket.recv(&mut response).await?;
                    if relayed::answers(&response[..length], query, id) {
                        return io::Result::Ok(length);
                    }
                }
            };
            if let Ok(length) = timeout(REPEAT_INTERVAL, answered).await {
                response.truncate(length?);
                return Ok(response);
            }
        }
    }

    async fn over_tcp(
        &self,
        resolver: SocketAddr,
        query: &Query,
        id: u16,
        message: &[u8],
    ) -> io::Result<Vec<u8>> {
        let socket = match &self.sockets {
            Some(sockets) => sockets.tcp(resolver.is_ipv6())?,
            None if resolver.is_ipv6() => TcpSocket::new_v6()?,
            None => TcpSocket::new_v4()?,
        };
        let mut stream = socket.connect(resolver).await?;
        // Each message follows its length, in the same packet (RFC 7766, section 8).
        let length = u16::try_from(message.len()).map_err(io::Error::other)?;
        stream.write_all(&[&length.to_be_bytes(), message].concat()).await?;
        let mut response = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut response).await?;
        match relayed::answers(&response, query, id) {
            true => Ok(response),
            false => Err(io::ErrorKind::InvalidData.into()),
        }
    }
}

#[cfg(test)]
mod tests;

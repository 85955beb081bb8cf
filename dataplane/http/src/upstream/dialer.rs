//! New connections to servers. One of HTTP/2 has a task, which ends with it.
use super::{
    cbc, http1,
    windows::{Window, Windows},
};
use crate::{
    body::Body,
    caller::{Bound, Caller},
    worker::Shared,
};
use hickory_resolver::{
    TokioResolver,
    config::{NameServerConfig, ResolveHosts, ResolverConfig},
    net::runtime::TokioRuntimeProvider,
};
use hyper::client::conn::http2;
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, pki_types::ServerName};
use shoal_common::{congestion, round_trip, tls::AnyServer};
use shoal_routes::Scheme;
use socket2::{SockRef, TcpKeepalive};
use std::{
    cell::OnceCell,
    fmt, io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    task::spawn_local,
    time::timeout,
};
use tokio_rustls::TlsConnector;

/// For a connection to one address. A lost SYN is sent again after a second.
const CONNECT: Duration = Duration::from_millis(2500);
/// Addresses of one name that are tried.
const MAX_ADDRESSES: usize = 4;
/// A name is asked for again after this time at the latest.
const NAME_LIFE: Duration = Duration::from_secs(5);
/// The kernel probes a connection that has been silent for this time.
const PROBE_AFTER: Duration = Duration::from_secs(30);
/// Bytes of the head of a response of HTTP/2, and of a request's body that wait to be sent.
const BUFFER: usize = 64 << 10;
/// The largest there is, so that a client that does not read delays no other one.
const CONNECTION_WINDOW: u32 = (1 << 31) - 1;

pub(crate) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// A new connection.
pub(crate) struct Opened {
    pub(crate) sender: Sender,
    pub(crate) round_trip: Duration,
}

/// A server, and how it is spoken to.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Target {
    pub(crate) host: Host,
    pub(crate) port: u16,
    pub(crate) scheme: Scheme,
    pub(crate) skips_verification: bool,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Host {
    /// With its id, since a later task may get the same address.
    Task(String, IpAddr),
    Outside(String),
}

impl std::hash::Hash for Target {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        (&self.host, self.port).hash(state);
    }
}

impl Target {
    pub(crate) fn is_tls(&self) -> bool {
        self.scheme == Scheme::Https
    }

    pub(crate) fn is_task(&self) -> bool {
        matches!(self.host, Host::Task(..))
    }

    /// The id of its task, or the name of its host.
    pub(crate) fn name(&self) -> &str {
        let (Host::Task(name, _) | Host::Outside(name)) = &self.host;
        name
    }

    pub(crate) fn server_name(&self) -> io::Result<ServerName<'static>> {
        match self.address() {
            Ok(address) => Ok(address.into()),
            Err(name) => ServerName::try_from(name.to_owned()).map_err(io::Error::other),
        }
    }

    /// Its address, or else its name.
    fn address(&self) -> Result<IpAddr, &str> {
        match &self.host {
            Host::Task(_, address) => Ok(*address),
            Host::Outside(name) => name.trim_matches(['[', ']']).parse().map_err(|_| &**name),
        }
    }
}

/// As in the header `Host`.
impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address() {
            Ok(address) => SocketAddr::new(address, self.port).fmt(f),
            Err(name) if self.port == if self.is_tls() { 443 } else { 80 } => f.write_str(name),
            Err(name) => write!(f, "{name}:{}", self.port),
        }
    }
}

pub(crate) enum Sender {
    Http1(Box<http1::Connection>),
    /// With the window of its first stream.
    Http2(http2::SendRequest<Body>, Window),
}

#[derive(Clone)]
struct Local;

impl<F: Future + 'static> hyper::rt::Executor<F> for Local {
    fn execute(&self, task: F) {
        spawn_local(task);
    }
}

/// Opens connections for one thread.
pub(crate) struct Dialer {
    name_server: SocketAddr,
    roots: Arc<rustls::RootCertStore>,
    resolver: OnceCell<Option<TokioResolver>>,
    /// By whether it skips verification, and whether it offers only HTTP/1.1.
    tls: [[OnceCell<TlsConnector>; 2]; 2],
    pub(super) windows: Windows,
}

impl Dialer {
    pub(crate) fn new(shared: &'static Shared) -> Dialer {
        Dialer {
            name_server: shared.name_server,
            roots: shared.roots.clone(),
            resolver: OnceCell::new(),
            tls: Default::default(),
            windows: Windows::default(),
        }
    }

    /// With a caller, the connection comes from its namespace. The error `QuotaExceeded` then means that
    /// it gets no socket.
    pub(crate) async fn tcp(
        &self,
        target: &Target,
        caller: Option<&Arc<Caller>>,
    ) -> io::Result<TcpStream> {
        let addresses = match target.address() {
            Ok(address) => vec![address],
            Err(name) => Box::pin(self.resolve(name)).await?,
        };
        let mut result = Err(io::ErrorKind::NotFound.into());
        for address in addresses {
            let to = SocketAddr::new(address, target.port);
            let connected = match caller {
                Some(caller) => {
                    let socket = caller.socket(to).await;
                    let socket =
                        socket.map_err(|error| io::Error::new(io::ErrorKind::QuotaExceeded, error));
                    timeout(CONNECT, socket?.connect(to)).await
                }
                None => timeout(CONNECT, TcpStream::connect(to)).await,
            };
            result = connected.unwrap_or_else(|late| Err(late.into()));
            if result.is_ok() {
                break;
            }
        }
        let stream = result?;
        stream.set_nodelay(true)?;
        congestion::suit_path(&stream);
        SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(PROBE_AFTER))?;
        Ok(stream)
    }

    /// It has no time limit of its own.
    pub(crate) async fn http(
        &self,
        target: &Target,
        needs_http1: bool,
        caller: Option<&Arc<Caller>>,
    ) -> io::Result<Opened> {
        let permit =
            caller.map(|own| own.permit(Bound::Sockets).ok_or(io::ErrorKind::QuotaExceeded));
        let permit = permit.transpose()?;
        let stream = self.tcp(target, caller).await?;
        let round_trip = round_trip(&stream)?;
        let (stream, is_http2): (Box<dyn Io>, _) = if target.is_tls() {
            let name = target.server_name()?;
            let connector = self.connector(target.skips_verification, needs_http1);
            let stream = Box::pin(connector.connect(name, stream)).await.map_err(with_remedy)?;
            let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
            (Box::new(stream), is_http2)
        } else {
            (Box::new(stream), target.scheme == Scheme::H2c && !needs_http1)
        };
        if is_http2 {
            let mut builder = http2::Builder::new(Local);
            let window = self.windows.for_path(round_trip);
            builder.initial_stream_window_size(window.bytes);
            builder.initial_connection_window_size(CONNECTION_WINDOW);
            builder.max_header_list_size(BUFFER as u32).max_send_buf_size(BUFFER);
            let both = Box::pin(builder.handshake(TokioIo::new(stream))).await;
            let (sender, connection) = both.map_err(io::Error::other)?;
            spawn_local(async move {
                let _ = connection.await;
                drop(permit);
            });
            return Ok(Opened { sender: Sender::Http2(sender, window), round_trip });
        }
        Ok(Opened { sender: Sender::Http1(http1::Connection::new(stream, permit)), round_trip })
    }

    async fn resolve(&self, name: &str) -> io::Result<Vec<IpAddr>> {
        let resolver = self.resolver.get_or_init(|| {
            let address = self.name_server;
            let mut server = NameServerConfig::udp_and_tcp(address.ip());
            server.connections.iter_mut().for_each(|way| way.port = address.port());
            let config = ResolverConfig::from_parts(None, vec![], vec![server]);
            let mut builder =
                TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
            let options = builder.options_mut();
            (options.ndots, options.timeout) = (0, CONNECT);
            options.use_hosts_file = ResolveHosts::Never;
            options.positive_max_ttl = Some(NAME_LIFE);
            options.negative_max_ttl = Some(NAME_LIFE / 5);
            builder.build().ok()
        });
        let resolver = resolver.as_ref().ok_or_else(|| io::Error::other("there is no resolver"))?;
        let found = resolver.lookup_ip(name).await.map_err(io::Error::other)?;
        // Most clusters have no way out by IPv6.
        let mut addresses: Vec<_> = found.iter().collect();
        addresses.sort_by_key(IpAddr::is_ipv6);
        addresses.truncate(MAX_ADDRESSES);
        Ok(addresses)
    }

    pub(crate) fn connector(&self, skips_verification: bool, needs_http1: bool) -> &TlsConnector {
        self.tls[usize::from(skips_verification)][usize::from(needs_http1)]
            .get_or_init(|| tls_connector(&self.roots, skips_verification, needs_http1))
    }
}

pub(crate) fn tls_connector(
    roots: &Arc<rustls::RootCertStore>,
    skips_verification: bool,
    needs_http1: bool,
) -> TlsConnector {
    let mut provider = shoal_common::tls::provider();
    if skips_verification {
        provider.cipher_suites.extend(cbc::suites());
    }
    let provider = Arc::new(provider);
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .expect("ring has ciphers for them");
    let builder = if skips_verification {
        let verifier = AnyServer { provider };
        builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier))
    } else {
        builder.with_root_certificates(Arc::clone(roots))
    };
    let mut config = builder.with_no_client_auth();
    let protocols = [b"h2".to_vec(), b"http/1.1".to_vec()];
    config.alpn_protocols = protocols[usize::from(needs_http1)..].to_vec();
    Arc::new(config).into()
}

/// Adds to a failed handshake what an operator can do about it.
fn with_remedy(error: io::Error) -> io::Error {
    let remedy = match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(_)) => {
            "the setting insecure-skip-verify accepts any certificate"
        }
        Some(rustls::Error::AlertReceived(_) | rustls::Error::PeerIncompatible(_)) => {
            "the server must speak TLS 1.3, or TLS 1.2 with ECDHE and AES-GCM or ChaCha20"
        }
        _ => return error,
    };
    io::Error::new(error.kind(), format!("{error}: {remedy}"))
}

//! Connections to managers and other nodes.

use super::{CONNECT_TIMEOUT, CONNECTION_WINDOW, Destination, STREAM_WINDOW, Traffic, chain};
use crate::{IdentityError, RootCertificate, RootDigest, tls::unverified_client_config};
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, pki_types::ServerName};
use shoal_common::boxed;
use shoal_rpc::{RootReply, RootRequest, certificates_client::CertificatesClient};
use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    net::TcpStream,
    time::{Instant, timeout, timeout_at},
};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tonic::{
    codegen::http::Uri,
    transport::{Channel, Endpoint},
};
use tower::service_fn;

/// Timeout for the TCP connection. A client that does not reach a host tries another soon, even if
/// it allows a busy host more time for the handshake. Long enough to send the first packet twice.
pub const REACH_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Round trips that are added to the timeouts for the handshake and for a ping. The handshake takes
/// two, and a lost packet up to three more.
const SPARE_ROUND_TRIPS: u32 = 8;

/// A TCP connection that takes longer has lost its first packet. This counts as its round trip.
const MAX_ROUND_TRIP: Duration = Duration::from_millis(400);

/// Idle time after which a client sends an HTTP/2 ping. The loss of a manager must be noticed soon,
/// since another one leads a second later.
const CLIENT_KEEPALIVE: Duration = Duration::from_secs(1);

/// Only the path of this URL is used: the connector chooses the address.
const PLACEHOLDER_URL: &str = "http://manager";

/// Default timeout for the answer to a client's ping.
pub const CLIENT_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Flow-control windows in bytes of a stream and of its connection, for large transfers. With
/// HTTP/2's 64 KiB a round trip of 1 ms would limit a stream to 64 MB/s.
const BULK_WINDOWS: [u32; 2] = [4 << 20, 8 << 20];

/// Longest frame in bytes that the server may send in large transfers. It sends each frame by
/// itself: with HTTP/2's default of 16 KiB there would be four times as many system calls.
const BULK_FRAME: u32 = 128 << 10;

/// Bytes that large transfers read from the socket at once. rustls by itself reads 4 KiB.
const BULK_READ: usize = 64 << 10;

/// A buffer of this size is never used: rustls reads from the socket directly.
const NO_BUFFER: usize = 1;

/// How long a connection may take.
#[derive(Clone, Copy, Debug)]
pub struct ConnectTimeouts {
    /// For TCP's handshake.
    pub reach: Duration,
    /// For that and TLS together. It is extended for a distant peer.
    pub handshake: Duration,
}

impl From<Duration> for ConnectTimeouts {
    fn from(handshake: Duration) -> ConnectTimeouts {
        ConnectTimeouts { reach: handshake.min(REACH_TIMEOUT), handshake }
    }
}

/// Connects to the manager at `addr`. The channel reconnects by itself when the connection breaks.
#[boxed]
pub async fn connect(addr: SocketAddr, tls: Arc<ClientConfig>) -> Result<Channel, IdentityError> {
    connect_within(CONNECT_TIMEOUT, Some(CLIENT_KEEPALIVE_TIMEOUT), addr, tls).await
}

/// Connects with the timeout `limit`. Afterwards the connection is closed when a ping is not
/// answered within `keepalive_timeout`; `None` disables pings. Both timeouts are longer for a
/// manager that is far away.
#[boxed]
pub async fn connect_within(
    limit: Duration,
    keepalive_timeout: Option<Duration>,
    addr: SocketAddr,
    tls: Arc<ClientConfig>,
) -> Result<Channel, IdentityError> {
    let endpoint = Endpoint::from_static(PLACEHOLDER_URL).keep_alive_while_idle(true);
    Ok(dial(endpoint, limit.into(), keepalive_timeout, NO_BUFFER, addr.into(), tls).await?.0)
}

/// Like [`connect_within`], but pings only during calls. For a connection that is kept open and
/// rarely used.
#[boxed]
pub async fn connect_quietly(
    limit: Duration,
    keepalive_timeout: Option<Duration>,
    addr: SocketAddr,
    tls: Arc<ClientConfig>,
) -> Result<Channel, IdentityError> {
    let endpoint = Endpoint::from_static(PLACEHOLDER_URL).keep_alive_while_idle(false);
    Ok(dial(endpoint, limit.into(), keepalive_timeout, NO_BUFFER, addr.into(), tls).await?.0)
}

/// Like [`connect_within`] without pings. Also returns the network's round trip to the manager.
#[boxed]
pub async fn connect_measured(
    timeouts: ConnectTimeouts,
    addr: SocketAddr,
    tls: Arc<ClientConfig>,
) -> Result<(Channel, Duration), IdentityError> {
    dial(Endpoint::from_static(PLACEHOLDER_URL), timeouts, None, NO_BUFFER, addr.into(), tls).await
}

/// Like [`connect_within`], for answers that may be read slowly or not at all: up to
/// [`MAX_STREAMS`] of them do not block other calls on the connection.
#[boxed]
pub async fn connect_for_streams(
    limit: Duration,
    keepalive_timeout: Option<Duration>,
    to: Destination,
    tls: Arc<ClientConfig>,
) -> Result<Channel, IdentityError> {
    let endpoint = Endpoint::from_static(PLACEHOLDER_URL)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW);
    Ok(dial(endpoint, limit.into(), keepalive_timeout, NO_BUFFER, to, tls).await?.0)
}

/// Connects to a node for a few short calls, without pings.
#[boxed]
pub async fn connect_to_node(
    to: Destination,
    tls: Arc<ClientConfig>,
) -> Result<Channel, IdentityError> {
    let endpoint = Endpoint::from_static(PLACEHOLDER_URL);
    Ok(dial(endpoint, CONNECT_TIMEOUT.into(), None, NO_BUFFER, to, tls).await?.0)
}

/// Connects to a node for large transfers, which yield to other traffic in the tunnel.
#[boxed]
pub async fn connect_for_bulk(
    to: Destination,
    tls: Arc<ClientConfig>,
) -> Result<Channel, IdentityError> {
    let [stream, connection] = BULK_WINDOWS;
    let endpoint = Endpoint::from_static(PLACEHOLDER_URL)
        .initial_stream_window_size(stream)
        .initial_connection_window_size(connection)
        .max_frame_size(BULK_FRAME);
    Ok(dial(endpoint, CONNECT_TIMEOUT.into(), None, BULK_READ, to.carrying(Traffic::Bulk), tls)
        .await?
        .0)
}

/// `read_buffer`: bytes that are read from the socket at once. Also returns the round trip.
async fn dial(
    mut endpoint: Endpoint,
    timeouts: ConnectTimeouts,
    keepalive_timeout: Option<Duration>,
    read_buffer: usize,
    to: Destination,
    tls: Arc<ClientConfig>,
) -> Result<(Channel, Duration), IdentityError> {
    let addr = to.addr;
    let connector = TlsConnector::from(tls);
    let (first, spare) = open(&connector, &to, timeouts, read_buffer).await.map_err(|error| {
        let reason = chain(&error);
        if is_closed(&error) {
            IdentityError::Busy { addr, reason }
        } else if error.get_ref().is_some_and(|cause| cause.is::<LateHandshake>()) {
            IdentityError::Late { addr, reason }
        } else {
            IdentityError::Connect { addr, reason }
        }
    })?;
    if let Some(keepalive_timeout) = keepalive_timeout {
        endpoint = endpoint
            .http2_keep_alive_interval(CLIENT_KEEPALIVE)
            .keep_alive_timeout(keepalive_timeout + spare);
    }
    let round_trip =
        shoal_common::round_trip(first.get_ref().0.get_ref()).unwrap_or(spare / SPARE_ROUND_TRIPS);
    let mut first = Some(first);
    endpoint
        .connect_with_connector(service_fn(move |_: Uri| {
            let connector = connector.clone();
            let first = first.take();
            let to = to.clone();
            async move {
                let stream = match first {
                    Some(stream) => stream,
                    None => open(&connector, &to, timeouts, read_buffer).await?.0,
                };
                io::Result::Ok(TokioIo::new(stream))
            }
        }))
        .await
        .map(|channel| (channel, round_trip))
        .map_err(|e| IdentityError::Connect { addr, reason: chain(&e) })
}

/// Opens a TLS connection. Also returns the time by which timeouts are longer for this peer.
async fn open(
    connector: &TlsConnector,
    to: &Destination,
    timeouts: ConnectTimeouts,
    read_buffer: usize,
) -> io::Result<(TlsStream<BufReader<TcpStream>>, Duration)> {
    let ConnectTimeouts { reach, handshake: limit } = timeouts;
    let is_accepted = AtomicBool::new(false);
    let direct = async {
        let began = Instant::now();
        let tcp =
            timeout(reach, TcpStream::connect(to.addr)).await.map_err(|_| no_answer(reach))??;
        is_accepted.store(true, Ordering::Relaxed);
        let tcp = match &to.node {
            Some(node) => node.prefer_tunnel(tcp).await,
            None => tcp,
        };
        // After a slow TCP handshake, TLS needs time too.
        let limit = limit.max(began.elapsed() * 2);
        secure(connector, tcp, to.addr, began, limit, read_buffer).await
    };
    let Some(node) = &to.node else { return direct.await };
    node.connect(boxed(direct), &is_accepted, |way| {
        boxed(async move {
            let began = Instant::now();
            secure(connector, way.await?, to.addr, began, limit, read_buffer).await
        })
    })
    .await
}

/// The TLS handshake of [`open`], for an attempt that started at `began`.
async fn secure(
    connector: &TlsConnector,
    tcp: TcpStream,
    addr: SocketAddr,
    began: Instant,
    limit: Duration,
    read_buffer: usize,
) -> io::Result<(TlsStream<BufReader<TcpStream>>, Duration)> {
    let spare = began.elapsed().min(MAX_ROUND_TRIP) * SPARE_ROUND_TRIPS;
    tcp.set_nodelay(true)?;
    shoal_common::congestion::suit_path(&tcp);
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, LateHandshake);
    let name = ServerName::IpAddress(addr.ip().into());
    let handshake = connector.connect(name, BufReader::with_capacity(read_buffer, tcp));
    let mut io = timeout_at(began + limit + spare, handshake).await.map_err(late)??;
    // The server has responded, and both sides have paid for their signatures. A new attempt would
    // only repeat that work.
    let limit = limit.max(CONNECT_TIMEOUT);
    // The server verifies this side's certificate last, and then sends first (RFC 9113, 3.4). A
    // client that waits for that receives the reason of a refusal; a client that writes first
    // may only see a broken connection.
    match timeout(limit + spare, io.fill_buf()).await.map_err(late)?? {
        [] => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "it was closed")),
        _ => Ok((io, spare)),
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the port is open, but the TLS handshake timed out")]
struct LateHandshake;

/// Whether the peer closed the connection without a reason.
fn is_closed(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

pub(super) fn no_answer(within: Duration) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("no response within {within:?}"))
}

/// Requests the cluster's root certificate from the manager at `addr`, and accepts it only if it
/// has the digest in the join token.
#[boxed]
pub async fn fetch_root(
    addr: SocketAddr,
    expected: RootDigest,
) -> Result<RootCertificate, IdentityError> {
    let root = RootCertificate::from_pem(&request_root(addr).await?.certificate)?;
    match root.digest() {
        found if found == expected => Ok(root),
        found => Err(IdentityError::WrongRoot { addr, expected, found }),
    }
}

/// Asks the manager at `addr` for its time, and returns the seconds by which this host's clock is
/// ahead of it. The answer is for messages only: the manager's certificate is not checked.
#[boxed]
pub async fn fetch_clock_offset(addr: SocketAddr) -> Result<i64, IdentityError> {
    let time = request_root(addr).await?.time;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = i64::try_from(now.as_nanos()).unwrap_or(i64::MAX);
    Ok(now.saturating_sub(time) / 1_000_000_000)
}

async fn request_root(addr: SocketAddr) -> Result<RootReply, IdentityError> {
    let channel = connect(addr, unverified_client_config()?).await?;
    let reply = timeout(CONNECT_TIMEOUT, CertificatesClient::new(channel).root(RootRequest {}))
        .await
        .map_err(|_| format!("no response within {CONNECT_TIMEOUT:?}"))
        .and_then(|reply| reply.map_err(|status| chain(&status)))
        .map_err(|reason| IdentityError::Connect { addr, reason })?;
    Ok(reply.into_inner())
}

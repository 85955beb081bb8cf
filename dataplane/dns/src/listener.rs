//! Serves DNS on sockets. One tokio task serves both transports. Each forwarded query, TCP
//! connection and query on it has a task of its own; all end with the first.
use crate::message::{self, MAX_UDP_QUERY, MIN_UDP, NotAQuery, Query, Response, code};
use std::{io, net::SocketAddr, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::{TcpListener, TcpStream, UdpSocket},
    sync::Mutex,
    task::{JoinHandle, JoinSet, yield_now},
    time::{sleep, timeout},
};

/// Longest response over UDP, bytes: the largest payload over IPv4.
const MAX_UDP: usize = 65_507;
/// Longest message over TCP, bytes (RFC 1035, section 4.2.2).
const MAX_TCP: usize = 65_535;
/// Maximum number of forwarded queries over UDP of one server, with those that wait for their turn.
/// A further one is answered SERVFAIL.
const MAX_WAITING: usize = 1_024;
/// Queries over UDP that are answered before other tasks get their turn.
const BURST: u32 = 64;
/// Maximum number of TCP connections of one server. The next waits until one ends.
const MAX_CONNECTIONS: usize = 128;
/// Maximum number of queries in progress on one TCP connection. The next is read when one is
/// answered.
const MAX_PIPELINED: usize = 32;
/// Idle timeout of a TCP connection, and timeout for sending a response on it.
const TCP_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after an error of a socket, which may be permanent.
const ERROR_PAUSE: Duration = Duration::from_millis(100);

/// How a message is carried.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Transport {
    Udp,
    Tcp,
}

impl Transport {
    /// Longest response to a query, bytes.
    pub(crate) fn limit(self, query: &Query<'_>) -> usize {
        match self {
            Transport::Udp => {
                query.edns.map_or(0, |edns| usize::from(edns.size)).clamp(MIN_UDP, MAX_UDP)
            }
            Transport::Tcp => MAX_TCP,
        }
    }
}

/// What was done with a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    /// The response is written.
    Answered,
    /// [`Responder::forward`] has to answer.
    Forward,
    /// There is no response.
    Ignored,
}

/// Answers queries.
pub(crate) trait Responder: Send + Sync + 'static {
    /// Answers at once, if possible. Replaces the content of `response`.
    fn answer(&self, message: &[u8], transport: Transport, response: &mut Vec<u8>) -> Outcome;

    /// Answers with the help of resolvers.
    fn forward(
        &self,
        message: Vec<u8>,
        transport: Transport,
    ) -> impl Future<Output = Vec<u8>> + Send;

    /// Completes when another process is to receive all further queries.
    fn replaced(&self) -> impl Future<Output = ()> + Send;
}

/// Reads a query. Other messages are dealt with already.
pub(crate) fn read_query<'m>(
    message: &'m [u8],
    response: &mut Vec<u8>,
) -> Result<Query<'m>, Outcome> {
    match Query::parse(message) {
        Ok(query) if query.edns.is_none_or(|edns| edns.version == 0) => return Ok(query),
        Ok(query) => Response::new(query, MIN_UDP, response).finish(code::BAD_VERSION),
        Err(NotAQuery::Refused(code)) => message::refuse(message, code, response),
        Err(NotAQuery::Ignored) => return Err(Outcome::Ignored),
    }
    Err(Outcome::Answered)
}

/// Starts serving. Must be called within a tokio runtime.
pub(crate) fn serve<R: Responder>(
    responder: R,
    udp: std::net::UdpSocket,
    tcp: std::net::TcpListener,
) -> io::Result<JoinHandle<()>> {
    udp.set_nonblocking(true)?;
    tcp.set_nonblocking(true)?;
    let (udp, tcp) = (Arc::new(UdpSocket::from_std(udp)?), TcpListener::from_std(tcp)?);
    let responder = Arc::new(responder);
    Ok(tokio::spawn(async move {
        let (mut forwarded, mut connections) = (JoinSet::new(), JoinSet::new());
        tokio::select! {
            // First, so that no query is received after that.
            biased;
            () = responder.replaced() => {}
            () = serve_udp(&responder, &udp, &mut forwarded) => {}
            () = serve_tcp(&responder, &tcp, &mut connections) => {}
        }
        // What was received before still gets its response.
        while forwarded.join_next().await.is_some() {}
        while connections.join_next().await.is_some() {}
    }))
}

async fn serve_udp<R: Responder>(
    responder: &Arc<R>,
    socket: &Arc<UdpSocket>,
    forwarded: &mut JoinSet<()>,
) {
    let (mut message, mut response) = (vec![0; MAX_UDP_QUERY.into()], Vec::new());
    let mut count: u32 = 0;
    loop {
        let (length, client) = match socket.try_recv_from(&mut message) {
            Ok(received) => received,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                while forwarded.try_join_next().is_some() {}
                // If this fails, the next attempt to receive reports it.
                let _ = socket.readable().await;
                continue;
            }
            Err(error) => {
                tracing::debug!(%error, "cannot receive DNS queries");
                sleep(ERROR_PAUSE).await;
                continue;
            }
        };
        let message = &message[..length];
        match responder.answer(message, Transport::Udp, &mut response) {
            Outcome::Answered => send(socket, &response, client).await,
            Outcome::Ignored => {}
            Outcome::Forward if forwarded.len() >= MAX_WAITING => {
                if let Ok(query) = Query::parse(message) {
                    Response::new(query, MIN_UDP, &mut response).finish(code::SERVER_FAILURE);
                    send(socket, &response, client).await;
                }
            }
            Outcome::Forward => {
                let (responder, socket) = (Arc::clone(responder), Arc::clone(socket));
                let message = message.to_vec();
                forwarded.spawn(async move {
                    let response = responder.forward(message, Transport::Udp).await;
                    send(&socket, &response, client).await;
                });
            }
        }
        count = count.wrapping_add(1);
        if count.is_multiple_of(BURST) {
            while forwarded.try_join_next().is_some() {}
            yield_now().await;
        }
    }
}

async fn send(socket: &UdpSocket, response: &[u8], client: SocketAddr) {
    let sent = match socket.try_send_to(response, client) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            socket.send_to(response, client).await
        }
        sent => sent,
    };
    if let Err(error) = sent {
        tracing::debug!(%error, "cannot send a DNS response");
    }
}

async fn serve_tcp<R: Responder>(
    responder: &Arc<R>,
    listener: &TcpListener,
    connections: &mut JoinSet<()>,
) {
    loop {
        while connections.try_join_next().is_some() {}
        if connections.len() >= MAX_CONNECTIONS {
            connections.join_next().await;
        }
        match listener.accept().await {
            Ok((stream, _)) => {
                connections.spawn(serve_connection(Arc::clone(responder), stream));
            }
            Err(error) => {
                tracing::debug!(%error, "cannot accept DNS connections");
                sleep(ERROR_PAUSE).await;
            }
        }
    }
}

async fn serve_connection<R: Responder>(responder: Arc<R>, stream: TcpStream) {
    let (mut reader, writer) = stream.into_split();
    // `None` after a response that was not written whole, since none can follow it.
    let writer = Arc::new(Mutex::new(Some(writer)));
    let mut queries = JoinSet::new();
    while let Ok(Ok(message)) = timeout(TCP_TIMEOUT, read_message(&mut reader)).await {
        while queries.len() >= MAX_PIPELINED {
            queries.join_next().await;
        }
        let (responder, writer) = (Arc::clone(&responder), Arc::clone(&writer));
        queries.spawn(async move {
            let mut response = Vec::new();
            match responder.answer(&message, Transport::Tcp, &mut response) {
                Outcome::Ignored => return,
                Outcome::Answered => {}
                Outcome::Forward => response = responder.forward(message, Transport::Tcp).await,
            }
            let write = async {
                let mut place = writer.lock().await;
                if let Some(mut stream) = place.take()
                    && write_message(&mut stream, &response).await.is_ok()
                {
                    *place = Some(stream);
                }
            };
            // The client may be gone.
            let _ = timeout(TCP_TIMEOUT, write).await;
        });
    }
    // A client that has closed its sending side still gets its responses.
    while queries.join_next().await.is_some() {}
}

/// Reads a message of a TCP connection, after its length (RFC 1035, section 4.2.2).
pub(crate) async fn read_message(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = stream.read_u16().await?;
    let mut message = vec![0; length.into()];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

/// Writes a message to a TCP connection, with its length in the same packet (RFC 7766, section 8).
pub(crate) async fn write_message(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &[u8],
) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes()[..], message].concat()).await
}

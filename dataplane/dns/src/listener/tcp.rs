//! Queries over TCP, on hickory's stream of messages.
//!
//! Connections are accepted here. hickory's server would accept any number of them, so that one
//! container could use up the descriptors of the process. And it would make the queries of a
//! connection wait for each other.
use super::{ERROR_PAUSE, Outcome, Responder, Tasks};
use crate::response;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use hickory_proto::{
    op::{Header, MessageType, SerialMessage},
    serialize::binary::BinDecodable as _,
};
use hickory_server::{
    net::{
        DnsStreamHandle as _, runtime::iocompat::AsyncIoTokioAsStd, tcp::TcpStream as Messages,
        xfer::Protocol,
    },
    server::Request,
};
use std::{io, net::SocketAddr, sync::Arc, time::Duration};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    time::{sleep, timeout},
};

/// Maximum number of connections of one server. The next waits until one ends.
/// Without a limit, one container could use up the file descriptors of `shoal net`.
const MAX_CONNECTIONS: usize = 128;
/// Maximum number of queries in progress on one connection. The next is read when one is answered.
const MAX_PIPELINED: usize = 32;
/// Maximum number of records in a section of a query; clients send two at most. With thousands,
/// whose names are chains of pointers, hickory would take millions of steps to read it.
const MAX_RECORDS: u16 = 4;
/// A connection is closed if the client neither sends a query nor takes its responses for so long.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Prepares the socket. Connections are accepted while the future is polled, which never completes.
pub(super) fn serve<R: Responder>(
    responder: Arc<R>,
    listener: std::net::TcpListener,
    tasks: Tasks,
) -> io::Result<impl Future<Output = ()>> {
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    let connections = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    Ok(async move {
        loop {
            let permit = Arc::clone(&connections).acquire_owned().await;
            match listener.accept().await {
                Ok((stream, client)) => {
                    let responder = Arc::clone(&responder);
                    tasks.spawn(async move {
                        serve_connection(&*responder, stream, client).await;
                        drop(permit);
                    });
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot accept DNS connections");
                    sleep(ERROR_PAUSE).await;
                }
            }
        }
    })
}

async fn serve_connection(responder: &impl Responder, stream: TcpStream, client: SocketAddr) {
    // The stream sends all responses before it reads the next message, so their queue has room.
    let (mut messages, responses) =
        Messages::from_stream_with_buffer_size(AsyncIoTokioAsStd(stream), client, MAX_PIPELINED);
    let mut queries = FuturesUnordered::new();
    loop {
        let received = tokio::select! {
            Some(()) = queries.next() => continue,
            received = timeout(TIMEOUT, messages.next()), if queries.len() < MAX_PIPELINED => received,
        };
        match received {
            Ok(Some(Ok(message))) => {
                let mut responses = responses.clone();
                queries.push(async move {
                    if let Some(response) = respond(responder, message).await {
                        let _ = responses.send(SerialMessage::new(response, client));
                    }
                });
            }
            // A client that is silent, or has closed its sending side, still gets its responses.
            Ok(None) | Err(_) if !queries.is_empty() => _ = queries.next().await,
            _ => return,
        }
    }
}

/// `None`: the message is a response, or has no whole header.
async fn respond(responder: &impl Responder, message: SerialMessage) -> Option<Vec<u8>> {
    let (message, client) = message.into_parts();
    let Header { metadata, counts } = Header::from_bytes(&message).ok()?;
    if metadata.message_type == MessageType::Response {
        return None;
    }
    let counts = [counts.queries, counts.answers, counts.authorities, counts.additionals];
    let is_small = counts.iter().all(|count| *count <= MAX_RECORDS);
    let request = is_small.then(|| Request::from_bytes(message, client, Protocol::Tcp).ok());
    Some(match request.flatten().map(|request| responder.answer(&request)) {
        Some(Outcome::Response(response)) => response,
        Some(Outcome::Forward(query)) => responder.forward(&query).await,
        None => response::refusal(&metadata),
    })
}

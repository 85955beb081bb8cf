//! Connections over real sockets, with clients that are idle, send half a request, or disconnect.
mod tls;

use super::*;
use axum::{
    Router,
    body::{Body, Bytes},
    routing::get,
};
use futures_util::{StreamExt, stream};
use shoal_test_support::{timing, until};
use std::{
    convert::Infallible,
    path::PathBuf,
    sync::atomic::{AtomicUsize, Ordering},
    task::Poll,
};
use tokio::{
    io::{AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpStream, UnixStream},
    time::{sleep, timeout},
};

/// The server closes connections to make room, and does not wait for them to time out.
const ROOM_LIMIT: Duration = Duration::from_secs(20);
/// How long `/slow` works. `/late` has something to send after half of it.
const SLOW: Duration = Duration::from_secs(4);

struct Server {
    _dir: tempfile::TempDir,
    path: PathBuf,
    tcp: std::net::SocketAddr,
    /// Number of `/stream` bodies that exist.
    streams: Arc<AtomicUsize>,
    _stop: watch::Sender<bool>,
}

struct Counted(Arc<AtomicUsize>);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

/// A body that never has anything to send.
fn idle_body(streams: &Arc<AtomicUsize>) -> Body {
    streams.fetch_add(1, Ordering::SeqCst);
    let counted = Counted(Arc::clone(streams));
    let never = stream::pending::<Result<Bytes, Infallible>>();
    Body::from_stream(never.inspect(move |_| assert!(Arc::strong_count(&counted.0) > 0)))
}

async fn late() -> Body {
    Body::from_stream(stream::once(async {
        sleep(SLOW / 2).await;
        Ok::<_, Infallible>(Bytes::from("late"))
    }))
}

/// Ends between two polls without a wake-up, like a channel whose sender is just being dropped.
async fn abrupt() -> Body {
    let mut polls = [Poll::Ready(Some(Ok::<_, Infallible>("line"))), Poll::Pending].into_iter();
    Body::from_stream(stream::poll_fn(move |_| polls.next().unwrap_or(Poll::Ready(None))))
}

async fn endless() -> Body {
    Body::from_stream(stream::repeat(Ok::<_, Infallible>(Bytes::from_static(&[b'x'; 16 << 10]))))
}

async fn slow() -> &'static str {
    sleep(SLOW).await;
    "done"
}

async fn server(connections: usize) -> Server {
    let streams = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&streams);
    let routes = Router::new()
        .route("/", get(|| async { "ok" }).post(|body: String| async { body }))
        .route("/slow", get(slow))
        .route("/abrupt", get(abrupt))
        .route("/late", get(late))
        .route("/endless", get(endless))
        .route("/stream", get(move || async move { idle_body(&counted) }));
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("api.sock");
    let unix = UnixListener::bind(&path).unwrap();
    let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = tcp.local_addr().unwrap();
    let limiter = ConnectionLimiter::new(connections);
    let (stop, stopped) = watch::channel(false);
    for listener in [Listener::Unix(unix), Listener::Tcp(tcp)] {
        tokio::spawn(accept(listener, routes.clone(), Arc::clone(&limiter), stopped.clone()));
    }
    Server { _dir: dir, path, tcp: address, streams, _stop: stop }
}

impl Server {
    async fn send(&self, text: &str) -> UnixStream {
        let mut client = UnixStream::connect(&self.path).await.unwrap();
        client.write_all(text.as_bytes()).await.unwrap();
        client
    }

    async fn has_streams(&self, count: usize) {
        until("the number of streams", || self.streams.load(Ordering::SeqCst) == count).await;
    }
}

/// What a client still receives, up to the end of the connection.
async fn rest(mut client: UnixStream) -> String {
    let mut text = Vec::new();
    // A connection that is closed with unread bytes ends with an error instead.
    let _ = timeout(timing::limit(ROOM_LIMIT), client.read_to_end(&mut text)).await.unwrap();
    String::from_utf8(text).unwrap()
}

fn ask(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
}

#[tokio::test]
async fn a_stream_that_ends_between_two_polls_leaves_no_client_waiting() {
    let server = server(4).await;
    let until_close = "GET /abrupt HTTP/1.0\r\n\r\n".to_owned();
    let pipelined = format!("GET /abrupt HTTP/1.1\r\nHost: x\r\n\r\n{}", ask("/abrupt"));
    for requests in [until_close, pipelined] {
        let (mut forwarded, far) = UnixStream::pair().unwrap();
        forwarded.write_all(requests.as_bytes()).await.unwrap();
        tokio::spawn(serve_connection(far, Router::new().route("/abrupt", get(abrupt))));
        for client in [server.send(&requests).await, forwarded] {
            let responses = rest(client).await;
            assert_eq!(responses.matches("line").count(), requests.matches("GET").count());
        }
    }
}

#[tokio::test]
async fn idle_connections_make_room_for_new_ones_and_requests_in_progress_continue() {
    let server = server(4).await;
    let mut idle = server.send("GET / HTTP/1.1\r\nHost: x\r\n\r\n").await;
    let mut answer = [0; 15];
    idle.read_exact(&mut answer).await.unwrap();
    assert_eq!(&answer, b"HTTP/1.1 200 OK");
    let half_a_head = server.send("GET / HTTP/1.1\r\nHo").await;
    let half_a_body = "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 10\r\n\r\nhalf";
    let half_a_body = server.send(half_a_body).await;
    let working = server.send(&ask("/slow")).await;
    // Each of these takes a permit and keeps it.
    let mut others = Vec::new();
    for _ in 0..3 {
        others.push(server.send(&ask("/slow")).await);
    }
    for waiting in [idle, half_a_head, half_a_body] {
        assert!(!rest(waiting).await.contains("HTTP/1.1 200"), "closed without another answer");
    }
    for working in others.into_iter().chain([working]) {
        assert!(rest(working).await.ends_with("done"));
    }
}

#[tokio::test]
async fn an_idle_stream_ends_when_its_client_has_disconnected() {
    async fn disconnect(server: &Server, mut client: impl AsyncWrite + Unpin) {
        client.write_all(ask("/stream").as_bytes()).await.unwrap();
        server.has_streams(1).await;
        // The stream stays as long as its client.
        sleep(Duration::from_millis(2_500)).await;
        assert_eq!(server.streams.load(Ordering::SeqCst), 1);
        drop(client);
        server.has_streams(0).await;
    }
    let unix = server(4).await;
    disconnect(&unix, UnixStream::connect(&unix.path).await.unwrap()).await;
    let tcp = server(4).await;
    disconnect(&tcp, TcpStream::connect(tcp.tcp).await.unwrap()).await;
}

#[tokio::test]
async fn a_client_that_has_only_stopped_sending_gets_its_answer() {
    let server = server(4).await;
    for (path, answer) in [("/slow", "done"), ("/late", "late")] {
        let mut client = server.send(&ask(path)).await;
        client.shutdown().await.unwrap();
        assert!(rest(client).await.contains(answer), "{path}");
    }
}

#[tokio::test]
async fn idle_connections_to_the_metrics_are_closed_for_new_ones() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let routes = Router::new().route("/metrics", get(|| async { "up 1" }));
    tokio::spawn(serve_metrics(listener, routes));
    let mut idle = Vec::new();
    for _ in 0..MAX_SCRAPES {
        idle.push(TcpStream::connect(address).await.unwrap());
    }
    let (mut client, mut answer) = (TcpStream::connect(address).await.unwrap(), String::new());
    client.write_all(ask("/metrics").as_bytes()).await.unwrap();
    timeout(timing::limit(ROOM_LIMIT), client.read_to_string(&mut answer)).await.unwrap().unwrap();
    assert!(answer.ends_with("up 1"), "{answer}");
    let mut closed = 0;
    for connection in &mut idle {
        let read = timeout(Duration::from_millis(20), connection.read_u8()).await;
        closed += usize::from(read.is_ok());
    }
    assert_eq!(closed, 1);
}

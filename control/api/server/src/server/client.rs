//! A client's socket, and response bodies that end when the client has disconnected.
//!
//! The HTTP library notices only when it writes that a client has closed its connection. A body may
//! have nothing to send for a long time (`events`, `wait`, `logs` with `follow`). It would keep its
//! subscription and its connection's permit. So [`MonitoredBody`] checks the socket meanwhile.
use super::{limiter::RequestInProgress, unread};
use axum::body::{Body, Bytes, HttpBody};
use futures_util::FutureExt;
use hyper::body::{Frame, SizeHint};
use parking_lot::{Mutex, MutexGuard};
use rustix::net::{Shutdown, shutdown};
use std::{
    io,
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, Interest, ReadBuf, Ready},
    net::{TcpStream, UnixStream, tcp, unix},
    time::{Sleep, sleep, timeout},
};

/// Interval at which the client of an idle body is checked. A log reader that has disconnected
/// keeps its subscription no longer than this. A thousand idle streams cost a thousand look-ups in
/// memory a second.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which a client is checked that has not read the head of a session's response.
const READ_INTERVAL: Duration = Duration::from_millis(1);
/// Maximum time that a session's output waits for this. Clients read a head at once, but on a busy
/// host they run late.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Time that a client over TCP gets to read the head. When it has done so is not known.
const TCP_READ_TIME: Duration = Duration::from_millis(5);

/// An accepted connection.
pub(super) enum Socket {
    Unix(UnixStream),
    Tcp(TcpStream),
}

/// The sending half.
pub(super) type Sender = Box<dyn AsyncWrite + Send + Unpin>;

/// The receiving half. Clones share it.
#[derive(Clone)]
pub(super) struct Receiver(Arc<Mutex<Half>>);

enum Half {
    Unix(unix::OwnedReadHalf),
    Tcp(tcp::OwnedReadHalf),
}

impl Socket {
    /// The client's account if it has one on this host, and its process or address.
    pub(super) fn peer(&self) -> (Option<String>, String) {
        match self {
            Socket::Unix(socket) => {
                let peer = socket.peer_cred().ok();
                let process = peer.and_then(|peer| peer.pid()).unwrap_or(0);
                (peer.map(|peer| format!("uid:{}", peer.uid())), format!("pid {process}"))
            }
            Socket::Tcp(socket) => {
                let address = socket.peer_addr().map(|it| it.ip().to_canonical().to_string());
                (None, address.unwrap_or_default())
            }
        }
    }

    pub(super) fn split(self) -> (Receiver, Sender) {
        let (half, sender): (Half, Sender) = match self {
            Socket::Unix(socket) => {
                let (receiver, sender) = socket.into_split();
                (Half::Unix(receiver), Box::new(sender))
            }
            Socket::Tcp(socket) => {
                let (receiver, sender) = socket.into_split();
                (Half::Tcp(receiver), Box::new(sender))
            }
        };
        (Receiver(Arc::new(Mutex::new(half))), sender)
    }
}

impl Receiver {
    fn half(&self) -> MutexGuard<'_, Half> {
        self.0.lock()
    }

    /// Whether the client has closed the connection. On a unix socket, a client that has closed
    /// only its sending half still reads. Over TCP the two look the same, and count as closed, as
    /// in Docker.
    fn is_closed(&self) -> bool {
        match self.readiness() {
            (None, _) => false,
            (Some(Ok(state)), true) => state.is_write_closed(),
            (Some(Ok(state)), false) => state.is_read_closed(),
            (Some(Err(_)), _) => true,
        }
    }

    /// Whether nothing can be sent to the client any more. Over TCP that shows only after something
    /// was sent.
    fn is_hung_up(&self) -> bool {
        match self.readiness().0 {
            None => false,
            Some(Ok(state)) => state.is_write_closed(),
            Some(Err(_)) => true,
        }
    }

    /// Whether the client has read all that was sent. `None` over TCP, where it is not known.
    fn is_all_read(&self) -> Option<bool> {
        match &*self.half() {
            Half::Unix(half) => Some(unread::is_all_read(half.as_ref()).unwrap_or(true)),
            Half::Tcp(_) => None,
        }
    }

    /// The socket's state, if it has changed, and whether this is a unix socket.
    fn readiness(&self) -> (Option<io::Result<Ready>>, bool) {
        let both = Interest::READABLE | Interest::WRITABLE;
        match &*self.half() {
            Half::Unix(half) => (half.ready(both).now_or_never(), true),
            Half::Tcp(half) => (half.ready(both).now_or_never(), false),
        }
    }
}

impl AsyncRead for Receiver {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut *self.half() {
            Half::Unix(half) => Pin::new(half).poll_read(cx, buf),
            Half::Tcp(half) => Pin::new(half).poll_read(cx, buf),
        }
    }
}

/// The connection of a request, for handlers that work long before they respond.
#[derive(Clone)]
pub(crate) struct ClientConnection(Receiver);

impl ClientConnection {
    pub(super) fn new(receiver: Receiver) -> ClientConnection {
        ClientConnection(receiver)
    }

    pub(crate) fn downgrade(&self) -> WeakConnection {
        WeakConnection(Arc::downgrade(&self.0.0))
    }

    /// Returns when the client has disconnected.
    pub(crate) async fn disconnected(&self) {
        while !self.0.is_closed() {
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns when the client can receive nothing any more. Unlike [`Self::disconnected`], it goes
    /// on for a client that has closed its sending half only.
    pub(crate) async fn hung_up(&self) {
        while !self.0.is_hung_up() {
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns when a client on a unix socket has read all that was sent, or after
    /// [`READ_TIMEOUT`]; over TCP after [`TCP_READ_TIME`]. A session's output must not arrive
    /// together with the head of the response: Docker's library for Python loses what it reads
    /// together with a head.
    pub(crate) async fn has_read(&self) {
        let all_read = async {
            loop {
                match self.0.is_all_read() {
                    Some(true) => return,
                    Some(false) => sleep(READ_INTERVAL).await,
                    None => return sleep(TCP_READ_TIME).await,
                }
            }
        };
        // After that time the output is sent all the same.
        let _ = timeout(READ_TIMEOUT, all_read).await;
    }
}

/// A connection that this does not keep open.
pub(crate) struct WeakConnection(Weak<Mutex<Half>>);

impl WeakConnection {
    /// No other connection has this number while this value exists.
    pub(crate) fn identity(&self) -> usize {
        self.0.as_ptr().addr()
    }

    pub(crate) fn is_open(&self) -> bool {
        self.0.strong_count() > 0
    }

    /// Ends both directions, also if the connection was hijacked.
    pub(crate) fn cut(&self) {
        let Some(half) = self.0.upgrade() else { return };
        // It fails if the client has left already.
        let _ = match &*half.lock() {
            Half::Unix(half) => shutdown(half.as_ref(), Shutdown::Both),
            Half::Tcp(half) => shutdown(half.as_ref(), Shutdown::Both),
        };
    }
}

/// A response body that fails once its client has disconnected, so that the connection ends.
pub(super) struct MonitoredBody {
    body: Body,
    client: Receiver,
    /// While the body has nothing to send: the time until the next check.
    check: Option<Pin<Box<Sleep>>>,
    /// The request lasts until the body has ended.
    request: Option<RequestInProgress>,
}

impl MonitoredBody {
    pub(super) fn new(
        body: Body,
        client: Receiver,
        request: Option<RequestInProgress>,
    ) -> MonitoredBody {
        MonitoredBody { body, client, check: None, request }
    }
}

impl HttpBody for MonitoredBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = &mut *self;
        let polled = Pin::new(&mut this.body).poll_frame(cx);
        if let Some(request) = &mut this.request {
            request.polled(matches!(polled, Poll::Ready(Some(Ok(_)))));
        }
        if let Poll::Ready(frame) = polled {
            this.check = None;
            return Poll::Ready(frame);
        }
        loop {
            let check = this.check.get_or_insert_with(|| Box::pin(sleep(CHECK_INTERVAL)));
            ready!(check.as_mut().poll(cx));
            this.check = None;
            if this.client.is_closed() {
                let closed =
                    io::Error::new(io::ErrorKind::ConnectionAborted, "the client has disconnected");
                return Poll::Ready(Some(Err(axum::Error::new(closed))));
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn output_waits_until_the_client_has_read_the_head() {
        let (mut client, server) = UnixStream::pair().unwrap();
        let (receiver, mut sender) = Socket::Unix(server).split();
        let connection = ClientConnection::new(receiver);
        sender.write_all(b"head").await.unwrap();
        assert!(connection.has_read().now_or_never().is_none());
        client.read_exact(&mut [0; 4]).await.unwrap();
        assert!(connection.has_read().now_or_never().is_some());
    }
}

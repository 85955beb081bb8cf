//! One worker's connections to one server.
use super::{
    Attempt, Failure, Io, Sender, Server, Target, http1, http2,
    windows::{Window, Windows},
};
use crate::{
    body::{Body, BodyError, Polled},
    caller::Caller,
    cores::{grpc, requests::Head},
    meters::Refusal,
    worker::Worker,
};
use bytes::Bytes;
use http::{Response, StatusCode};
use hyper::{
    body::{Body as _, Frame, Incoming, SizeHint},
    client::conn::http2::SendRequest,
};
use shoal_routes::Scheme;
use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    error::Error,
    io,
    pin::Pin,
    rc::{Rc, Weak},
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{sync::Mutex, time::timeout};

/// Idle connections. Beyond it the oldest is closed.
const MAX_IDLE: usize = 256;
const IDLE_LIFE: Duration = Duration::from_secs(60);
/// The same for those of one client, which stay as long as the client does.
const MAX_OWN_IDLE: usize = 8;
/// A request that cannot be repeated takes no connection that has been idle for longer. Some servers
/// close theirs after two seconds, and the request might cross that.
const FRESH: Duration = Duration::from_millis(900);
/// Streams on one connection of HTTP/2. Servers should allow as many (RFC 9113, 6.5.2).
const MAX_STREAMS: usize = 100;
/// For name, connection and handshakes together.
const OPEN: Duration = Duration::from_secs(10);

pub(crate) struct Peer {
    pub(crate) target: Arc<Target>,
    pub(super) server: Rc<Server>,
    /// The one from whose namespace they come.
    caller: Option<Arc<Caller>>,
    is_retired: Cell<bool>,
    /// With the time of their last use, the oldest first.
    idle: RefCell<VecDeque<(Box<http1::Connection>, Duration)>>,
    shared: RefCell<Vec<Rc<Multiplexed>>>,
    /// Held while a connection is opened that others can use too.
    opening: Mutex<()>,
    /// Whether its connections are those of one client, which may have logged in on them.
    is_own: bool,
    /// The peers of such clients for the same server.
    of_clients: RefCell<Vec<Weak<Peer>>>,
}

/// It has a reference for each stream.
struct Multiplexed {
    sender: RefCell<SendRequest<Body>>,
    used: Cell<Duration>,
    /// Bytes that the server may send ahead in each stream.
    window: u32,
}

/// One request's place on a connection of HTTP/2.
struct Stream {
    connection: Rc<Multiplexed>,
    _window: Window,
}

impl Peer {
    pub(super) fn new(
        target: Arc<Target>,
        server: Rc<Server>,
        caller: Option<Arc<Caller>>,
    ) -> Peer {
        Peer {
            target,
            server,
            caller,
            is_retired: Cell::new(false),
            idle: RefCell::default(),
            shared: RefCell::default(),
            opening: Mutex::new(()),
            is_own: false,
            of_clients: RefCell::default(),
        }
    }

    /// The same server, with connections that no other client gets.
    pub(super) fn for_one_client(&self) -> Rc<Peer> {
        let new = Peer::new(self.target.clone(), self.server.clone(), self.caller.clone());
        let own = Rc::new(Peer { is_own: true, is_retired: self.is_retired.clone(), ..new });
        let mut all = self.of_clients.borrow_mut();
        if all.len() == all.capacity() {
            all.retain(|other| other.strong_count() > 0);
        }
        all.push(Rc::downgrade(&own));
        own
    }

    /// Closes idle connections now, and the others after their responses.
    pub(crate) fn retire(&self) {
        self.is_retired.set(true);
        self.idle.take();
        self.shared.take();
        self.of_clients.take().iter().filter_map(Weak::upgrade).for_each(|own| own.retire());
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired.get()
    }

    pub(crate) fn close_idle(&self, now: Duration) {
        self.idle
            .borrow_mut()
            .retain_mut(|(connection, used)| now < *used + IDLE_LIFE && connection.is_quiet());
        let is_used =
            |c: &Rc<Multiplexed>| Rc::strong_count(c) > 1 || now < c.used.get() + IDLE_LIFE;
        self.shared.borrow_mut().retain(is_used);
        for own in self.of_clients.borrow().iter().filter_map(Weak::upgrade) {
            own.idle.borrow_mut().retain_mut(|(connection, _)| connection.is_quiet());
        }
    }

    fn keep(&self, connection: Box<http1::Connection>, used: Duration) {
        let mut idle = self.idle.borrow_mut();
        if !self.is_retired() {
            if idle.len() == if self.is_own { MAX_OWN_IDLE } else { MAX_IDLE } {
                idle.pop_front();
            }
            idle.push_back((connection, used));
        }
    }

    fn free_stream(&self, windows: &Windows) -> Option<Stream> {
        let mut shared = self.shared.borrow_mut();
        shared.retain(|connection| !connection.sender.borrow().is_closed());
        let mut free =
            shared.iter().filter(|connection| Rc::strong_count(connection) <= MAX_STREAMS);
        free.find_map(|connection| {
            let window = windows.reserve(connection.window)?;
            Some(Stream { connection: Rc::clone(connection), _window: window })
        })
    }

    /// Wider connections come first, so that a narrow one becomes idle when the budget is free again.
    fn share(&self, connection: Rc<Multiplexed>) {
        if !self.is_retired() {
            let mut shared = self.shared.borrow_mut();
            let place = shared.partition_point(|other| other.window >= connection.window);
            shared.insert(place, connection);
        }
    }
}

/// A request's part in a server's load, and its connection.
pub(crate) struct Lease {
    pub(crate) peer: Rc<Peer>,
    pub(crate) attempt: Attempt,
    /// If the client has a login: where the connection comes from and goes back to, in place of `peer`.
    pub(super) own: Option<Rc<Peer>>,
    connection: Option<Connection>,
}

enum Connection {
    Own(Box<http1::Connection>),
    /// With the body of the response, when that has come.
    Shared(Stream, Option<Incoming>),
}

impl Lease {
    pub(super) fn new(worker: &'static Worker, peer: Rc<Peer>, now: Duration) -> Lease {
        Lease {
            attempt: Attempt::new(worker, peer.server.clone(), now),
            peer,
            own: None,
            connection: None,
        }
    }

    /// Takes an open connection, if there is one.
    pub(super) fn reuse(&mut self, needs_http1: bool, is_repeatable: bool) -> bool {
        let peer = self.own.as_ref().unwrap_or(&self.peer);
        let windows = &self.attempt.worker.dialer.windows;
        if !needs_http1 && let Some(shared) = peer.free_stream(windows) {
            self.connection = Some(Connection::Shared(shared, None));
        } else if needs_http1 || self.peer.target.scheme != Scheme::H2c {
            let mut idle = peer.idle.borrow_mut();
            // A new connection would not have the login.
            let takes_any = is_repeatable || peer.is_own;
            let fits =
                |(_, used): &mut (_, Duration)| takes_any || self.attempt.time < *used + FRESH;
            let mut fitting = std::iter::from_fn(|| idle.pop_back_if(fits));
            self.connection =
                fitting.find_map(|(mut own, _)| own.is_quiet().then_some(Connection::Own(own)));
        }
        self.connection.is_some()
    }

    pub(super) async fn connect(&mut self, worker: &Worker, needs_http1: bool) -> io::Result<()> {
        let peer = self.own.as_ref().unwrap_or(&self.peer);
        let open = async {
            let mut _turn = None;
            if peer.target.scheme == Scheme::H2c && !needs_http1 {
                _turn = Some(peer.opening.lock().await);
                if let Some(shared) = peer.free_stream(&worker.dialer.windows) {
                    return Ok(Connection::Shared(shared, None));
                }
            }
            let opened =
                worker.dialer.http(&peer.target, needs_http1, peer.caller.as_ref()).await?;
            if let Some(page) = &peer.server.page {
                page.round_trip.set(opened.round_trip);
            }
            io::Result::Ok(match opened.sender {
                Sender::Http1(own) => Connection::Own(own),
                Sender::Http2(sender, window) => {
                    let connection = Rc::new(Multiplexed {
                        sender: sender.into(),
                        used: self.attempt.time.into(),
                        window: window.bytes,
                    });
                    peer.share(Rc::clone(&connection));
                    Connection::Shared(Stream { connection, _window: window }, None)
                }
            })
        };
        self.connection = Some(timeout(OPEN, open).await??);
        self.attempt.handle_connected();
        Ok(())
    }

    pub(super) fn is_http2(&self) -> bool {
        matches!(self.connection, Some(Connection::Shared(..)))
    }

    /// Whether the server has refused the request before it asked for the body.
    pub(super) fn has_withheld_body(&self) -> bool {
        matches!(&self.connection, Some(Connection::Own(own)) if own.has_withheld_body)
    }

    /// Returns the head of the response. Its body is then read from the lease.
    pub(super) async fn send(
        &mut self,
        head: &Head<'_>,
        body: Body,
    ) -> Result<Response<()>, Failure> {
        match self.connection.as_mut().expect("it is connected first") {
            Connection::Own(own) => own.send(head, body).await,
            Connection::Shared(Stream { connection: shared, .. }, incoming) => {
                shared.used.set(self.attempt.time);
                let is_tls = self.peer.target.is_tls();
                let sent = http2::send(&mut shared.sender.borrow_mut(), is_tls, head, body)?;
                Ok(sent.await?.map(|body| *incoming = Some(body)))
            }
        }
    }

    /// Also learns the outcome of the attempt, if that is in the body.
    pub(crate) fn poll_body(&mut self, context: &mut Context<'_>) -> Polled {
        let frame = ready!(self.poll_frame(context));
        let is_grpc = self.attempt.is_grpc;
        match &frame {
            Some(Ok(frame)) if !is_grpc || frame.is_data() => {}
            Some(Ok(trailers)) => {
                let status = trailers.trailers_ref().and_then(grpc::status);
                self.attempt.handle_trailers(status.is_none_or(grpc::blames_server));
            }
            None => self.attempt.handle_outcome(is_grpc),
            Some(Err(error)) => {
                let cause = error.source().and_then(Error::source);
                let cause = cause.and_then(|cause| cause.downcast_ref::<h2::Error>());
                // The proxy resets a stream itself when the client's body has failed.
                let is_cancelled = |cause: &h2::Error| {
                    cause.is_reset() && !cause.is_remote() && !cause.is_library()
                };
                if cause.is_some_and(|cause| !is_cancelled(cause))
                    || matches!(error, BodyError::Closed(_) | BodyError::Malformed(_))
                {
                    return Poll::Ready(
                        self.handle_break(cause.is_some_and(h2::Error::is_reset)).or(frame),
                    );
                }
            }
        }
        Poll::Ready(frame)
    }

    /// The server has not finished its response. Returns the frame that tells a client of gRPC.
    fn handle_break(&mut self, is_reset: bool) -> Option<Result<Frame<Bytes>, BodyError>> {
        self.attempt.handle_outcome(true);
        match &self.peer.caller {
            Some(caller) => caller.refused.count(Refusal::Response),
            None => self.attempt.worker.refuse(Refusal::Response),
        }
        // A reset has a reason of its own, which is passed on.
        (self.attempt.is_grpc && !is_reset).then(|| {
            self.connection = None;
            let message = "shoal: the connection to the task has ended";
            Ok(Frame::trailers(grpc::failure(StatusCode::BAD_GATEWAY, message)))
        })
    }

    fn poll_frame(&mut self, context: &mut Context<'_>) -> Polled {
        match &mut self.connection {
            Some(Connection::Own(own)) => own.poll_body(context),
            Some(Connection::Shared(_, Some(body))) => {
                Pin::new(body).poll_frame(context).map_err(BodyError::from)
            }
            _ => Poll::Ready(None),
        }
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        match &self.connection {
            Some(Connection::Own(own)) => own.owed() == Some(0),
            Some(Connection::Shared(_, Some(body))) => body.is_end_stream(),
            _ => true,
        }
    }

    pub(crate) fn size_hint(&self) -> SizeHint {
        match &self.connection {
            Some(Connection::Own(own)) => own.owed().map(SizeHint::with_exact).unwrap_or_default(),
            Some(Connection::Shared(_, Some(body))) => body.size_hint(),
            _ => SizeHint::with_exact(0),
        }
    }

    /// After a switch of protocols: the stream, and what has been read of it.
    pub(crate) fn take_stream(&mut self) -> Option<(Box<dyn Io>, Bytes)> {
        let Some(Connection::Own(own)) = self.connection.take() else { return None };
        own.into_stream()
    }

    /// No further request goes to this connection.
    pub(super) fn abandon_connection(&mut self) {
        if let Some(Connection::Shared(ours, _)) = self.connection.take() {
            let peer = self.own.as_ref().unwrap_or(&self.peer);
            peer.shared.borrow_mut().retain(|other| !Rc::ptr_eq(other, &ours.connection));
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let Some(Connection::Own(mut own)) = self.connection.take()
            && own.finish()
        {
            self.own.as_ref().unwrap_or(&self.peer).keep(own, self.attempt.time);
        }
    }
}

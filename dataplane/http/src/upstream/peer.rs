//! One worker's connections to one server.
use super::{Sender, Target};
use crate::{body::Body, cores::choice::Standing, worker::Worker};
use http::{Request, Response};
use hyper::{
    body::Incoming,
    client::conn::{TrySendError, http1, http2},
};
use shoal_routes::Scheme;
use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    io,
    rc::Rc,
    sync::Arc,
    time::Duration,
};
use tokio::{sync::Mutex, task::spawn_local, time::timeout};

/// Idle connections. Beyond it the oldest is closed.
const MAX_IDLE: usize = 256;
const IDLE_LIFE: Duration = Duration::from_secs(60);
/// A request that cannot be repeated takes no connection that has been idle for longer. Some servers
/// close theirs after two seconds, and the request might cross that.
const FRESH: Duration = Duration::from_millis(900);
/// Streams on one connection of HTTP/2. Servers should allow as many (RFC 9113, 6.5.2).
const MAX_STREAMS: usize = 100;
/// For name, connection and handshakes together.
const OPEN: Duration = Duration::from_secs(10);

pub(crate) struct Peer {
    pub(crate) target: Arc<Target>,
    pub(super) standing: RefCell<Standing>,
    /// Whether the log says already that it cannot be reached.
    pub(super) is_reported: Cell<bool>,
    is_retired: Cell<bool>,
    /// With the time of their last use, the oldest first.
    idle: RefCell<VecDeque<(http1::SendRequest<Body>, Duration)>>,
    shared: RefCell<Vec<Rc<Multiplexed>>>,
    /// Held while a connection is opened that others can use too.
    opening: Mutex<()>,
}

/// It has a reference for each stream.
struct Multiplexed {
    sender: RefCell<http2::SendRequest<Body>>,
    used: Cell<Duration>,
}

impl Peer {
    pub(crate) fn new(target: Arc<Target>) -> Peer {
        Peer {
            target,
            standing: RefCell::default(),
            is_reported: Cell::new(false),
            is_retired: Cell::new(false),
            idle: RefCell::default(),
            shared: RefCell::default(),
            opening: Mutex::new(()),
        }
    }

    /// Closes idle connections now, and the others after their responses.
    pub(crate) fn retire(&self) {
        self.is_retired.set(true);
        self.idle.take();
        self.shared.take();
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired.get()
    }

    pub(crate) fn close_idle(&self, now: Duration) {
        self.idle
            .borrow_mut()
            .retain(|(sender, used)| sender.is_ready() && now < *used + IDLE_LIFE);
        let is_used =
            |c: &Rc<Multiplexed>| Rc::strong_count(c) > 1 || now < c.used.get() + IDLE_LIFE;
        self.shared.borrow_mut().retain(is_used);
    }

    fn keep(&self, sender: http1::SendRequest<Body>, used: Duration) {
        let mut idle = self.idle.borrow_mut();
        if !self.is_retired() {
            if idle.len() == MAX_IDLE {
                idle.pop_front();
            }
            idle.push_back((sender, used));
        }
    }

    fn free_stream(&self) -> Option<Rc<Multiplexed>> {
        let mut shared = self.shared.borrow_mut();
        shared.retain(|connection| !connection.sender.borrow().is_closed());
        shared.iter().find(|connection| Rc::strong_count(connection) <= MAX_STREAMS).cloned()
    }
}

/// A request's part in a server's load, and its connection.
pub(crate) struct Lease {
    pub(crate) peer: Rc<Peer>,
    /// When the server was chosen, and then when it answered.
    time: Duration,
    connection: Option<Connection>,
}

enum Connection {
    Own(http1::SendRequest<Body>),
    Shared(Rc<Multiplexed>),
}

impl Lease {
    pub(super) fn new(peer: Rc<Peer>, now: Duration) -> Lease {
        peer.standing.borrow_mut().load += 1;
        Lease { peer, time: now, connection: None }
    }

    /// Takes an open connection, if there is one.
    pub(super) fn reuse(&mut self, needs_http1: bool, is_repeatable: bool) -> bool {
        if !needs_http1 && let Some(shared) = self.peer.free_stream() {
            self.connection = Some(Connection::Shared(shared));
        } else if needs_http1 || self.peer.target.scheme != Scheme::H2c {
            let mut idle = self.peer.idle.borrow_mut();
            let fits = |(_, used): &mut (_, Duration)| is_repeatable || self.time < *used + FRESH;
            let open = std::iter::from_fn(|| idle.pop_back_if(fits)).find(|c| c.0.is_ready());
            self.connection = open.map(|(sender, _)| Connection::Own(sender));
        }
        self.connection.is_some()
    }

    pub(super) async fn connect(&mut self, worker: &Worker, needs_http1: bool) -> io::Result<()> {
        let peer = &self.peer;
        let open = async {
            let mut _turn = None;
            if peer.target.scheme == Scheme::H2c && !needs_http1 {
                _turn = Some(peer.opening.lock().await);
                if let Some(shared) = peer.free_stream() {
                    return Ok(Connection::Shared(shared));
                }
            }
            io::Result::Ok(match worker.dialer.http(&peer.target, needs_http1).await? {
                Sender::Http1(sender) => Connection::Own(sender),
                Sender::Http2(sender) => {
                    let shared =
                        Rc::new(Multiplexed { sender: sender.into(), used: self.time.into() });
                    if !peer.is_retired() {
                        peer.shared.borrow_mut().push(shared.clone());
                    }
                    Connection::Shared(shared)
                }
            })
        };
        self.connection = Some(timeout(OPEN, open).await??);
        peer.is_reported.set(false);
        Ok(())
    }

    pub(super) fn is_http2(&self) -> bool {
        matches!(self.connection, Some(Connection::Shared(_)))
    }

    /// An error comes with whether nothing of the request was sent.
    pub(super) fn send(
        &mut self,
        request: Request<Body>,
    ) -> impl Future<Output = Result<Response<Incoming>, (hyper::Error, bool)>> + use<> {
        use futures_util::{TryFutureExt, future::Either};
        let sent = match self.connection.as_mut().expect("it is connected first") {
            Connection::Own(sender) => Either::Left(sender.try_send_request(request)),
            Connection::Shared(shared) => {
                shared.used.set(self.time);
                Either::Right(shared.sender.borrow_mut().try_send_request(request))
            }
        };
        sent.map_err(|error: TrySendError<_>| {
            let is_unsent = error.message().is_some();
            (error.into_error(), is_unsent)
        })
    }

    /// No further request goes to this connection.
    pub(super) fn abandon_connection(&mut self) {
        if let Some(Connection::Shared(ours)) = self.connection.take() {
            self.peer.shared.borrow_mut().retain(|other| !Rc::ptr_eq(other, &ours));
        }
    }

    pub(super) fn handle_answer(&mut self, now: Duration, is_failure: bool) {
        let (mut standing, took) = (self.peer.standing.borrow_mut(), now.saturating_sub(self.time));
        if is_failure {
            standing.handle_failure(took, now);
        } else {
            standing.handle_answer(took, now);
        }
        self.time = now;
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.peer.standing.borrow_mut().load -= 1;
        let Some(Connection::Own(mut sender)) = self.connection.take() else { return };
        if sender.is_ready() {
            self.peer.keep(sender, self.time);
        } else if !sender.is_closed() {
            // Its task has not seen the end of the response yet, or will close it.
            let (peer, used) = (self.peer.clone(), self.time);
            spawn_local(async move {
                if let Ok(Ok(())) = timeout(FRESH, sender.ready()).await {
                    peer.keep(sender, used);
                }
            });
        }
    }
}

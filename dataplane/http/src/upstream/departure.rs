//! What would never end by itself gives way when its task is to stop and no other one serves. The task's stop waits
//! for its connections, its successor for the stop, and all other clients for the successor.
//!
//! Requests register nothing for this. They look at a cell whenever they are polled in vain, which the timers of
//! their clients' connections do every few seconds.
//!
//! A task whose node has fallen silent is given up at once, by the requests that can go elsewhere. So is a
//! task that the node's judge has found silent.
use super::{Failure, Lease, Server, Target};
use crate::{
    cores::grpc,
    process::snapshot::{Service, Snapshot},
};
use bytes::Bytes;
use http::{HeaderMap, StatusCode, header::CONTENT_TYPE};
use hyper::body::Frame;
use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    future::poll_fn,
    rc::{Rc, Weak},
    sync::Arc,
    task::Poll,
    time::{Duration, Instant},
};
use tokio::{sync::Notify, time::sleep};

/// The types of responses that have no end: events, and the pictures of a camera.
const STREAMS: [&str; 2] = ["text/event-stream", "multipart/x-mixed-replace"];

/// Whether a server's connections keep its service away.
pub(crate) struct Departure {
    target: Arc<Target>,
    service: Option<Arc<Service>>,
    /// Since when they do.
    since: Cell<Option<Instant>>,
    has_successor: Cell<bool>,
    begun: Notify,
    is_silent: Cell<bool>,
}

impl Departure {
    pub(crate) fn new(target: Arc<Target>, service: Option<Arc<Service>>) -> Departure {
        let (since, has_successor, begun, is_silent) = Default::default();
        Departure { target, service, since, has_successor, begun, is_silent }
    }

    /// Returns when its node does not answer, and other tasks serve.
    pub(super) async fn silence(&self) {
        while !self.is_silent.get() {
            self.begun.notified().await;
        }
    }

    /// Makes its pending requests look at their server again.
    pub(crate) fn wake(&self) {
        self.begun.notify_waiters();
    }

    fn has_lasted(&self, time: Duration) -> bool {
        self.since.get().is_some_and(|since| since.elapsed() >= time)
    }
}

/// The servers that a worker no longer chooses, as long as requests hold them.
#[derive(Default)]
pub(crate) struct Departures {
    servers: RefCell<Vec<Weak<Server>>>,
    is_urgent: Cell<bool>,
}

impl Departures {
    /// Takes those of the servers that the snapshot lacks.
    pub(crate) fn follow(
        &self,
        present: &mut HashMap<Arc<Target>, Rc<Server>>,
        snapshot: &Snapshot,
    ) {
        let mut servers = self.servers.borrow_mut();
        let gone = present.extract_if(|target, _| !snapshot.targets.contains(target));
        servers.extend(gone.map(|(_, server)| Rc::downgrade(&server)));
        servers.retain(|server| server.strong_count() > 0);
        self.is_urgent.set(false);
        for server in servers.iter().filter_map(Weak::upgrade) {
            let departure = &server.departure;
            departure.is_silent.set(snapshot.silent.contains(departure.target.name()));
            if departure.is_silent.get() {
                departure.begun.notify_waiters();
            }
            let gap = departure.service.as_ref().and_then(|own| snapshot.gaps.get(&own.id));
            departure.since.set(gap.map(|gap| gap.since));
            if let Some(gap) = gap {
                departure.has_successor.set(gap.has_successor);
                departure.begun.notify_waiters();
                self.is_urgent.set(true);
            }
        }
    }

    /// Whether any request may have to give way.
    pub(crate) fn is_urgent(&self) -> bool {
        self.is_urgent.get()
    }
}

/// Whether a response with these headers goes on until one side leaves.
pub(crate) fn is_stream(headers: &HeaderMap) -> bool {
    let kind = headers.get(CONTENT_TYPE).map(|kind| kind.as_bytes()).unwrap_or_default();
    STREAMS.iter().any(|own| {
        kind.get(..own.len()).is_some_and(|start| start.eq_ignore_ascii_case(own.as_bytes()))
    })
}

/// Waits for the head of a response. A long poll looks like any slow request, and a silent node may have got the
/// request. So only one that another task can answer as well is given up: for such a one `server` is given.
/// `is_stranded` says whether the judge has given the server up and another one is usable.
pub(super) async fn unless_superseded<T>(
    server: Option<Rc<Server>>,
    grace: Duration,
    is_stranded: impl Fn(&Server) -> bool,
    mut sent: impl Future<Output = Result<T, Failure>> + Unpin,
) -> Result<T, Failure> {
    let Some(server) = server else { return sent.await };
    let own = &server.departure;
    let mut silence = std::pin::pin!(own.silence());
    poll_fn(|context| {
        let polled = std::pin::Pin::new(&mut sent).poll(context);
        let is_given_up = polled.is_pending()
            && (silence.as_mut().poll(context).is_ready()
                || (own.has_successor.get() && own.has_lasted(grace))
                || is_stranded(&server));
        if is_given_up { Poll::Ready(Err(Failure::Superseded)) } else { polled }
    })
    .await
}

impl Lease {
    /// Whether its response is a stream that has to end now.
    pub(crate) fn must_give_way(&self) -> bool {
        (self.attempt.is_stream || self.attempt.is_grpc)
            && self.peer.server.departure.has_lasted(self.attempt.worker.shared.tuning.give_way)
    }

    /// The last frame of such a stream, which tells a client of gRPC to call again.
    pub(crate) fn farewell(&self) -> Option<Frame<Bytes>> {
        let trailers =
            || grpc::failure(StatusCode::SERVICE_UNAVAILABLE, "shoal: the task is stopping");
        self.attempt.is_grpc.then(trailers).map(Frame::trailers)
    }

    /// Returns when its server has kept the service away for this time.
    pub(crate) async fn in_the_way_for(&self, time: Duration) {
        let departure = &self.peer.server.departure;
        while !departure.has_lasted(time) {
            match departure.since.get() {
                Some(since) => sleep(time.saturating_sub(since.elapsed())).await,
                None => departure.begun.notified().await,
            }
        }
    }
}

//! Limits the number of connections. Idle ones are closed to make room for new ones.
//!
//! [`Waits`] records what a connection waits for from its client. At the limit,
//! [`ConnectionLimiter::acquire`] closes the connection that has waited longest: first those
//! without a request, then those with half a request, then those whose client does not read. A
//! connection whose request is in progress, or whose stream has nothing to send, is never closed.
use parking_lot::{Mutex, MutexGuard};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout},
};

/// Time that a connection must have waited for its client before it may be closed. A client sends
/// its request as soon as it is connected, and must not be closed before.
const MIN_WAIT: Duration = Duration::from_secs(1);
/// Interval between searches for a connection to close, while none has waited long enough.
const RETRY: Duration = Duration::from_millis(100);

/// What a connection waits for from its client, in the order in which connections are closed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Awaited {
    /// A request, or the rest of its head.
    Head,
    /// The rest of a request's body.
    Body,
    /// The client's reading of the response.
    Reading,
}

/// What a connection waits for, and since when.
#[derive(Default)]
pub(super) struct Waits {
    state: Mutex<State>,
    /// Asks the connection to close, if it still waits.
    close: Notify,
}

#[derive(Clone, Copy, Default)]
struct State {
    receiving: Option<(Awaited, Instant)>,
    sending: Option<Instant>,
    /// Requests in progress. Only HTTP/2 counts them: its connections receive all the time.
    requests: usize,
    /// Those of them whose client does not read the response. The socket shows that only for
    /// HTTP/1: each stream of HTTP/2 has a window of its own.
    unread: usize,
    /// Last change of `unread`, or last part of a response that was sent.
    unread_since: Option<Instant>,
}

/// A request in progress, which keeps its HTTP/2 connection from being closed unless the client
/// does not read the response. It ends when this is dropped.
pub(super) struct RequestInProgress {
    waits: Arc<Waits>,
    unread: bool,
}

impl RequestInProgress {
    pub(super) fn new(waits: &Arc<Waits>) -> RequestInProgress {
        waits.state().requests += 1;
        RequestInProgress { waits: Arc::clone(waits), unread: false }
    }

    /// Called whenever HTTP has asked for a part of the response: whether it got one. It asks for
    /// the next part when the client has room for it.
    pub(super) fn polled(&mut self, has_part: bool) {
        if has_part || self.unread {
            self.set_unread(has_part);
        }
    }

    fn set_unread(&mut self, unread: bool) {
        let mut state = self.waits.state();
        state.unread = state.unread + usize::from(unread) - usize::from(self.unread);
        state.unread_since = Some(Instant::now());
        self.unread = unread;
    }
}

impl Drop for RequestInProgress {
    fn drop(&mut self) {
        if self.unread {
            self.set_unread(false);
        }
        self.waits.state().requests -= 1;
    }
}

impl Waits {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Called after each read: what is missing, if the client has sent nothing more.
    pub(super) fn received(&self, missing: Option<Awaited>) {
        let receiving = &mut self.state().receiving;
        *receiving = missing.map(|missing| match *receiving {
            Some((before, since)) if before == missing => (before, since),
            _ => (missing, Instant::now()),
        });
    }

    /// Called after each write: whether the client has to read before more can be sent.
    pub(super) fn sent(&self, blocked: bool) {
        let sending = &mut self.state().sending;
        *sending = blocked.then(|| sending.unwrap_or_else(Instant::now));
    }

    fn present(&self) -> Option<(Awaited, Instant)> {
        let State { receiving, sending, requests, unread, unread_since } = *self.state();
        let receiving = receiving.filter(|_| requests == 0);
        let unread = unread_since.filter(|_| requests > 0 && unread == requests);
        sending.or(unread).map(|since| (Awaited::Reading, since)).or(receiving)
    }
}

/// The limit for the connections of all listeners.
pub(super) struct ConnectionLimiter {
    free: Arc<Semaphore>,
    active: Mutex<Active>,
}

#[derive(Default)]
struct Active {
    next: u64,
    connections: BTreeMap<u64, Arc<Waits>>,
}

/// The right to have a connection. It is released when dropped.
pub(super) struct ConnectionPermit {
    limiter: Arc<ConnectionLimiter>,
    number: u64,
    waits: Arc<Waits>,
    _permit: OwnedSemaphorePermit,
}

impl ConnectionLimiter {
    pub(super) fn new(count: usize) -> Arc<ConnectionLimiter> {
        let free = Arc::new(Semaphore::new(count));
        Arc::new(ConnectionLimiter { free, active: Mutex::default() })
    }

    fn active(&self) -> MutexGuard<'_, Active> {
        self.active.lock()
    }

    /// Waits for a permit. At the limit, the connection that has waited longest for its client is
    /// closed.
    pub(super) async fn acquire(self: &Arc<ConnectionLimiter>) -> ConnectionPermit {
        let permit = loop {
            if let Ok(permit) = Arc::clone(&self.free).try_acquire_owned() {
                break permit;
            }
            self.close_one();
            if let Ok(Ok(permit)) = timeout(RETRY, Arc::clone(&self.free).acquire_owned()).await {
                break permit;
            }
        };
        let waits = Arc::new(Waits::default());
        let mut active = self.active();
        let number = active.next;
        active.next += 1;
        active.connections.insert(number, Arc::clone(&waits));
        ConnectionPermit { limiter: Arc::clone(self), number, waits, _permit: permit }
    }

    fn close_one(&self) {
        let active = self.active();
        let waiting = active.connections.values().filter_map(|waits| {
            let (awaited, since) = waits.present()?;
            (since.elapsed() >= MIN_WAIT).then_some((awaited, since, waits))
        });
        if let Some((.., waits)) = waiting.min_by_key(|(awaited, since, _)| (*awaited, *since)) {
            waits.close.notify_one();
        }
    }
}

impl ConnectionPermit {
    pub(super) fn waits(&self) -> Arc<Waits> {
        Arc::clone(&self.waits)
    }

    /// Completes when the connection has to make room for another one. The connection's task has to
    /// poll the connection first, so that a request that has just arrived is not lost.
    pub(super) async fn revoked(&self) {
        loop {
            self.waits.close.notified().await;
            if self.waits.present().is_some() {
                return;
            }
        }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.limiter.active().connections.remove(&self.number);
    }
}

//! Limits the requests that wait for one service's responses, while its clients give up.
//!
//! ```text
//!            clients give up, and the replicas have a queue
//! unlimited ───────────────────────────────────────────────▶ limited
//!     ▲      no request has had to wait for a while,            │
//!     └───── or the limit does not make responses faster ───────┘
//! ```
//!
//! `signs` and `silence` decide when a limit begins, `limit` how high it is and when it ends, and `shares`
//! which caller gets a place. Before a limit, `growth` decides whether requests are deferred. All workers
//! share a [`Limiter`]. While it neither limits nor defers, only requests that have taken long and a
//! sample of the others lock it.
mod growth;
mod limit;
mod shares;
mod signs;
mod silence;

use super::common::MIN_WAIT;
use growth::Growth;
use limit::Limit;
use parking_lot::Mutex;
use shares::Shares;
use shoal_routes::MaxRequests;
use signs::{Counts, Signs};
use silence::{SAMPLED, Silence};
use std::{
    sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    task::{Poll, Waker},
    time::Duration,
};

/// The longest wait for a place. It absorbs a burst, and is short beside any client's patience.
pub(crate) const QUEUE_TIME: Duration = Duration::from_millis(100);
/// A faster response is only counted. Its time is less than half of any patience that matters.
const QUICK: Duration = Duration::from_millis(MIN_WAIT.as_millis() as u64 / 2);

/// `handle_*` takes events, and [`Limiter::poll_turn`] tells a queued request when it may go on.
pub(crate) struct Limiter {
    rule: MaxRequests,
    /// Admitted requests that have no response head yet.
    pending: AtomicU32,
    /// Responses that were faster than [`QUICK`]. It wraps around.
    quick: AtomicU32,
    /// All responses. It wraps around.
    answers: AtomicU32,
    is_limited: AtomicBool,
    is_deferring: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    signs: Signs,
    silence: Silence,
    growth: Growth,
    limit: Option<Limit>,
    shares: Shares,
}

pub(crate) enum Decision {
    Admit(Pass),
    /// After the delay, the pass goes to [`Limiter::handle_deferred`].
    Defer {
        pass: Pass,
        delay: Duration,
    },
    /// For at most [`QUEUE_TIME`].
    Queue(Ticket),
    Reject,
}

/// An admitted request. It must be given back to [`Limiter::handle_end`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pass {
    client: u32,
    admitted: Duration,
    /// How long it then stayed in the proxy. Its client has waited that much longer than the task knows.
    deferred: Duration,
    /// The requests at the service when it was admitted, including itself.
    backlog: u32,
    /// Whether it counts for its client's share, because there was a limit.
    is_shared: bool,
}

/// A place in the queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Ticket(u64);

/// Times count from when the task had the whole request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Ending {
    /// A response head that is no error.
    Answer(Duration),
    /// The client has left, or the service's time limit has passed.
    GiveUp(Duration),
    /// An error, or an interrupted upload. It says nothing about the service's queue.
    Other,
}

/// What [`Limiter::handle_end`] has changed, for the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Change {
    Begun {
        limit: u32,
        patience: Duration,
    },
    Adjusted {
        limit: u32,
    },
    /// No request has had to wait for a while.
    Unneeded,
    /// Responses stay slow however few requests there are.
    Futile,
}

impl Limiter {
    pub(crate) fn new(rule: MaxRequests) -> Limiter {
        Limiter {
            rule,
            pending: AtomicU32::new(0),
            quick: AtomicU32::new(0),
            answers: AtomicU32::new(0),
            is_limited: AtomicBool::new(matches!(rule, MaxRequests::Fixed(_))),
            is_deferring: AtomicBool::new(false),
            state: Mutex::default(),
        }
    }

    pub(crate) fn is_limited(&self) -> bool {
        self.is_limited.load(Relaxed)
    }

    pub(crate) fn handle_request(&self, client: u32, now: Duration) -> Decision {
        if self.is_limited() {
            return self.decide_within_limit(client, now);
        }
        let pass = self.pass(client, now);
        if !self.is_deferring.load(Relaxed) {
            return Decision::Admit(pass);
        }
        let state = self.state.lock();
        let Some(delay) = state.growth.delay(pass.backlog, now) else {
            self.is_deferring.store(false, Relaxed);
            return Decision::Admit(pass);
        };
        Decision::Defer { pass, delay }
    }

    /// A request's delay has passed. It is not deferred again, but a limit may have begun.
    pub(crate) fn handle_deferred(&self, pass: Pass, now: Duration) -> Decision {
        if !self.is_limited() {
            return Decision::Admit(Pass { deferred: now.saturating_sub(pass.admitted), ..pass });
        }
        self.pending.fetch_sub(1, Relaxed);
        self.decide_within_limit(pass.client, now)
    }

    fn decide_within_limit(&self, client: u32, now: Duration) -> Decision {
        let state = &mut *self.state.lock();
        self.admit_queued(state, now);
        if self.has_room(state, client, now) {
            return Decision::Admit(self.shared_pass(state, client, now));
        }
        if let Some(limit) = &mut state.limit {
            limit.handle_excess(now);
        }
        let places = self.places(state);
        state.shares.enqueue(client, places).map_or(Decision::Reject, Decision::Queue)
    }

    /// `None`: the request has lost its place in the queue to a caller that has fewer.
    pub(crate) fn poll_turn(&self, ticket: Ticket, waker: &Waker) -> Poll<Option<Pass>> {
        self.state.lock().shares.poll_turn(ticket, waker)
    }

    /// The request waits no longer. Returns its pass if its turn had just come.
    pub(crate) fn handle_left_queue(&self, ticket: Ticket) -> Option<Pass> {
        self.state.lock().shares.remove(ticket)
    }

    pub(crate) fn handle_end(&self, pass: Pass, ending: Ending, now: Duration) -> Option<Change> {
        self.pending.fetch_sub(1, Relaxed);
        let ending = match ending {
            // It has met no queue, whether it was deferred or not.
            Ending::Answer(took) if took < QUICK => ending,
            Ending::Answer(took) => Ending::Answer(pass.deferred + took),
            Ending::GiveUp(waited) if pass.deferred + waited >= MIN_WAIT => {
                Ending::GiveUp(pass.deferred + waited)
            }
            Ending::GiveUp(_) | Ending::Other => Ending::Other,
        };
        if let Ending::Answer(took) = ending
            && self.answers.fetch_add(1, Relaxed).is_multiple_of(SAMPLED)
        {
            self.state.lock().silence.handle_sample(took, now);
        }
        let is_slow = match ending {
            Ending::Answer(took) if took < QUICK => {
                self.quick.fetch_add(1, Relaxed);
                false
            }
            Ending::Answer(_) | Ending::GiveUp(_) => true,
            Ending::Other => false,
        };
        if !is_slow && !pass.is_shared && !self.is_limited() {
            return None;
        }
        let state = &mut *self.state.lock();
        if pass.is_shared {
            state.shares.handle_end(pass.client);
        }
        let change = match &mut state.limit {
            Some(limit) => limit.handle_end(pass, ending, now),
            None if is_slow && self.rule == MaxRequests::Adaptive => {
                self.watch(state, pass, ending, now)
            }
            None => None,
        };
        if let Some(Change::Unneeded | Change::Futile) = change {
            state.limit = None;
            self.is_limited.store(false, Relaxed);
        }
        if change == Some(Change::Futile) {
            state.signs = Signs::default();
            state.silence = Silence::default();
        }
        self.admit_queued(state, now);
        change
    }

    /// Begins a limit if this ending completes the signs of overload.
    fn watch(
        &self,
        state: &mut State,
        pass: Pass,
        ending: Ending,
        now: Duration,
    ) -> Option<Change> {
        let counts =
            Counts { pending: self.pending.load(Relaxed), quick: self.quick.load(Relaxed) };
        if let Ending::Answer(took) = ending {
            state.growth.handle_answer(pass, took, state.signs.usual_time(), counts, now);
            self.is_deferring.store(state.growth.has_queue(now), Relaxed);
        }
        let overload = state.signs.handle_end(pass, ending, counts, now).or_else(|| {
            let Ending::GiveUp(waited) = ending else { return None };
            state.silence.handle_give_up(pass, waited, self.answers.load(Relaxed), now)
        })?;
        state.growth = Growth::default();
        let limit = state.limit.insert(Limit::new(&overload, now));
        self.is_limited.store(true, Relaxed);
        Some(Change::Begun { limit: limit.places(), patience: overload.patience })
    }

    fn places(&self, state: &State) -> u32 {
        match self.rule {
            MaxRequests::Fixed(places) => places.get(),
            _ => state.limit.as_ref().map_or(u32::MAX, Limit::places),
        }
    }

    fn has_room(&self, state: &State, client: u32, now: Duration) -> bool {
        let pending = self.pending.load(Relaxed);
        let abandoned = match &state.limit {
            Some(limit) if limit.exempts(client, pending) => return true,
            Some(limit) => limit.abandoned(now),
            None => 0,
        };
        pending.saturating_add(abandoned) < state.shares.ceiling(client, self.places(state))
    }

    fn admit_queued(&self, state: &mut State, now: Duration) {
        while let Some(client) = state.shares.next_in_queue()
            && self.has_room(state, client, now)
        {
            let pass = self.shared_pass(state, client, now);
            state.shares.handle_turn(pass);
        }
    }

    fn pass(&self, client: u32, now: Duration) -> Pass {
        let backlog = self.pending.fetch_add(1, Relaxed) + 1;
        Pass { client, admitted: now, deferred: Duration::ZERO, backlog, is_shared: false }
    }

    fn shared_pass(&self, state: &mut State, client: u32, now: Duration) -> Pass {
        state.shares.handle_admitted(client);
        let abandoned = state.limit.as_ref().map_or(0, |limit| limit.abandoned(now));
        let pass = self.pass(client, now);
        Pass { backlog: pass.backlog.saturating_add(abandoned), is_shared: true, ..pass }
    }
}

//! The search for a server that takes a request or a connection.
use super::{Lease, Peer};
use crate::{
    cores::choice::choose,
    meters::Refusal,
    process::{health::Health, snapshot::PoolPlan},
    worker::{Meter, Worker},
};
use http::StatusCode;
use std::{cell::Cell, io, rc::Rc, sync::Arc, time::Duration};

/// Requests of one worker that wait for a task. Further ones get 503.
const MAX_HELD: usize = 4096;
/// First and longest pause of such a request.
const PAUSE: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(200));
/// Longest pause that the middleware `retry` gets.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(10);
/// How often a request is sent again unasked.
const MAX_RESENT: u32 = 4;

/// A pool with one worker's knowledge of its members.
pub(crate) struct Pool {
    pub(crate) plan: Arc<PoolPlan>,
    peers: Vec<Rc<Peer>>,
    turn: Cell<usize>,
    generation: u64,
}

impl Pool {
    pub(crate) fn new(plan: Arc<PoolPlan>, peers: Vec<Rc<Peer>>, generation: u64) -> Pool {
        Pool { plan, peers, turn: Cell::new(rand::random::<u16>().into()), generation }
    }
}

/// What the middleware `retry` asks for.
#[derive(Clone, Copy, Default)]
pub(crate) struct Retry {
    pub(crate) attempts: u32,
    pub(crate) pause: Duration,
}

pub(crate) struct Search<'a> {
    /// That of the latest choice.
    pub(crate) pool: Rc<Pool>,
    worker: &'static Worker,
    meter: Option<&'a Meter>,
    retry: Retry,
    attempts: u32,
    resent: u32,
    /// Whether the last failure says nothing against its server.
    is_owed_attempt: bool,
    /// Those that have failed since the last pause.
    tried: Vec<Rc<Peer>>,
    failure: Option<StatusCode>,
    /// Since the first failure or pause.
    deadline: Option<Duration>,
    pause: Duration,
}

impl<'a> Search<'a> {
    pub(crate) fn new(
        worker: &'static Worker,
        pool: Rc<Pool>,
        retry: Retry,
        meter: Option<&'a Meter>,
    ) -> Search<'a> {
        Search {
            pool,
            worker,
            meter,
            retry,
            attempts: 0,
            resent: 0,
            is_owed_attempt: false,
            tried: Vec::new(),
            failure: None,
            deadline: None,
            pause: PAUSE.0,
        }
    }

    /// The next server to try, with its index in the pool. `sticky`: the value of the pool's cookie.
    pub(crate) async fn next(
        &mut self,
        sticky: Option<&[u8]>,
    ) -> Result<(usize, Lease), StatusCode> {
        loop {
            if self.pool.generation != self.worker.generation() {
                let present = self.worker.pool_named(&self.pool.plan.name);
                self.pool = present.ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
            }
            let now = self.worker.now();
            let is_late = self.deadline.is_some_and(|deadline| now >= deadline);
            let may_try = !is_late || self.has_attempts() || self.is_owed_attempt;
            if may_try && let Some(index) = self.choose(sticky, now) {
                if let Some(meter) = self.meter.filter(|_| self.attempts > 0) {
                    meter.requests.borrow_mut().retries += 1;
                }
                self.attempts += 1;
                self.is_owed_attempt = false;
                return Ok((index, Lease::new(self.pool.peers[index].clone(), now)));
            }
            let has_tried = !self.tried.is_empty();
            let pause = if has_tried && self.is_owed_attempt {
                Duration::ZERO
            } else if has_tried && self.has_attempts() {
                let pause = self.retry.pause.min(MAX_RETRY_PAUSE);
                self.retry.pause = pause * 2;
                pause
            } else if !is_late && self.may_get_better() {
                self.deadline.get_or_insert(now + self.worker.shared.tuning.hold);
                self.pause = (self.pause * 2).min(PAUSE.1);
                self.pause
            } else {
                self.worker.refuse(Refusal::NoTask);
                return Err(self.failure.unwrap_or(StatusCode::SERVICE_UNAVAILABLE));
            };
            let held = self.worker.held.clone();
            if Rc::strong_count(&held) > MAX_HELD {
                self.worker.refuse(Refusal::Busy);
                return Err(StatusCode::SERVICE_UNAVAILABLE);
            }
            self.tried.clear();
            Box::pin(tokio::time::sleep(pause)).await;
        }
    }

    fn choose(&self, sticky: Option<&[u8]>, now: Duration) -> Option<usize> {
        let Pool { plan, peers, turn, .. } = &*self.pool;
        let is_usable = |index: usize| {
            plan.members[index].health() == Health::Good
                && !self.tried.iter().any(|tried| Rc::ptr_eq(tried, &peers[index]))
        };
        let named = sticky.and_then(|v| plan.members.iter().position(|m| m.cookie.as_bytes() == v));
        named.filter(|index| is_usable(*index)).or_else(|| {
            [false, true].into_iter().find_map(|also_resting| {
                let cost = |index: usize| {
                    let standing = peers[index].standing.borrow();
                    let counts = is_usable(index) && (also_resting || !standing.is_resting(now));
                    counts.then(|| standing.cost(now))
                };
                let mut next = turn.get();
                let chosen =
                    choose(peers.len(), &mut next, || rand::random::<u32>() as usize, cost);
                turn.set(next);
                chosen
            })
        })
    }

    /// A task without a health check counts as serving before it listens.
    fn may_get_better(&self) -> bool {
        let plan = &self.pool.plan;
        let is_misconfigured = self.failure == Some(StatusCode::INTERNAL_SERVER_ERROR);
        plan.is_changing
            || (!is_misconfigured && self.tried.iter().any(|peer| peer.target.is_task()))
            || plan.members.iter().any(|member| member.health() == Health::Unknown)
    }

    pub(crate) fn has_attempts(&self) -> bool {
        self.attempts < self.retry.attempts
    }

    pub(crate) fn has_resent(&self) -> bool {
        self.resent > 0
    }

    pub(crate) fn handle_unreachable(&mut self, lease: Lease, error: &io::Error) {
        let (peer, now) = (&lease.peer, self.worker.now());
        peer.standing.borrow_mut().handle_unreachable(now);
        // The statuses are Traefik's.
        self.failure = Some(match error.kind() {
            io::ErrorKind::TimedOut => StatusCode::GATEWAY_TIMEOUT,
            io::ErrorKind::InvalidData => StatusCode::INTERNAL_SERVER_ERROR,
            _ => StatusCode::BAD_GATEWAY,
        });
        if !peer.is_reported.replace(true) {
            let service = &self.pool.plan.name;
            tracing::warn!(?service, server = %peer.target, %error, "cannot connect");
        }
        self.deadline.get_or_insert(now + self.worker.shared.tuning.hold);
        self.tried.push(peer.clone());
    }

    /// Whether the request may be sent once more.
    pub(crate) fn handle_unprocessed(&mut self, lease: Lease) -> bool {
        self.resent += 1;
        self.is_owed_attempt = !self.has_attempts();
        self.failure = Some(StatusCode::BAD_GATEWAY);
        self.tried.push(lease.peer.clone());
        self.resent <= MAX_RESENT || self.has_attempts()
    }
}

//! The search for a server that takes a request or a connection.
use super::{Lease, Peer, Pool, Server};
use crate::{
    caller::Bound,
    cores::{
        retries::{self, Ending},
        standing::Standing,
    },
    ledger::{Call, Usage},
    mesh::Link,
    meters::Refusal,
    process::health::Health,
    worker::{Meter, Worker},
};
use http::{Method, StatusCode, request::Parts};
use std::{io, net::IpAddr, rc::Rc, time::Duration};
use tokio::time::timeout;

/// Requests of one worker that wait for a task. Further ones get 503.
const MAX_HELD: usize = 4096;
/// Beyond so many of them, further ones wait only for the usual time.
const MAX_HELD_LONG: usize = MAX_HELD / 4 * 3;
/// First and longest pause of such a request between attempts to connect.
const PAUSE: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(25));
/// With many requests the pause is longer, by this for each, so that together they make few attempts.
const CROWD_PAUSE: Duration = Duration::from_micros(250);
/// Mean pause before a retry by label goes to a task that has just failed.
const SAME_TASK_PAUSE: Duration = Duration::from_millis(25);
/// Longest pause that the middleware `retry` gets.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(10);
/// For the first connection of a request, if there are other tasks. A lost SYN is sent again after a second.
const FIRST_CONNECT: Duration = Duration::from_millis(1250);
/// How often a request is sent again unasked.
const MAX_RESENT: u32 = 4;

/// What the middleware `retry` asks for.
#[derive(Clone, Copy, Default)]
pub(crate) struct Retry {
    pub(crate) attempts: u32,
    pub(crate) pause: Duration,
}

/// Where a request comes from.
#[derive(Clone, Copy)]
pub(crate) enum Source<'a> {
    /// With the counters of its router.
    Outside(Option<&'a Meter>),
    Caller(&'a Link, &'a Parts),
}

/// What has decided the choice of a server.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Tie {
    /// The balancer.
    None,
    Affinity,
    /// A sticky cookie or a login. The server has state that no other one has.
    Session,
}

pub(crate) struct Search<'a> {
    /// That of the latest choice.
    pub(crate) pool: Rc<Pool>,
    /// `None` if the pool's servers are no tasks.
    pub(crate) call: Option<Call>,
    /// The server at which the client has a login, and which is chosen if it can be.
    pub(super) logged_in: Option<Rc<Peer>>,
    /// The client of a route, for its affinity.
    pub(crate) visitor: Option<IpAddr>,
    worker: &'static Worker,
    source: Source<'a>,
    retry: Retry,
    /// The present time, until the first choice.
    begun: Option<Duration>,
    /// That of the latest choice.
    tie: Tie,
    attempts: u32,
    resent: u32,
    /// Whether it has been sent again after a failure at a task that was on trial or had just failed.
    has_left_trial: bool,
    /// Further attempts by label.
    retried: u32,
    /// The next attempt is made in any case, after this pause if only those are left that have failed.
    owed_attempt: Option<Duration>,
    /// Those that have failed since the last pause.
    tried: Vec<Rc<Peer>>,
    failure: Option<StatusCode>,
    /// Since the first failure or pause.
    deadline: Option<Duration>,
    /// When a server first accepted no connection.
    first_refused: Option<Duration>,
}

/// A request that waits for a task of this service.
struct Waiting(Rc<Usage>);

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.waiting.update(|count| count - 1);
    }
}

impl<'a> Search<'a> {
    pub(crate) fn new(
        worker: &'static Worker,
        pool: Rc<Pool>,
        call: Option<Call>,
        source: Source<'a>,
        retry: Retry,
    ) -> Search<'a> {
        Search {
            pool,
            begun: call.as_ref().map(|call| call.started),
            call,
            logged_in: None,
            visitor: None,
            worker,
            source,
            retry,
            attempts: 0,
            tie: Tie::None,
            resent: 0,
            has_left_trial: false,
            retried: 0,
            owed_attempt: None,
            tried: Vec::new(),
            failure: None,
            deadline: None,
            first_refused: None,
        }
    }

    /// The next server to try, with its index in the pool. `sticky`: the value of the pool's cookie.
    pub(crate) async fn next(
        &mut self,
        sticky: Option<&[u8]>,
    ) -> Result<(usize, Lease), StatusCode> {
        loop {
            let begun = self.begun.take();
            let now = begun.unwrap_or_else(|| self.worker.now());
            match self.source {
                Source::Outside(_) if self.pool.generation != self.worker.generation() => {
                    let present = self.worker.pool_named(&self.pool.plan.name);
                    self.use_pool(present.ok_or(StatusCode::SERVICE_UNAVAILABLE)?, now);
                }
                Source::Caller(link, head) if begun.is_none() => {
                    let present = link.renewed(&self.pool, head);
                    let forbidden = || self.refuse(Refusal::Policy, StatusCode::FORBIDDEN);
                    self.use_pool(present.ok_or_else(forbidden)?, now);
                }
                _ => {}
            }
            if self.pool.peers.is_empty() {
                self.await_successor(now);
            }
            let is_late = self.deadline.is_some_and(|deadline| now >= deadline);
            let may_try = !is_late || self.has_attempts() || self.owed_attempt.is_some();
            if may_try && let Some(index) = self.choose(sticky, now) {
                return Ok((index, self.begin_attempt(index, now)));
            }
            if let Source::Caller(link, head) = self.source
                && self.owed_attempt.is_none()
                && let Some(pool) = link.in_place_of(&self.pool, head)
            {
                self.use_pool(pool, now);
                self.deadline = None;
                continue;
            }
            if self.pool.plan.is_canary
                && self.owed_attempt.is_none()
                && let Some(pool) = self.worker.pool_named(&self.pool.plan.name)
            {
                self.use_pool(pool, now);
                self.deadline = None;
                continue;
            }
            let has_tried = !self.tried.is_empty();
            if let Some(pause) = self.owed_attempt.filter(|_| has_tried) {
                Box::pin(tokio::time::sleep(pause)).await;
            } else if has_tried && self.has_attempts() {
                let pause = self.retry.pause.min(MAX_RETRY_PAUSE);
                self.retry.pause = pause * 2;
                Box::pin(self.hold(tokio::time::sleep(pause))).await?;
            } else if !is_late && self.may_get_better() {
                let pause = self.pause(now);
                let _ = Box::pin(self.hold(timeout(pause, self.worker.changed.notified()))).await?;
            } else {
                let status = self.failure.unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
                return Err(self.refuse(Refusal::NoTask, status));
            }
            self.tried.clear();
        }
    }

    /// Waits for a connection to the chosen server, unless another one is the better hope. Nothing has been
    /// sent yet, so that is safe for every request.
    pub(crate) async fn connect<T>(
        &self,
        peer: Rc<Peer>,
        connecting: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        // A handshake of TLS may be slow on a host that is well.
        let is_hurried = self.attempts == 1
            && self.pool.peers.len() > 1
            && peer.target.is_task()
            && !peer.target.is_tls();
        tokio::select! {
            biased;
            connected = connecting => return connected,
            () = peer.server.departure.silence() => {}
            () = tokio::time::sleep(FIRST_CONNECT), if is_hurried => {}
        }
        Err(io::ErrorKind::TimedOut.into())
    }

    fn use_pool(&mut self, pool: Rc<Pool>, now: Duration) {
        if let (Some(call), Some(account)) = (&mut self.call, &pool.account) {
            call.move_to(account, now);
        }
        self.pool = pool;
    }

    fn is_usable(&self, pool: &Pool, index: usize) -> bool {
        pool.plan.members[index].health() == Health::Good
            && !self.tried.iter().any(|tried| Rc::ptr_eq(tried, &pool.peers[index]))
    }

    fn choose(&mut self, sticky: Option<&[u8]>, now: Duration) -> Option<usize> {
        let Pool { plan, peers, .. } = &*self.pool;
        let named = sticky.and_then(|v| plan.members.iter().position(|m| m.cookie.as_bytes() == v));
        let known = self.logged_in.as_ref();
        let known = known.and_then(|own| peers.iter().position(|peer| Rc::ptr_eq(peer, own)));
        if let Some(index) =
            named.into_iter().chain(known).find(|index| self.is_usable(&self.pool, *index))
        {
            self.tie = Tie::Session;
            return Some(index);
        }
        self.tie = if self.pool.binds(self.visitor) { Tie::Affinity } else { Tie::None };
        self.pool.choose(now, self.visitor, |index| self.is_usable(&self.pool, index))
    }

    /// Whether the balancer alone has made the latest choice.
    pub(super) fn is_free(&self) -> bool {
        self.tie == Tie::None
    }

    /// Whether a pending request should leave this server, because the judge has found it silent.
    pub(super) fn is_stranded_at(&self, server: &Server) -> bool {
        let standing = server.standing.borrow();
        if !standing.common.is_judged() || self.tie == Tie::Session || self.resent >= MAX_RESENT {
            return false;
        }
        let now = self.worker.now();
        standing.common.is_given_up(now) && self.has_server(|other| other.is_dependable(now))
    }

    /// Looks at the pool of the next attempt, since tasks may have started while the request was pending.
    fn has_server(&self, is_wanted: impl Fn(&Standing) -> bool) -> bool {
        let present = match self.source {
            Source::Outside(_) if self.pool.generation == self.worker.generation() => {
                Some(self.pool.clone())
            }
            Source::Outside(_) => self.worker.pool_named(&self.pool.plan.name),
            Source::Caller(link, head) => link.renewed(&self.pool, head),
        };
        let Some(pool) = present else { return false };
        pool.peers.iter().enumerate().any(|(index, peer)| {
            self.is_usable(&pool, index) && is_wanted(&peer.server.standing.borrow())
        })
    }

    /// Whether a safe request that has failed is sent again, because its task was on trial.
    pub(super) fn handle_failed_trial(&mut self, lease: &Lease) -> bool {
        let now = self.worker.now();
        lease.peer.server.standing.borrow().is_on_trial(now)
            && self.resend_once(lease, "the task is on trial", |other| other.is_dependable(now))
    }

    /// Whether a safe request is sent again, after a task that had just failed has closed its connection.
    /// If all tasks have failed, the cause is likely one that they share, or the request itself.
    pub(super) fn handle_repeated_failure(&mut self, lease: &Lease) -> bool {
        let now = self.worker.now();
        let works =
            |other: &Standing| other.is_dependable(now) && !other.common.has_failed_recently(now);
        lease.peer.target.is_task() && self.resend_once(lease, "the task has failed again", works)
    }

    fn resend_once(
        &mut self,
        lease: &Lease,
        reason: &str,
        is_better: impl Fn(&Standing) -> bool,
    ) -> bool {
        if self.has_left_trial || !self.is_free() || !self.has_server(is_better) {
            return false;
        }
        tracing::debug!(task = lease.peer.target.name(), reason, "resending a failed request");
        self.has_left_trial = true;
        self.owed_attempt = Some(Duration::ZERO);
        self.tried.push(lease.peer.clone());
        true
    }

    fn begin_attempt(&mut self, index: usize, now: Duration) -> Lease {
        match (self.source, &self.pool.account) {
            _ if self.attempts == 0 => {}
            (Source::Outside(Some(meter)), _) => meter.requests.borrow_mut().retries += 1,
            (Source::Caller(..), Some(account)) => account.usage.counts.borrow_mut().retries += 1,
            _ => {}
        }
        self.attempts += 1;
        self.owed_attempt = None;
        let peer = &self.pool.peers[index];
        tracing::debug!(
            task = peer.target.is_task().then(|| peer.target.name()),
            service = self.pool.plan.name,
            address = peer.target.to_string(),
            backends = self.pool.peers.len(),
            attempt = self.attempts,
            "chose a backend"
        );
        if let Some(call) = &mut self.call {
            call.handle_attempt(peer.target.name());
        }
        Lease::new(self.worker, peer.clone(), now)
    }

    /// The time to the next look, unless the worker hears of a change before.
    fn pause(&mut self, now: Duration) -> Duration {
        let rest = self.deadline(now).saturating_sub(now);
        if self.pool.peers.is_empty() {
            return rest;
        }
        let refused_for = self.first_refused.map_or(Duration::MAX, |first| now - first);
        let crowd = CROWD_PAUSE * Rc::strong_count(&self.worker.held) as u32;
        (refused_for / 32).clamp(PAUSE.0, PAUSE.1).max(crowd).min(rest)
    }

    fn deadline(&mut self, now: Duration) -> Duration {
        let tuning = &self.worker.shared.tuning;
        let time = if self.wakes() { tuning.wake } else { tuning.hold };
        let time = time.max(self.wait());
        *self.deadline.get_or_insert(now + time)
    }

    /// Moves the deadline while the service's tasks stop and start. One that never comes back holds requests
    /// only at first, and leaves room for those of others.
    fn await_successor(&mut self, now: Duration) {
        let (shared, view) = (self.worker.shared, self.worker.view());
        let gap = self.pool.plan.service.as_ref().and_then(|own| view.snapshot.gaps.get(&own.id));
        if let Some(gap) = gap.filter(|_| Rc::strong_count(&self.worker.held) < MAX_HELD_LONG) {
            let end = gap.since.duration_since(shared.started) + shared.tuning.succession;
            self.deadline = Some(self.deadline(now).max(end));
        }
    }

    /// Counts the request as one that waits, within the bounds for those.
    async fn hold<T>(&self, wait: impl Future<Output = T>) -> Result<T, StatusCode> {
        let (held, busy) = (self.worker.held.clone(), StatusCode::SERVICE_UNAVAILABLE);
        if Rc::strong_count(&held) > MAX_HELD {
            return Err(self.refuse(Refusal::Busy, busy));
        }
        let _permit = match self.source {
            Source::Caller(link, _) => Some(link.caller.permit(Bound::Waiting).ok_or(busy)?),
            Source::Outside(_) => None,
        };
        let _waiting = self.pool.account.as_ref().map(|account| {
            let waiting = &account.usage.waiting;
            if waiting.replace(waiting.get() + 1) == 0 && self.wakes() && self.pool.peers.is_empty()
            {
                self.worker.shared.report_now.notify_one();
            }
            Waiting(account.usage.clone())
        });
        Ok(wait.await)
    }

    fn wakes(&self) -> bool {
        self.pool.plan.service.as_ref().is_some_and(|service| service.wakes)
    }

    /// How long the service's label asks clients to wait for a task.
    fn wait(&self) -> Duration {
        let seconds = self.pool.plan.service.as_ref().and_then(|service| service.wait_seconds);
        Duration::from_secs(seconds.map_or(0, u64::from))
    }

    /// A task may count as serving before it listens, as at a port that only a config names.
    fn may_get_better(&self) -> bool {
        let plan = &self.pool.plan;
        let is_misconfigured = self.failure == Some(StatusCode::INTERNAL_SERVER_ERROR);
        !self.has_left()
            && (plan.is_changing
                || (plan.members.is_empty() && (self.wakes() || !self.wait().is_zero()))
                || (!is_misconfigured && self.tried.iter().any(|peer| peer.target.is_task()))
                || plan.members.iter().any(|member| member.health() == Health::Unknown))
    }

    /// Whether the destination has left the mesh, so that the last known tasks are all there is.
    pub(super) fn has_left(&self) -> bool {
        matches!(self.source, Source::Caller(link, _) if link.has_left())
    }

    pub(super) fn refuse(&self, refusal: Refusal, status: StatusCode) -> StatusCode {
        match self.source {
            Source::Outside(_) => self.worker.refuse(refusal),
            Source::Caller(link, _) => {
                tracing::debug!(reason = ?refusal, "rejected a request or connection");
                link.caller.refused.count(refusal);
            }
        }
        status
    }

    /// Counts the request as rejected for overload. No task has seen it, so none is blamed.
    pub(super) fn handle_shed(&mut self) {
        let status = self.refuse(Refusal::Overload, StatusCode::SERVICE_UNAVAILABLE);
        if let Some(call) = &mut self.call {
            call.account.usage.shed.update(|count| count + 1);
            call.handle_head(status, self.worker.now());
            call.handle_outcome(true);
        }
    }

    /// The time at which the request came, unless it has waited since.
    pub(super) fn now(&self) -> Duration {
        self.begun.unwrap_or_else(|| self.worker.now())
    }

    /// The request may have waited, so its pool may be out of date.
    pub(super) fn handle_pause(&mut self) {
        self.begun = None;
    }

    pub(super) fn has_attempts(&self) -> bool {
        self.attempts < self.retry.attempts
    }

    pub(super) fn has_resent(&self) -> bool {
        self.resent > 0
    }

    pub(crate) fn handle_unreachable(&mut self, mut lease: Lease, error: &io::Error) {
        let now = self.worker.now();
        lease.attempt.handle_unreachable(now);
        tracing::debug!(
            address = lease.peer.target.to_string(),
            reason = ?error.kind(),
            "a backend is unreachable"
        );
        // The statuses are Traefik's.
        self.failure = Some(match error.kind() {
            io::ErrorKind::TimedOut => StatusCode::GATEWAY_TIMEOUT,
            io::ErrorKind::InvalidData => StatusCode::INTERNAL_SERVER_ERROR,
            _ => StatusCode::BAD_GATEWAY,
        });
        if !lease.peer.server.is_reported.replace(true) {
            let service = &self.pool.plan.name;
            tracing::warn!(?service, server = %lease.peer.target, %error, "cannot connect");
        }
        self.deadline(now);
        self.first_refused.get_or_insert(now);
        self.tried.push(lease.peer.clone());
    }

    /// Whether a request that has done no harm may be sent once more.
    pub(super) fn handle_unprocessed(&mut self, lease: &Lease) -> bool {
        self.resent += 1;
        self.owed_attempt = (!self.has_attempts()).then_some(Duration::ZERO);
        self.failure = Some(StatusCode::BAD_GATEWAY);
        self.tried.push(lease.peer.clone());
        self.resent <= MAX_RESENT || self.has_attempts()
    }

    /// Whether the service's labels and its budget allow another attempt after this one.
    pub(super) fn handle_ending(&mut self, lease: &Lease, method: &Method, ending: Ending) -> bool {
        let (Some(service), Some(account)) = (&self.pool.plan.service, &self.pool.account) else {
            return false;
        };
        if self.retried >= service.options.retries
            || !retries::is_asked_for(&service.options.retry_on, method, ending)
        {
            return false;
        }
        if !account.budget.borrow_mut().handle_retry(self.worker.now()) {
            self.refuse(Refusal::Budget, StatusCode::OK);
            return false;
        }
        self.retried += 1;
        tracing::debug!(
            address = lease.peer.target.to_string(),
            reason = ?ending,
            retry = self.retried,
            "retrying a request as the service's labels allow"
        );
        self.owed_attempt = Some(SAME_TASK_PAUSE.mul_f32(0.5 + rand::random::<f32>()));
        self.tried.push(lease.peer.clone());
        true
    }
}

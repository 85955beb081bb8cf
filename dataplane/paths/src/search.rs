//! Chooses among the paths to one peer, and decides when to test them.
//!
//! ```text
//!             a path responds             a challenge is overdue
//!  no path ───────────────────▶ working ──────────────────────────▶ failing
//!   │  ▲                         │   ▲     it or another responds      │
//!   │  │                         │   └─────────────────────────────────┤
//!   │  └─────────────────────────┼──────── nothing responds ───────────┘
//!   │ nothing waits for a path   │ both nodes use advertised endpoints
//!   └────────▶ finished ◀────────┘
//! ```
//!
//! A better path is taken immediately. A working path is never left for a worse one.
//!
//! A working search without [`Demand`] is dormant: it keeps its path and sends nothing. If the path
//! leads through a relay, the search finishes instead, since a better one may exist by the next use.

use crate::{
    Priority,
    demand::Demand,
    path::{Path, Rank},
};
use std::time::{Duration, Instant};

/// Milliseconds between the first rounds of challenges. Two routers open only after both nodes have
/// sent to each other, which takes a few rounds.
const QUICK_ROUNDS: [u64; 10] = [100, 100, 200, 200, 400, 400, 600, 600, 1_000, 1_000];
/// Time between later rounds while no path works, and while a better one may appear.
const ROUND_WITHOUT_PATH: Duration = Duration::from_secs(5);
const ROUND_WITH_PATH: Duration = Duration::from_secs(30);
/// Without a path, the time between rounds doubles after this many, up to [`ROUND_WITH_PATH`].
const ROUNDS_PER_DOUBLING: usize = 20;
/// Keeps a path open. Many routers forget a UDP flow after 30 s.
const HEARTBEAT: Duration = Duration::from_secs(15);
/// After its router has changed its address, an idle node is unreachable for this long.
const ANCHOR_HEARTBEAT: Duration = Duration::from_secs(2);
/// How long a relayed path is kept for a peer that has stopped its heartbeats.
const ABANDONED: Duration = Duration::from_secs(45);
/// How much later than expected a pong may arrive.
const GRACE: Duration = Duration::from_millis(100);
/// How long a failing path is kept if there is no other one.
const GIVE_UP: Duration = Duration::from_secs(10);
/// Time without trouble after which a search may finish.
const CALM: Duration = Duration::from_secs(2);
/// The engine repeats its report of a silent peer more often than this.
const SILENCE_GAP: Duration = Duration::from_millis(600);
/// How long a relay may forward challenges but no traffic, before another relay is tried.
const SUSPECT_AFTER: Duration = Duration::from_secs(2);
/// Another relay must save this time and a third of the round trip, or jitter would move the path.
const WORTH_A_CHANGE: Duration = Duration::from_millis(20);

/// A path on which the peer has responded to a challenge.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Proof {
    pub(crate) path: Path,
    pub(crate) rank: Rank,
    pub(crate) sent: Instant,
    pub(crate) round_trip: Duration,
    /// Whether the peer reaches this node at a listed endpoint.
    pub(crate) is_listed: bool,
}

impl Proof {
    /// Whether both nodes use advertised endpoints.
    pub(crate) fn is_ordinary(&self) -> bool {
        self.rank == Rank::Advertised && self.is_listed
    }

    fn is_better_than(&self, other: &Proof) -> bool {
        if self.rank == other.rank && matches!(self.path, Path::Relay(_)) {
            return self.round_trip + WORTH_A_CHANGE < other.round_trip * 2 / 3;
        }
        self.rank < other.rank
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Due {
    /// Challenge the current path.
    Heartbeat,
    /// Challenge every path that the search wants. The number counts from the last trouble.
    Round(usize),
}

/// The circumstances that set a search's timing.
#[derive(Clone, Copy)]
pub(crate) struct Pace {
    /// Multiplies timeouts and pauses. It is above 1 while this node or the peer is overloaded.
    pub(crate) slowdown: u32,
    pub(crate) is_anchor: bool,
}

/// The path to take unless the current one responds in time.
#[derive(Clone, Copy)]
struct Fallback {
    proof: Proof,
    due: Instant,
}

#[derive(Clone, Copy)]
struct Silence {
    since: Instant,
    last: Instant,
}

pub(crate) struct Search {
    pub(crate) demand: Demand,
    pub(crate) pace: Pace,
    current: Option<Proof>,
    /// When the oldest challenge without a pong was sent on the current path.
    unanswered_since: Option<Instant>,
    is_failing: bool,
    fallback: Option<Fallback>,
    silence: Option<Silence>,
    last_trouble: Instant,
    last_challenge: Instant,
    round: usize,
    next_round: Instant,
}

impl Search {
    pub(crate) fn new(now: Instant) -> Search {
        Search {
            demand: Demand::default(),
            pace: Pace { slowdown: 1, is_anchor: false },
            current: None,
            unanswered_since: None,
            is_failing: false,
            fallback: None,
            silence: None,
            last_trouble: now,
            last_challenge: now,
            round: 0,
            next_round: now,
        }
    }

    pub(crate) fn current(&self) -> Option<Proof> {
        self.current
    }

    /// Whether the current path responds.
    pub(crate) fn is_working(&self) -> bool {
        self.current.is_some() && !self.is_failing
    }

    /// Whether a path has failed. A search may also begin just because the peer has a new address.
    pub(crate) fn has_seen_failure(&self) -> bool {
        self.silence.is_some() || self.current.is_some()
    }

    /// Whether a path of this rank could replace the current one.
    pub(crate) fn wants(&self, rank: Rank) -> bool {
        let improves = |current: Proof| {
            rank < current.rank || rank == Rank::Relayed && current.rank == Rank::Relayed
        };
        self.is_failing || self.current.is_none_or(improves)
    }

    /// Whether the engine is waiting for the peer.
    pub(crate) fn is_silent(&self, now: Instant) -> bool {
        self.silence.is_some_and(|silence| now < silence.last + self.stretch(SILENCE_GAP))
    }

    fn is_relay_suspect(&self, now: Instant) -> bool {
        self.is_silent(now)
            && self
                .silence
                .is_some_and(|silence| silence.last >= silence.since + self.stretch(SUSPECT_AFTER))
            && self.current.is_some_and(|current| matches!(current.path, Path::Relay(_)))
    }

    /// Begins the quick rounds again.
    pub(crate) fn hurry(&mut self, now: Instant) {
        self.round = 0;
        self.next_round = self.next_round.min(now);
    }

    /// Whether this node has its own reason to keep the path open at that time.
    pub(crate) fn is_needed(&self, time: Instant) -> bool {
        self.pace.is_anchor || self.demand.lasts_until(time)
    }

    pub(crate) fn handle_demand(&mut self, priority: Priority, now: Instant) {
        if !self.is_needed(now) {
            // A dormant search must not look like the longest wait in the queue.
            self.round = 0;
            self.next_round = now;
            self.last_challenge = now;
        }
        self.demand.raise(priority, now);
    }

    pub(crate) fn handle_silence(&mut self, now: Instant) {
        let since = match self.silence {
            Some(silence) if self.is_silent(now) => silence.since,
            _ => {
                self.hurry(now);
                now
            }
        };
        self.silence = Some(Silence { since, last: now });
        self.last_trouble = now;
    }

    pub(crate) fn handle_challenge_sent(&mut self, path: Path, now: Instant) {
        if self.current.is_some_and(|current| current.path == path) {
            self.unanswered_since.get_or_insert(now);
            self.last_challenge = now;
        }
    }

    pub(crate) fn handle_proof(&mut self, proof: Proof, now: Instant) {
        let Some(current) = self.current else {
            if proof.rank < Rank::Relayed {
                return self.adopt(proof, now);
            }
            // A peer that was only stalled responds on all paths at once.
            return self.offer(proof, now + self.stretch(GRACE));
        };
        if proof.path == current.path {
            if proof.sent > current.sent {
                self.set_current(Some(proof));
            }
        } else if proof.is_better_than(&current) || self.is_relay_suspect(now) {
            self.adopt(proof, now);
        } else if let Some(since) = self.unanswered_since
            && proof.sent >= since
        {
            let overdue = since + 2 * current.round_trip + self.stretch(GRACE);
            self.offer(proof, overdue.max(now) + self.stretch(GRACE));
        }
    }

    fn offer(&mut self, proof: Proof, due: Instant) {
        let fallback = self.fallback.get_or_insert(Fallback { proof, due });
        if proof.is_better_than(&fallback.proof) {
            fallback.proof = proof;
        }
    }

    pub(crate) fn adopt(&mut self, proof: Proof, now: Instant) {
        self.set_current(Some(proof));
        if let Some(silence) = &mut self.silence {
            silence.since = now;
        }
        self.last_trouble = now;
        self.hurry(now + self.stretch(GRACE));
    }

    fn set_current(&mut self, current: Option<Proof>) {
        self.current = current;
        self.unanswered_since = None;
        self.is_failing = false;
        self.fallback = None;
    }

    /// A connection has closed, or a relay has left.
    pub(crate) fn handle_path_gone(&mut self, path: Path, now: Instant) {
        self.fallback.take_if(|fallback| fallback.proof.path == path);
        if self.current.is_some_and(|current| current.path == path) {
            self.set_current(None);
            self.handle_silence(now);
            self.hurry(now);
        }
    }

    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        if let Some(fallback) = self.fallback.take_if(|fallback| now >= fallback.due) {
            self.adopt(fallback.proof, now);
        }
        if self.overdue_at().is_some_and(|time| now >= time) {
            if self.is_failing {
                self.set_current(None);
                self.handle_silence(now);
            } else {
                self.is_failing = true;
                self.hurry(now);
            }
        }
    }

    /// When the search changes its state or finishes, unless the peer responds.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let fallback = self.fallback.map(|fallback| fallback.due);
        [fallback, self.overdue_at(), self.finishes_at()].into_iter().flatten().min()
    }

    /// Whether WireGuard needs no more help with this peer.
    pub(crate) fn is_finished(&self, now: Instant) -> bool {
        self.finishes_at().is_some_and(|time| now >= time)
    }

    /// When the next challenges are due. None if the search is dormant by then.
    pub(crate) fn sends_at(&self, now: Instant) -> Option<Instant> {
        let is_proven = self.is_working() && self.current.is_some_and(|path| path.is_ordinary());
        if is_proven && self.round > 0 && !self.is_silent(now) {
            return None;
        }
        let due = self.heartbeat_at().map_or(self.next_round, |time| time.min(self.next_round));
        (self.is_failing || self.is_needed(due.max(now))).then_some(due)
    }

    /// Returns what to send now. `jitter` multiplies the pause until the next round.
    pub(crate) fn poll_due(&mut self, jitter: f64, now: Instant) -> Option<Due> {
        if now < self.sends_at(now)? {
            return None;
        }
        if now < self.next_round {
            return Some(Due::Heartbeat);
        }
        let round = self.round;
        self.next_round = now + self.stretch(self.pause()).min(ROUND_WITH_PATH).mul_f64(jitter);
        self.round += 1;
        Some(Due::Round(round))
    }

    fn stretch(&self, time: Duration) -> Duration {
        time * self.pace.slowdown
    }

    fn pause(&self) -> Duration {
        match QUICK_ROUNDS.get(self.round) {
            Some(milliseconds) => Duration::from_millis(*milliseconds),
            None if self.is_working() => ROUND_WITH_PATH,
            None if self.pace.is_anchor => ROUND_WITHOUT_PATH,
            None => ROUND_WITHOUT_PATH * (1 << (self.round / ROUNDS_PER_DOUBLING).min(3)),
        }
    }

    fn heartbeat_at(&self) -> Option<Instant> {
        let is_hidden = !self.current?.is_listed;
        if is_hidden && self.pace.is_anchor {
            return Some(self.last_challenge + self.stretch(ANCHOR_HEARTBEAT).min(HEARTBEAT));
        }
        Some(self.last_challenge + HEARTBEAT)
    }

    fn overdue_at(&self) -> Option<Instant> {
        let overdue = self.unanswered_since? + 2 * self.current?.round_trip + self.stretch(GRACE);
        Some(if self.is_failing { overdue + GIVE_UP } else { overdue })
    }

    fn finishes_at(&self) -> Option<Instant> {
        if self.unanswered_since.is_some() || self.fallback.is_some() {
            return None;
        }
        let calm = self.last_trouble + CALM.max(self.stretch(SILENCE_GAP));
        let unneeded = self.demand.ends_at().map_or(calm, |end| end.max(calm));
        match self.current {
            // The first round tells a peer that it is behind NAT, so it waits for its turn.
            None if self.round == 0 && !self.has_seen_failure() => Some(unneeded),
            None => Some(calm),
            Some(current) if current.is_ordinary() => Some(calm),
            Some(Proof { path: Path::Relay(_), .. }) if !self.pace.is_anchor => {
                Some(unneeded.max(self.last_challenge + ABANDONED))
            }
            Some(_) => None,
        }
    }
}

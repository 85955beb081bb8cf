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

use crate::path::{Path, Rank};
use std::time::{Duration, Instant};

/// Milliseconds between the first rounds of challenges. Two routers open only after both nodes have
/// sent to each other, which takes a few rounds.
const QUICK_ROUNDS: [u64; 10] = [100, 100, 200, 200, 400, 400, 600, 600, 1_000, 1_000];
/// Time between later rounds while no path works, and while a better one may appear.
const ROUND_WITHOUT_PATH: Duration = Duration::from_secs(5);
const ROUND_WITH_PATH: Duration = Duration::from_secs(30);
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
    fn is_better_than(&self, other: &Proof) -> bool {
        if self.rank == other.rank && matches!(self.path, Path::Relay(_)) {
            return self.round_trip + WORTH_A_CHANGE < other.round_trip * 2 / 3;
        }
        self.rank < other.rank
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Due {
    Nothing,
    /// Challenge the current path.
    Heartbeat,
    /// Challenge every path that the search wants. The number counts from the last trouble.
    Round(usize),
    /// WireGuard needs no more help with this peer.
    Finished,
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
        self.silence.is_some_and(|silence| now < silence.last + SILENCE_GAP)
    }

    fn is_relay_suspect(&self, now: Instant) -> bool {
        self.is_silent(now)
            && self.silence.is_some_and(|silence| silence.last >= silence.since + SUSPECT_AFTER)
            && self.current.is_some_and(|current| matches!(current.path, Path::Relay(_)))
    }

    /// Begins the quick rounds again.
    pub(crate) fn hurry(&mut self, now: Instant) {
        self.round = 0;
        self.next_round = self.next_round.min(now);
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
            return self.offer(proof, now + GRACE);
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
            let overdue = since + 2 * current.round_trip + GRACE;
            self.offer(proof, overdue.max(now) + GRACE);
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
        self.hurry(now + GRACE);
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

    /// `heartbeat` is the longest time between two challenges on the current path.
    pub(crate) fn poll(&mut self, heartbeat: Duration, now: Instant) -> Due {
        let has_passed = |time: Option<Instant>| time.is_some_and(|time| now >= time);
        if let Some(fallback) = self.fallback.take_if(|fallback| now >= fallback.due) {
            self.adopt(fallback.proof, now);
        }
        if has_passed(self.overdue_at()) {
            if self.is_failing {
                self.set_current(None);
                self.handle_silence(now);
            } else {
                self.is_failing = true;
                self.hurry(now);
            }
        }
        if has_passed(self.finishes_at()) {
            return Due::Finished;
        }
        if now >= self.next_round {
            let round = self.round;
            self.next_round = now + self.pause();
            self.round += 1;
            return Due::Round(round);
        }
        if has_passed(self.heartbeat_at(heartbeat)) { Due::Heartbeat } else { Due::Nothing }
    }

    pub(crate) fn poll_timeout(&self, heartbeat: Duration) -> Instant {
        let fallback = self.fallback.map(|fallback| fallback.due);
        let times = [fallback, self.overdue_at(), self.finishes_at(), self.heartbeat_at(heartbeat)];
        times.into_iter().flatten().fold(self.next_round, Instant::min)
    }

    fn pause(&self) -> Duration {
        match QUICK_ROUNDS.get(self.round) {
            Some(milliseconds) => Duration::from_millis(*milliseconds),
            None if self.is_working() => ROUND_WITH_PATH,
            None => ROUND_WITHOUT_PATH,
        }
    }

    fn heartbeat_at(&self, heartbeat: Duration) -> Option<Instant> {
        self.current.map(|_| self.last_challenge + heartbeat)
    }

    fn overdue_at(&self) -> Option<Instant> {
        let wait = if self.is_failing { GIVE_UP } else { 2 * self.current?.round_trip + GRACE };
        Some(self.unanswered_since? + wait)
    }

    fn finishes_at(&self) -> Option<Instant> {
        let is_ordinary = |current: Proof| current.rank == Rank::Advertised && current.is_listed;
        let is_settled = self.unanswered_since.is_none() && self.fallback.is_none();
        (is_settled && self.current.is_none_or(is_ordinary)).then(|| self.last_trouble + CALM)
    }
}

//! Picks the peers whose paths are measured without traffic: slowly in rotation, and quickly for a
//! check that someone has asked for.

use shoal_common::Backoff;
use shoal_paths::{Budget, Priority};
use std::{
    collections::{BTreeSet, VecDeque},
    mem,
    time::{Duration, Instant},
};

/// The rotation visits one peer after half of this time to all of it.
const ROTATION_PAUSE: Duration = Duration::from_secs(14);
/// One failed peer is tried again after such a pause, which doubles while nothing changes.
const FIRST_RETRY: Duration = Duration::from_secs(2);
const MAX_RETRY: Duration = Duration::from_secs(28);
/// Checks that begin in one tick. With 13 packets each, they use about the whole budget.
const CHECKS_PER_TICK: usize = 4;

#[derive(Default)]
pub(crate) struct Survey {
    /// Empty if there is no rotation.
    peers: Vec<u32>,
    position: usize,
    next_visit: Option<Instant>,
    /// Peers that have not responded. They get further visits, so that a repair shows soon.
    failed: BTreeSet<u32>,
    last_failed: u32,
    /// `None` right after `failed` has changed.
    retry: Option<Retry>,
    /// Whether a failed peer has just responded. The others may have failed for the same reason.
    has_recovered: bool,
    checks: VecDeque<u32>,
}

struct Retry {
    due: Instant,
    pause: Backoff,
}

impl Survey {
    /// `seed` differs between nodes, so that they do not all visit the same peer at once.
    pub(crate) fn new(seed: u16) -> Survey {
        Survey { position: seed.into(), ..Survey::default() }
    }

    pub(crate) fn set_rotation(&mut self, mut peers: Vec<u32>) {
        peers.sort_unstable();
        self.failed.retain(|peer| peers.binary_search(peer).is_ok());
        self.peers = peers;
    }

    pub(crate) fn set_failed(&mut self, peer: u32, has_failed: bool) {
        let is_change =
            if has_failed { self.failed.insert(peer) } else { self.failed.remove(&peer) };
        if is_change {
            self.retry = None;
            self.has_recovered |= !has_failed;
        }
    }

    /// Queues the peers that are not queued yet.
    pub(crate) fn add_checks(&mut self, mut peers: Vec<u32>) {
        let queued = BTreeSet::from_iter(self.checks.iter().copied());
        peers.retain(|peer| !queued.contains(peer));
        let first = self.position % peers.len().max(1);
        peers.rotate_left(first);
        self.checks.extend(peers);
    }

    pub(crate) fn has_checks(&self) -> bool {
        !self.checks.is_empty()
    }

    /// The peers whose checks begin in this tick.
    pub(crate) fn poll_checks(&mut self, budget: &Budget, now: Instant) -> Vec<u32> {
        if budget.ready_at(Priority::Upkeep, now) > now {
            return Vec::new();
        }
        let count = CHECKS_PER_TICK.div_ceil(budget.slowdown() as usize);
        self.checks.drain(..count.min(self.checks.len())).collect()
    }

    /// The peer whose turn in the rotation has come.
    pub(crate) fn poll_rotation(&mut self, budget: &Budget, now: Instant) -> Option<u32> {
        if self.peers.is_empty() {
            self.next_visit = None;
            return None;
        }
        if let Some(peer) = self.poll_retry(budget, now) {
            return Some(peer);
        }
        if self.next_visit.is_some_and(|next| now < next) {
            return None;
        }
        let pause = Backoff::unlimited(ROTATION_PAUSE).advance_with_jitter();
        // The first call only starts the clock, since peers may not know this node yet.
        self.next_visit.replace(now + pause)?;
        if budget.slowdown() > 1 {
            return None;
        }
        self.position += 1;
        Some(self.peers[self.position % self.peers.len()])
    }

    fn poll_retry(&mut self, budget: &Budget, now: Instant) -> Option<u32> {
        let has_recovered = mem::take(&mut self.has_recovered);
        let peer = *self.failed.range(self.last_failed + 1..).chain(&self.failed).next()?;
        let retry = self.retry.get_or_insert_with(|| Retry {
            due: if has_recovered { now } else { now + budget.stretch(FIRST_RETRY) },
            pause: Backoff::new(FIRST_RETRY, MAX_RETRY),
        });
        if now < retry.due {
            return None;
        }
        retry.due = now + budget.stretch(retry.pause.advance_with_jitter()).min(MAX_RETRY);
        self.last_failed = peer;
        Some(peer)
    }

    pub(crate) fn poll_timeout(&self, now: Instant) -> Option<Instant> {
        let visit = self.next_visit?;
        if self.failed.is_empty() {
            return Some(visit);
        }
        Some(self.retry.as_ref().map_or(now, |retry| retry.due).min(visit))
    }
}

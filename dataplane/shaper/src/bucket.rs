//! Spaces packets at a rate: a token bucket that may go into debt by one packet.

use crate::FULL_PACKET;
use std::{
    mem,
    time::{Duration, Instant},
};

/// Packets leave in batches at least this far apart, because a timer for each costs too much.
pub(crate) const BATCH: Duration = Duration::from_micros(500);
/// Unused time that can be made up for. More would let a burst build a queue in the modem.
const SAVED_WHILE_IDLE: Duration = Duration::from_millis(1);
/// The same while packets wait, and the thread was late.
const SAVED_WHILE_LATE: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(crate) struct Bucket {
    /// Bytes. A packet may leave unless this is negative.
    credit: f64,
    filled_at: Instant,
    /// Seconds in which packets waited only for the thread.
    missed: f64,
}

impl Bucket {
    pub(crate) fn new(now: Instant) -> Bucket {
        Bucket { credit: 0.0, filled_at: now, missed: 0.0 }
    }

    /// `rate` is in bytes per second. `has_backlog`: whether packets have waited since the last call.
    pub(crate) fn fill(&mut self, rate: f64, has_backlog: bool, now: Instant) {
        let elapsed = now.saturating_duration_since(self.filled_at);
        self.filled_at = self.filled_at.max(now);
        let saved = if has_backlog { SAVED_WHILE_LATE } else { SAVED_WHILE_IDLE };
        let limit = (rate * saved.as_secs_f64()).max(FULL_PACKET);
        let credit = self.credit + rate * elapsed.as_secs_f64();
        if has_backlog && credit > limit {
            self.missed += (credit - limit) / rate;
        }
        self.credit = credit.min(limit);
    }

    pub(crate) fn is_open(&self) -> bool {
        self.credit >= 0.0
    }

    pub(crate) fn spend(&mut self, bytes: usize) {
        self.credit -= bytes as f64;
    }

    /// When the next batch may leave.
    pub(crate) fn opens_at(&self, rate: f64) -> Instant {
        if self.is_open() {
            return self.filled_at;
        }
        self.filled_at + Duration::from_secs_f64(-self.credit / rate).max(BATCH)
    }

    pub(crate) fn take_missed(&mut self) -> f64 {
        mem::take(&mut self.missed)
    }
}

//! Notices when shaping only gives the line away.
//!
//! A sender that keeps the queue short loses to any that does not. Shaping then costs throughput, and
//! delays stay as they are.
//!
//! Times are in seconds, and rates in bytes per second.

use crate::meter::{Reading, seconds};
use std::time::Instant;

/// After so many rounds, this node's own queue shrinks at least by this many seconds in a second.
const DRAIN_ROUNDS: f64 = 3.0;
const DRAIN_SPEED: f64 = 0.6;
/// A busy host can delay probes for this long.
const MIN_DRAIN: f64 = 0.25;
/// The length of the periods whose mean capacities are compared, and its minimum in rounds.
const PERIOD: f64 = 0.4;
const PERIOD_ROUNDS: f64 = 4.0;
/// A line changes its rate in a step, which lowers at most two periods' means in a row.
const FALLING_PERIODS: u32 = 4;
/// A period counts as falling below this multiple of the last, and all together below the second.
const FALL: f64 = 0.98;
const TOTAL_FALL: f64 = 0.8;
/// An attempt on trial must keep this part of the unshaped rate, for so many periods.
const KEPT_RATE: f64 = 0.85;
const TRIAL_PERIODS: u32 = 8;
/// A smaller part of all paths' rates is lost in the errors of their estimates.
const MIN_LOSS: f64 = 0.1;
/// A line rarely falls below this part of its rate at once. A share of a full line does.
const COLLAPSE: f64 = 0.2;
/// The part of the time that a late thread may leave unused, in so many periods in a row.
const MAX_MISSED: f64 = 0.1;
const LATE_PERIODS: u32 = 2;

/// Why a path is better left unshaped for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Futility {
    /// Other traffic fills the modem, or the route has become longer.
    QueueStays,
    /// Other traffic takes whatever this node leaves.
    ShareShrinks,
    /// Delays vary by more than a round trip, which hides the queue.
    Jitter,
    /// The thread gets too little CPU time to keep the rate.
    ThreadIsLate,
}

/// The state of a path after a reading.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Observation {
    pub(crate) is_high: bool,
    pub(crate) noise: f64,
    pub(crate) predicted_queue: f64,
    pub(crate) rates: Rates,
    /// Time that the thread has left unused since the last reading.
    pub(crate) missed: f64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Rates {
    pub(crate) own: f64,
    /// The sum of this node's other shaped paths.
    pub(crate) others: f64,
}

impl Rates {
    /// Whether this path has lost more than `kept` allows, and not to the node's other paths.
    fn has_lost(self, before: Rates, kept: f64) -> bool {
        let total = before.own + before.others;
        let lost = total - self.own - self.others;
        self.own < before.own * kept && lost > (total * MIN_LOSS).max((before.own - self.own) / 2.0)
    }
}

#[derive(Debug)]
struct Drain {
    since: Instant,
    peak: f64,
    from: Rates,
}

#[derive(Debug)]
struct Period {
    since: Instant,
    capacities: f64,
    readings: f64,
    missed: f64,
}

impl Period {
    fn new(now: Instant) -> Period {
        Period { since: now, capacities: 0.0, readings: 0.0, missed: 0.0 }
    }
}

#[derive(Debug)]
struct Decline {
    from: Rates,
    last: f64,
    periods: u32,
}

#[derive(Debug)]
pub(crate) struct Yielding {
    drain: Option<Drain>,
    period: Period,
    decline: Option<Decline>,
    late_periods: u32,
    periods: u32,
    unshaped: Option<Rates>,
}

impl Yielding {
    /// `unshaped`: the rates before this attempt, if it has to keep them.
    pub(crate) fn new(unshaped: Option<Rates>, now: Instant) -> Yielding {
        Yielding {
            drain: None,
            period: Period::new(now),
            decline: None,
            late_periods: 0,
            periods: 0,
            unshaped,
        }
    }

    /// The queue so far may have been that of another path of this node.
    pub(crate) fn restart_drain(&mut self) {
        self.drain = None;
    }

    pub(crate) fn handle_reading(
        &mut self,
        reading: &Reading,
        seen: Observation,
        now: Instant,
    ) -> Option<Futility> {
        if self.does_queue_stay(reading, seen, now) {
            return Some(Futility::QueueStays);
        }
        self.period.capacities += seen.rates.own;
        self.period.readings += 1.0;
        self.period.missed += seen.missed;
        let length = seconds(self.period.since, now);
        if length < PERIOD.max(PERIOD_ROUNDS * reading.round) {
            return None;
        }
        let ended = std::mem::replace(&mut self.period, Period::new(now));
        if seen.noise > reading.round {
            return Some(Futility::Jitter);
        }
        let is_late = ended.missed > MAX_MISSED * length;
        self.late_periods = if is_late { self.late_periods + 1 } else { 0 };
        if self.late_periods >= LATE_PERIODS {
            return Some(Futility::ThreadIsLate);
        }
        let rates = Rates { own: ended.capacities / ended.readings, ..seen.rates };
        self.periods = self.periods.saturating_add(1);
        let on_trial = self.unshaped.filter(|_| self.periods <= TRIAL_PERIODS);
        let fails_trial = on_trial.is_some_and(|before| rates.has_lost(before, KEPT_RATE));
        (self.does_share_shrink(rates) || fails_trial).then_some(Futility::ShareShrinks)
    }

    fn does_queue_stay(&mut self, reading: &Reading, seen: Observation, now: Instant) -> bool {
        if !seen.is_high {
            self.drain = None;
            return false;
        }
        let drain = self.drain.get_or_insert(Drain { since: now, peak: 0.0, from: seen.rates });
        let draining = seconds(drain.since, reading.probed_at);
        // Later growth is not this node's, which has been sending less than the line carries.
        if draining < reading.round {
            drain.peak = drain.peak.max(seen.predicted_queue).max(reading.queue);
        }
        let overdue = draining - MIN_DRAIN.max(DRAIN_ROUNDS * reading.round);
        let is_slow = overdue > 0.0 && reading.queue > drain.peak - overdue * DRAIN_SPEED;
        is_slow || seen.rates.has_lost(drain.from, COLLAPSE)
    }

    fn does_share_shrink(&mut self, rates: Rates) -> bool {
        match &mut self.decline {
            Some(decline) if rates.own < decline.last * FALL => {
                decline.last = rates.own;
                decline.periods += 1;
                decline.periods >= FALLING_PERIODS && rates.has_lost(decline.from, TOTAL_FALL)
            }
            decline => {
                *decline = Some(Decline { from: rates, last: rates.own, periods: 0 });
                false
            }
        }
    }
}

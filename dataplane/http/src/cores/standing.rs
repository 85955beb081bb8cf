//! What one worker knows of a server: its latency and its failures, beside the load and the verdict
//! that all workers share.
//!
//! ```text
//!           5 errors in a row,          its time        a request
//!           while others work           has passed      is sent
//! serving ───────────────────▶ ejected ──────────▶ due ──────────▶ probed
//!    ▲                            ▲     an error, while others work   │
//!    │                            └───────────────────────────────────┤
//!    └────────────────────────────── a success ───────────────────────┘
//! ```
use super::common::Common;
use shoal_judge::{Share, Symptom, Verdict};
use std::{sync::Arc, time::Duration};

/// The first answers of a server are slow for other reasons, and do not count.
const WARM_UP: u8 = 3;
/// No answer counts as slower, microseconds.
const SLOWEST: u64 = 5_000_000;
/// A server is slower than another if it takes twice the time, and so many microseconds more.
const MARGIN: u64 = 2000;
/// The share of failures of a server that always fails.
const ALWAYS: u32 = 256;
/// A server fails more than another if their shares differ by this. One error is not enough.
const FAILS_MORE: u32 = ALWAYS / 5;
/// A slow or failing server's requests count at most so many times.
const MAX_HANDICAP: u64 = 32;
/// Such a server is tried again when it has lost so many turns, or after this time.
const PATIENCE: (u8, Duration) = (127, Duration::from_secs(30));
/// A server is ejected after this many errors in a row, unless most other servers fail too.
const ERRORS_IN_A_ROW: u8 = 5;
/// The first and the longest ejection. It is the first again after the longest time without one.
const EJECTION: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));
/// A new server's share grows from a quarter to the whole in this time.
const SLOW_START: Duration = Duration::from_secs(1);
/// A server that accepts no connection is left alone, at first and at most for this time.
const REST: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));
/// Up to this share, a silent or failing task gets requests only to show whether it has recovered.
const TRIAL_SHARE: Share = Share(4);
/// So many turns that a server has taken from others, or lost to them, are evened out later.
const MAX_LEAD: i8 = 32;

#[derive(Clone, Default, Debug)]
pub(crate) struct Standing {
    pub(crate) common: Arc<Common>,
    born: Duration,
    /// Usual time to the head of a response, in microseconds. 0: it is not known.
    latency: u64,
    answers: u8,
    /// Moving average of its failures, up to [`ALWAYS`].
    failing: u32,
    /// Those in a row.
    errors: u8,
    /// When it was chosen last before its latest error, or before the success that followed that.
    turned: Duration,
    /// The turns that it has lost since it was last chosen, and those that it may lose.
    lost: u8,
    patience: u8,
    /// The turns that it has taken from others, less those that it has passed to them.
    lead: i8,
    chosen: Duration,
    ejection: Ejection,
    ejected_for: Duration,
    ejected_until: Duration,
    rest: Duration,
    rests_until: Duration,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
enum Ejection {
    #[default]
    Serving,
    Ejected,
    Probed,
}

impl Standing {
    pub(crate) fn new(common: Arc<Common>, now: Duration) -> Standing {
        Standing { common, born: now, chosen: now, ..Standing::default() }
    }

    pub(crate) fn handle_chosen(&mut self, now: Duration) {
        self.common.handle_start();
        (self.lost, self.chosen) = (0, now);
        if self.ejection != Ejection::Serving && now >= self.ejected_until {
            // The probe may be a stream that never ends. Then another follows.
            (self.ejection, self.ejected_until) = (Ejection::Probed, now + EJECTION.0);
        }
    }

    /// The head of a response that is no error. The latency falls fast and rises slowly, so that one
    /// slow answer decides nothing.
    pub(crate) fn handle_answer(&mut self, took: Duration) {
        (self.rest, self.rests_until) = Default::default();
        let took = (took.as_micros() as u64).clamp(1, SLOWEST);
        if self.answers < WARM_UP {
            self.answers += 1;
        } else if self.latency == 0 {
            self.latency = took;
        } else if took > self.latency {
            self.latency = took.min(self.latency * 3 / 2 + MARGIN / 4);
        } else {
            if 2 * took < self.latency {
                self.patience = 0;
            }
            self.latency = took + (self.latency - took) / 4;
        }
    }

    /// The client has left before the response, which would have taken even longer.
    pub(crate) fn handle_abandoned(&mut self, took: Duration) {
        if took.as_micros() as u64 > self.latency.max(MARGIN) {
            self.handle_answer(took);
        }
    }

    /// The end of an attempt.
    pub(crate) fn handle_outcome(&mut self, is_error: bool) {
        if !is_error && self.failing > FAILS_MORE {
            self.patience /= 4;
        }
        self.failing = (7 * self.failing + if is_error { ALWAYS } else { 0 }) / 8;
        if is_error || self.errors > 0 {
            self.turned = self.chosen;
        }
        self.errors = if is_error { self.errors.saturating_add(1) } else { 0 };
        if !is_error || self.ejection == Ejection::Probed {
            self.ejection = Ejection::Serving;
        }
    }

    /// Returns whether this counts. Requests that wait try again and again while it rests.
    pub(crate) fn handle_unreachable(&mut self, now: Duration) -> bool {
        if self.is_resting(now) {
            return false;
        }
        self.rest = (self.rest * 2).clamp(REST.0, REST.1);
        self.rests_until = now + self.rest;
        true
    }

    /// Returns whether it had been unreachable.
    pub(crate) fn handle_connected(&mut self) -> bool {
        self.rests_until = Duration::ZERO;
        !std::mem::take(&mut self.rest).is_zero()
    }

    pub(crate) fn is_resting(&self, now: Duration) -> bool {
        now < self.rests_until
    }

    /// Whether it works, and did so already when the other failed.
    pub(super) fn works_unlike(&self, failing: &Standing, now: Duration) -> bool {
        self.errors == 0 && self.turned <= failing.turned && !self.is_resting(now)
    }

    pub(super) fn deserves_ejection(&self) -> bool {
        self.errors >= ERRORS_IN_A_ROW && self.ejection == Ejection::Serving
    }

    pub(super) fn eject(&mut self, now: Duration) {
        let is_forgiven = now > self.ejected_until + EJECTION.1;
        let time = if is_forgiven { Duration::ZERO } else { self.ejected_for * 2 };
        self.ejected_for = time.clamp(EJECTION.0, EJECTION.1);
        (self.ejection, self.ejected_until) = (Ejection::Ejected, now + self.ejected_for);
    }

    pub(super) fn is_ejected(&self, now: Duration) -> bool {
        self.ejection != Ejection::Serving && now < self.ejected_until
    }

    /// The share of its own turns that the node's verdict leaves it.
    pub(super) fn kept_share(&self, now: Duration) -> Share {
        match self.common.verdict(now) {
            None | Some(Verdict { symptom: Symptom::Hasty, .. }) => Share::FULL,
            Some(verdict) => verdict.share,
        }
    }

    /// Whether it may take another server's turn for which this random number was drawn.
    pub(super) fn may_win(&self, lot: u64, now: Duration) -> bool {
        self.common.verdict(now).is_none_or(|verdict| verdict.share.admits(lot))
    }

    /// Whether its requests are expected to fail.
    pub(crate) fn is_on_trial(&self, now: Duration) -> bool {
        self.common.verdict(now).is_some_and(|verdict| {
            matches!(verdict.symptom, Symptom::Silent | Symptom::Failing)
                && verdict.share <= TRIAL_SHARE
        })
    }

    /// Whether a request that another server has let down is better off here.
    pub(crate) fn is_dependable(&self, now: Duration) -> bool {
        !self.is_resting(now) && !self.is_ejected(now) && !self.is_on_trial(now)
    }

    /// The share of its turns, up to 256, that it takes beside an older server.
    pub(super) fn share_beside(&self, other: &Standing, now: Duration) -> u32 {
        let age = now.saturating_sub(self.born);
        if age >= SLOW_START || self.born <= other.born {
            return 256;
        }
        64 + (192.0 * age.div_duration_f32(SLOW_START)) as u32
    }

    /// How many times its requests count beside those of another. Speed does not make up for failures.
    pub(super) fn handicap(&self, other: &Standing) -> u64 {
        if self.failing.abs_diff(other.failing) > FAILS_MORE {
            let more = u64::from(self.failing.saturating_sub(other.failing));
            return (1 + more * more / 1024).min(MAX_HANDICAP);
        }
        if other.latency == 0 || self.latency <= 2 * other.latency + MARGIN {
            return 1;
        }
        // The square, since the other's latency has its load in it already.
        (self.latency.pow(2) / other.latency.pow(2)).min(MAX_HANDICAP)
    }

    /// Its turn has come, and another server is better. Returns whether it is tried all the same. That
    /// happens half as often each time, so a wrong opinion costs few turns and a right one few requests.
    pub(super) fn handle_lost_turn(&mut self, now: Duration) -> bool {
        let is_due = self.lost > self.patience
            || now >= self.chosen + PATIENCE.1
            || self.ejection != Ejection::Serving;
        if is_due {
            self.patience = (2 * self.patience + 1).min(PATIENCE.0);
        }
        // The turns that a verdict has taken count too, or both penalties would multiply.
        let turns = Share::FULL.0 / self.kept_share(now).0.clamp(1, Share::FULL.0);
        self.lost = self.lost.saturating_add(turns);
        is_due
    }

    /// Whether passing a turn to the other makes their shares more even.
    pub(super) fn leads(&self, other: &Standing) -> bool {
        self.lead > other.lead + 1
    }

    pub(super) fn pass_turn_to(&mut self, other: &mut Standing) {
        self.lead = (self.lead - 1).max(-MAX_LEAD);
        other.lead = (other.lead + 1).min(MAX_LEAD);
    }

    pub(super) fn handle_won_turn(&mut self) {
        self.patience /= 2;
    }
}

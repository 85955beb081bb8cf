//! Sequential tests of whether new tasks fail or reject requests more often, or answer more slowly, than is tolerated.
//!
//! Each is Page's cumulative sum ("Continuous inspection schemes", 1954) of the logarithms of likelihood ratios. If
//! the share of hits is within the limit, the ratio is a supermartingale. So the sum that begins in any one period
//! ever reaches `h` with a probability of at most `exp(-h)`, however often it is looked at (Ville's inequality).
use shoal_routes::{LATENCY_CLASSES, Tally};
use std::time::Duration;

/// Evidence that condemns: odds of a million to one.
const PROOF: f64 = 13.8;
/// Evidence that keeps a step from passing: odds of 50 to one.
const DOUBT: f64 = 3.9;
/// Evidence grows only this far beyond what it can decide, so that tasks which have recovered lose it soon.
const SURPLUS: f64 = 2.0;
/// The alternatives: by how much the odds of a hit exceed those of the limit. The first finds a small excess among many
/// attempts, the last a task that is ejected after five.
const ODDS: [f64; 3] = [2.0, 8.0, 128.0];
/// The old tasks' share is taken to be this many standard deviations above the counted one.
const DEVIATIONS: f64 = 2.0;
/// The quantiles of latency that are compared.
pub(super) const QUANTILES: [f64; 2] = [0.5, 0.9];
/// No faster answer is slow: such differences come from the nodes and the paths between them.
const FAST: Duration = Duration::from_millis(10);
/// Without other tasks to compare with, errors must go on for this many periods.
const PERSISTENCE: f64 = 4.0;
/// At least this share may be rejected beyond that of the old tasks. It depends on what clients ask for, and after
/// a release some ask for the files of the last one.
const REJECTIONS: f64 = 0.1;

/// What one period of the new tasks is compared with.
pub(super) struct Reference<'a> {
    /// The old tasks' recent past.
    pub(super) past: &'a Tally,
    /// Other tasks in this period and in those beside it. The worst counts.
    pub(super) beside: Vec<&'a Tally>,
    /// Whether those are from the past, too.
    pub(super) is_past: bool,
    /// See [`shoal_model::Tolerance`].
    pub(super) errors: f64,
    pub(super) latency: Option<f64>,
    /// Whether slowness may still be that of a cold start.
    pub(super) is_warming: bool,
}

/// The evidence against some new tasks.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Evidence {
    errors: Sums,
    rejections: Sums,
    slowness: [Sums; QUANTILES.len()],
}

impl Evidence {
    /// Adds a period.
    pub(super) fn add(&mut self, new: &Tally, reference: &Reference<'_>) {
        let (care, gain) = match reference.is_past {
            true => (2.0, PROOF / (PERSISTENCE - 0.5)),
            false => (1.0, f64::INFINITY),
        };
        let limit = reference.worst(errors) + care * reference.errors;
        self.errors.add(errors(new), limit, gain, PROOF + SURPLUS);
        // A release that answers 400 where the last one crashed is no worse.
        let limit = reference.worst(unserved) + care * reference.errors.max(REJECTIONS);
        self.rejections.add(rejections(new), limit, gain, PROOF + SURPLUS);
        let Some(factor) = reference.latency else {
            return self.slowness = Default::default();
        };
        let most = SURPLUS + if reference.is_warming { DOUBT } else { PROOF };
        for (sums, quantile) in self.slowness.iter_mut().zip(QUANTILES) {
            // New tasks may exceed a multiple of this class's bound as often as the old exceed the bound.
            let is_quantile =
                |class: &usize| above(reference.past, *class).share() <= 1.0 - quantile;
            let class = (0..LATENCY_CLASSES).find(is_quantile).unwrap_or(LATENCY_CLASSES);
            let limit = reference.worst(|tally| above(tally, class)).max(1.0 - quantile);
            // Bounds are rounded, and a factor of 2 is to be exactly two classes.
            let slow = Tally::bound(class).mul_f64(care * factor * 0.999).max(FAST);
            let slow = (class..LATENCY_CLASSES).find(|class| Tally::bound(*class) >= slow);
            sums.add(above(new, slow.unwrap_or(LATENCY_CLASSES)), limit, gain, most);
        }
    }

    pub(super) fn proves_errors(&self) -> bool {
        self.errors.highest() >= PROOF
    }

    pub(super) fn proves_rejections(&self) -> bool {
        self.rejections.highest() >= PROOF
    }

    pub(super) fn proves_slowness(&self) -> bool {
        self.slowness.iter().any(|sums| sums.highest() >= PROOF)
    }

    pub(super) fn raises_doubt(&self) -> bool {
        self.slowness
            .iter()
            .chain([&self.errors, &self.rejections])
            .any(|sums| sums.highest() >= DOUBT)
    }
}

/// Whether tasks had far more errors in a period than the past and a tolerated share explain.
pub(super) fn is_burst(period: &Tally, past: &Tally, tolerated: f64) -> bool {
    let expected = (errors(past).upper_bound() + tolerated) * period.count as f64;
    period.errors >= 3 && period.errors as f64 > expected + 4.0 * expected.sqrt()
}

impl Reference<'_> {
    /// The highest share of hits that the old version may have had in this period.
    fn worst(&self, count: impl Fn(&Tally) -> Hits) -> f64 {
        let beside = self.beside.iter().map(|tally| count(tally).share());
        beside.fold(count(self.past).upper_bound(), f64::max)
    }
}

/// Attempts, and those of them that failed or were slow.
#[derive(Clone, Copy)]
struct Hits {
    hits: f64,
    of: f64,
}

fn errors(tally: &Tally) -> Hits {
    Hits { hits: tally.errors as f64, of: tally.count as f64 }
}

fn rejections(tally: &Tally) -> Hits {
    Hits { hits: tally.rejected as f64, of: tally.count as f64 }
}

fn unserved(tally: &Tally) -> Hits {
    let hits = tally.errors.saturating_add(tally.rejected).min(tally.count);
    Hits { hits: hits as f64, of: tally.count as f64 }
}

/// The attempts in higher classes of latency.
fn above(tally: &Tally, class: usize) -> Hits {
    let from = |first| tally.classes.iter().skip(first).map(|count| *count as f64).sum();
    Hits { hits: from(class + 1), of: from(0) }
}

impl Hits {
    fn share(self) -> f64 {
        self.hits / self.of.max(1.0)
    }

    /// The upper end of Wilson's score interval. Without attempts it is 1.
    fn upper_bound(self) -> f64 {
        let square = DEVIATIONS * DEVIATIONS;
        let spread = DEVIATIONS * (self.hits * (1.0 - self.share()) + square / 4.0).sqrt();
        (self.hits + square / 2.0 + spread) / (self.of + square)
    }
}

/// One sum for each of [`ODDS`].
#[derive(Clone, Copy, Debug, Default)]
struct Sums([f64; ODDS.len()]);

impl Sums {
    /// `limit` is the highest tolerated share. A sum grows by at most `gain`, and to at most `most`.
    fn add(&mut self, new: Hits, limit: f64, gain: f64, most: f64) {
        for (sum, odds) in self.0.iter_mut().zip(ODDS) {
            let ratio = new.hits * odds.ln() - new.of * (limit.min(1.0) * (odds - 1.0)).ln_1p();
            *sum = (*sum + ratio.min(gain)).clamp(0.0, most);
        }
    }

    fn highest(&self) -> f64 {
        self.0.into_iter().fold(0.0, f64::max)
    }
}

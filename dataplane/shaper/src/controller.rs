//! Chooses the rate of a shaped path, so that a few milliseconds of queue stay in the modem.
//!
//! That short queue keeps the line full, and makes the delivered rate equal to the capacity. When it
//! vanishes, the line has become faster.
//!
//! Paths that share a line see the same queue, and the one with the higher target gains. So targets
//! divide a line without knowing which paths share it, and do no harm where none do.
//!
//! Once a second all paths **dip**: they empty the modem together. That shows each the delay of the
//! empty line, and how much of the usual delay is no queue at all.
//!
//! Times are in seconds, and rates in bytes per second.

use crate::{
    FULL_PACKET,
    meter::{QUIET_RATE, Reading, seconds},
};
use std::time::{Duration, Instant};

/// Below 500 kbit/s, a single packet is a long queue.
const MIN_CAPACITY: f64 = 62_500.0;
/// One thread carries all shaped packets, so a path above 2 Gbit/s is left alone.
const MAX_CAPACITY: f64 = 250e6;
/// The queue to keep is this part of the round trip, within the limits below.
const TARGET_SHARE: f64 = 0.1;
const MIN_TARGET: f64 = 0.001;
const MAX_TARGET: f64 = 0.005;
/// The target is at least the time of so many long packets.
const TARGET_PACKETS: f64 = 2.0;
/// Delays up to this multiple of the jitter say nothing about a queue.
const JITTER_MARGIN: f64 = 3.0;
/// The weight of a reading in the capacity, while the queue is near its target.
const SMOOTHING: f64 = 0.25;
/// The rate stays between these multiples of the capacity.
const MIN_GAIN: f64 = 0.25;
const MAX_GAIN: f64 = 1.5;
/// Each round without a queue, after the first, adds this much to the gain.
const GAIN_PER_ROUND: f64 = 0.25;
/// A dip lasts so many rounds. The modem is empty for about half of them.
const DIP_ROUNDS: f64 = 1.5;
/// A dip cannot empty a queue above this multiple of the high level.
const TOO_HIGH_FOR_DIP: f64 = 2.0;
/// A path that carries this multiple of its measured capacity without a queue has another line.
const OUTGROWN: f64 = 2.5;
/// Shaping outlasts a pause of this length, so that the next burst does not fill the modem.
const CALM: Duration = Duration::from_secs(5);

/// What a path must know of the others that are shaped.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sharing {
    /// The shortest round trip of them all, which gives them one target.
    pub(crate) round_trip: f64,
    /// Multiplies this path's target.
    pub(crate) weight: f64,
    /// The sum of the others' rates.
    pub(crate) others: f64,
    /// The highest of their targets.
    pub(crate) highest_target: f64,
    /// When the last common dip began.
    pub(crate) dip_at: Instant,
}

impl Sharing {
    fn is_alone(self) -> bool {
        self.others == 0.0
    }
}

/// Lengths of the modem's queue at which the controller acts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Levels {
    /// The delay that is no queue.
    pub(crate) noise: f64,
    /// The target of a dip, which is negative.
    dip: f64,
    /// Up to here the line may have idle moments.
    empty: f64,
    pub(crate) target: f64,
    /// Above this, no path of this node wants the queue.
    pub(crate) high: f64,
}

impl Levels {
    fn new(reading: &Reading, peak: f64, residue: f64, sharing: Sharing) -> Levels {
        let noise = JITTER_MARGIN * reading.jitter + residue;
        let wanted = (sharing.round_trip * TARGET_SHARE).clamp(MIN_TARGET, MAX_TARGET);
        let wanted = wanted.max(TARGET_PACKETS * FULL_PACKET / peak);
        // Another path on the same line may keep a longer queue.
        let usual = (noise + wanted).max(sharing.highest_target);
        let weighted = wanted * sharing.weight;
        Levels {
            noise,
            dip: -wanted,
            empty: noise + weighted / 3.0,
            target: noise + weighted,
            high: usual + wanted,
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Dip {
    until: Instant,
    /// Whether the queue was so high that the dip may be too short to empty it.
    is_late: bool,
    lowest: f64,
}

impl Dip {
    fn new(until: Instant, is_late: bool) -> Dip {
        Dip { until, is_late, lowest: f64::INFINITY }
    }
}

#[derive(Debug)]
pub(crate) struct Controller {
    capacity: f64,
    /// The capacity when a queue last proved it.
    measured: f64,
    /// The highest such capacity. The line is at least this fast, however it is shared.
    peak: f64,
    gain: f64,
    /// A gain below one ends then, so that lost replies do not keep the rate low.
    gain_until: Instant,
    empty_since: Option<Instant>,
    last_queue: Instant,
    last_dip: Instant,
    /// Set until the replies to the dip's probes have arrived.
    dip: Option<Dip>,
    /// The delay that the last dip did not remove.
    residue: f64,
}

impl Controller {
    /// None unless the reading shows a full line.
    pub(crate) fn start(reading: &Reading, sharing: Sharing, now: Instant) -> Option<Controller> {
        let capacity = reading.delivered;
        let levels = Levels::new(reading, capacity, 0.0, sharing);
        let is_full = reading.queue > levels.high && reading.standing > levels.empty;
        (is_full && (MIN_CAPACITY..MAX_CAPACITY).contains(&capacity)).then_some(Controller {
            capacity,
            measured: capacity,
            peak: capacity,
            gain: 1.0,
            gain_until: now,
            empty_since: None,
            last_queue: now,
            last_dip: now,
            dip: Some(Dip::new(now + Duration::from_secs_f64(DIP_ROUNDS * reading.round), true)),
            residue: 0.0,
        })
    }

    pub(crate) fn capacity(&self) -> f64 {
        self.capacity
    }

    pub(crate) fn measured(&self) -> f64 {
        self.measured
    }

    pub(crate) fn rate(&self, now: Instant) -> f64 {
        self.capacity * if now < self.gain_until { self.gain } else { self.gain.max(1.0) }
    }

    /// When the path will have shown no queue for long enough.
    pub(crate) fn ends_at(&self) -> Instant {
        self.last_queue + CALM
    }

    pub(crate) fn is_outgrown(&self) -> bool {
        self.capacity > MAX_CAPACITY.min(self.measured * OUTGROWN)
    }

    pub(crate) fn levels(&self, reading: &Reading, sharing: Sharing) -> Levels {
        Levels::new(reading, self.peak, self.residue, sharing)
    }

    /// Begins, extends or evaluates a dip.
    pub(crate) fn advance_dip(&mut self, reading: &Reading, sharing: Sharing, now: Instant) {
        if !sharing.is_alone() {
            // It may be another path's queue, and each would raise the other's target.
            self.residue = 0.0;
        }
        let levels = self.levels(reading, sharing);
        let end = now + Duration::from_secs_f64(DIP_ROUNDS * reading.round);
        let is_due = sharing.dip_at > self.last_dip;
        self.last_dip = self.last_dip.max(sharing.dip_at);
        let Some(dip) = &mut self.dip else {
            if is_due && reading.queue > levels.empty {
                self.dip = Some(Dip::new(end, false));
            }
            return;
        };
        dip.is_late |= reading.queue > TOO_HIGH_FOR_DIP * levels.high;
        dip.lowest = dip.lowest.min(reading.queue);
        if reading.has_lowered_base {
            // The delay that was taken for the empty line's had a queue in it.
            dip.until = end;
        } else if reading.probed_at >= dip.until {
            if dip.lowest < self.residue || !dip.is_late && sharing.is_alone() {
                self.residue = dip.lowest;
            }
            self.dip = None;
        }
    }

    pub(crate) fn estimate_capacity(&mut self, reading: &Reading, sharing: Sharing, now: Instant) {
        let levels = self.levels(reading, sharing);
        if reading.standing <= levels.empty {
            // The line had idle moments, so it carries at least this much.
            self.capacity = self.capacity.max(reading.delivered);
            return;
        }
        if reading.delivered < QUIET_RATE {
            // So little traffic cannot have caused the queue.
            return;
        }
        let is_high = reading.queue > levels.high;
        let weight = if is_high && sharing.is_alone() {
            1.0
        } else if is_high && reading.delivered > self.capacity {
            // What another path gives up to drain the queue is not this one's to keep.
            0.0
        } else {
            SMOOTHING
        };
        self.capacity += (reading.delivered - self.capacity) * weight;
        self.capacity = self.capacity.max(MIN_CAPACITY);
        self.measured = self.capacity;
        self.peak = self.peak.max(self.capacity);
        self.last_queue = now;
    }

    /// Sets the rate that brings the `predicted` queue to its target in one round.
    pub(crate) fn steer(
        &mut self,
        reading: &Reading,
        levels: Levels,
        predicted: f64,
        now: Instant,
    ) {
        let is_dipping = self.dip.is_some_and(|dip| now < dip.until);
        let target = if is_dipping { levels.dip } else { levels.target };
        let mut gain = 1.0 + (target - predicted) / reading.round;
        if reading.queue > levels.empty || self.dip.is_some() {
            self.empty_since = None;
        } else {
            let since = *self.empty_since.get_or_insert(reading.probed_at);
            let rounds = seconds(since, reading.probed_at) / reading.round;
            gain = gain.max(1.0 + GAIN_PER_ROUND * (rounds - 1.0).max(0.0));
        }
        self.gain = gain.clamp(MIN_GAIN, MAX_GAIN);
        self.gain_until = now + Duration::from_secs_f64(reading.round.max(predicted));
    }
}

//! Tells one flow's sender to slow down, by dropping packets (CoDel, RFC 8289).

use std::time::{Duration, Instant};

/// RFC 8289, 4.2 and 4.3.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
const MIN_TARGET: Duration = Duration::from_millis(5);
/// Intervals for which the last rate of drops is remembered (RFC 8289, 5.5).
const MEMORY: u32 = 16;

/// How long a flow's packets may wait.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tolerance {
    /// A longer wait is too long if it lasts for the interval.
    target: Duration,
    interval: Duration,
}

impl Tolerance {
    pub(crate) const UNLIMITED: Tolerance =
        Tolerance { target: Duration::MAX, interval: MIN_INTERVAL };

    /// A flow's queue delays only that flow. So it may hold the half round trip that a sender needs
    /// to keep the line full after a drop.
    pub(crate) fn of(round_trip: Duration) -> Tolerance {
        Tolerance {
            target: MIN_TARGET.max(round_trip / 2),
            interval: MIN_INTERVAL.max(round_trip * 2),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Codel {
    late_since: Option<Instant>,
    is_dropping: bool,
    next_drop: Option<Instant>,
    drops: u32,
}

impl Codel {
    /// Returns whether to drop a packet that has waited this long. A flow's last packet is never
    /// dropped, as its sender would notice only by a timeout.
    pub(crate) fn should_drop(
        &mut self,
        waited: Duration,
        is_last: bool,
        tolerance: Tolerance,
        now: Instant,
    ) -> bool {
        if waited < tolerance.target || is_last {
            self.late_since = None;
            self.is_dropping = false;
            return false;
        }
        if now < *self.late_since.get_or_insert(now) + tolerance.interval {
            return false;
        }
        let due = match self.next_drop {
            Some(due) if self.is_dropping => due,
            last => {
                let is_recent = last.is_some_and(|last| now < last + tolerance.interval * MEMORY);
                self.drops = if is_recent { self.drops / 2 } else { 0 };
                self.is_dropping = true;
                now
            }
        };
        if now < due {
            return false;
        }
        self.drops = self.drops.saturating_add(1);
        self.next_drop = Some(due + tolerance.interval.div_f64(f64::from(self.drops).sqrt()));
        true
    }
}

//! Periodic timers that share wake-ups.
//!
//! Waking a thread costs more than most periodic work does. All ticks of a process count from one
//! origin, so timers of 250 ms, 1 s and 5 s together wake it four times a second. Each process has
//! its own origin, so the nodes of a cluster do not all send at the same moment.

use std::{sync::OnceLock, time::Duration};
use tokio::time::{Instant, Sleep, sleep_until};

static ORIGIN: OnceLock<Instant> = OnceLock::new();

/// Aligns all later ticks of this process. Only `main` calls it: in a unit test every tick takes a
/// whole period, which is deterministic on a paused clock.
pub fn align_ticks() {
    ORIGIN.get_or_init(Instant::now);
}

/// Returns the time of the next tick, which is in the future and at most `period` away.
pub fn next_tick(period: Duration) -> Instant {
    let now = Instant::now();
    let age = ORIGIN.get().map_or(Duration::ZERO, |origin| now.duration_since(*origin));
    now + until_multiple(age, period)
}

/// Sleeps until [`next_tick`]. That can be very soon, so use `sleep` for a minimum delay.
pub fn tick(period: Duration) -> Sleep {
    sleep_until(next_tick(period))
}

fn until_multiple(age: Duration, period: Duration) -> Duration {
    let passed = age.as_nanos().checked_rem(period.as_nanos()).unwrap_or(0);
    period - Duration::from_nanos(u64::try_from(passed).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn timers_that_start_at_different_times_share_wake_ups() {
        let mut wake_ups = BTreeSet::new();
        for (start, period) in [(7, 250), (130, 1000), (611, 5000)] {
            let mut age = start * MS;
            while age < 10_000 * MS {
                age += until_multiple(age, period * MS);
                wake_ups.insert(age);
                // The timer's work takes some time.
                age += 3 * MS;
            }
        }
        assert_eq!(wake_ups.len(), 40);
    }

    #[test]
    fn a_tick_is_at_most_one_period_away() {
        assert_eq!(until_multiple(500 * MS, 250 * MS), 250 * MS);
        assert_eq!(until_multiple(499 * MS, 250 * MS), MS);
        assert_eq!(until_multiple(MS, Duration::ZERO), Duration::ZERO);
    }
}

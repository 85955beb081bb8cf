//! The time of the state, with which changes are stamped.
//!
//! It is the time of day, but it never goes back. After a leader's clock was ahead, it would stand
//! still until the time of day has caught up, and every rollout would wait with it. So it goes on
//! from the last stamp, a tenth slower than real time.

use shoal_model::Timestamp;
use std::time::Duration;
use tokio::time::Instant;

/// The time of day.
pub(crate) fn wall() -> Timestamp {
    Timestamp::default().after(crate::environment::now())
}

/// A stamp of the state, and when it was seen.
#[derive(Default)]
pub(crate) struct StateClock(Option<(Timestamp, Instant)>);

impl StateClock {
    /// By how much the state's time is ahead of `wall`. `latest` is the state's last stamp.
    pub(crate) fn lead(&mut self, latest: Timestamp, wall: Timestamp, now: Instant) -> Duration {
        let running = self.0.map(|(stamp, seen)| stamp.after((now - seen) / 10 * 9));
        let time = running.filter(|running| *running >= latest).unwrap_or_else(|| {
            self.0 = Some((latest, now));
            latest
        });
        time.since(wall)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_goes_on_after_a_stamp_from_the_future_until_the_time_of_day_has_caught_up() {
        let (mut clock, start) = (StateClock::default(), Instant::now());
        let at = |seconds: u64| Timestamp::default().after(Duration::from_secs(seconds));
        for (passed, latest, wall, lead) in [
            (0, 50, 100, 0),
            // A wrong clock leaves nothing behind unless it has stamped a change.
            (0, 50, 9_000, 0),
            (10, 105, 110, 0),
            (20, 1_120, 120, 1_000),
            (30, 1_120, 130, 999),
            // The time that a change takes to be stored is not lost.
            (40, 1_129, 140, 998),
            (10_020, 1_129, 10_120, 0),
        ] {
            let found = clock.lead(at(latest), at(wall), start + Duration::from_secs(passed));
            assert_eq!(found, Duration::from_secs(lead), "after {passed} s");
        }
    }
}

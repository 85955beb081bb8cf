//! Checks more often while a change is expected. Pure.
use std::time::Duration;

const MIN_PAUSE: Duration = Duration::from_millis(100);
/// Checks run this many times as often while a service has no task for its traffic.
const SPEEDUP: u32 = 10;
/// After this time the outage is no switchover, and more checks would only add load.
const SWITCHOVER_TIME: Duration = Duration::from_secs(30);

/// Times count from the first check.
pub(super) struct Pace {
    interval: Duration,
    unserved_since: Option<Duration>,
}

impl Pace {
    pub(super) fn new(interval: Duration) -> Pace {
        Pace { interval, unserved_since: None }
    }

    /// The time from the start of the last check to the next.
    pub(super) fn pause(&mut self, is_unserved: bool, now: Duration) -> Duration {
        self.unserved_since = is_unserved.then_some(self.unserved_since.unwrap_or(now));
        let is_switching = self.unserved_since.is_some_and(|since| now - since < SWITCHOVER_TIME);
        let pause = if is_switching { self.interval / SPEEDUP } else { self.interval };
        // A task that has just started is about to pass.
        pause.min(now / 2).max(MIN_PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_speed_up_at_the_start_and_at_the_beginning_of_each_outage() {
        let mut pace = Pace::new(Duration::from_secs(5));
        for (second, is_unserved, millis) in [
            (0, false, 100),
            (2, false, 1_000),
            (60, false, 5_000),
            (61, true, 500),
            (91, true, 5_000),
            (92, false, 5_000),
            (93, true, 500),
        ] {
            assert_eq!(pace.pause(is_unserved, Duration::from_secs(second)).as_millis(), millis);
        }
    }
}

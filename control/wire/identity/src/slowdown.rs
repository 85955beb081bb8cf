//! Stretches timeouts while responses are late. Pure.
//!
//! A timeout that is too short for an overloaded peer makes it start the same work again. Plain
//! silence is not recorded, so a dead peer is still noticed after the usual time.
use std::time::Duration;
use tokio::time::Instant;

/// No timeout is stretched beyond this.
pub(crate) const MAX_TIMEOUT: Duration = Duration::from_secs(16);

/// A recorded delay halves whenever this time has passed.
const HALF_LIFE: Duration = Duration::from_secs(10);

/// The longest recent delay of a peer that is known to be up.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Slowdown {
    delay: Duration,
    recorded: Option<Instant>,
}

impl Slowdown {
    /// Records that a response took at least this long.
    pub fn handle_delay(&mut self, delay: Duration, now: Instant) {
        if delay >= self.delay(now) {
            self.delay = delay.min(MAX_TIMEOUT / 2);
            self.recorded = Some(now);
        }
    }

    /// Returns the `usual` timeout, or twice the recent delay if that is longer.
    pub fn stretch(&self, usual: Duration, now: Instant) -> Duration {
        usual.max(self.delay(now) * 2)
    }

    fn delay(&self, now: Instant) -> Duration {
        let Some(recorded) = self.recorded else { return Duration::ZERO };
        let halvings = now.duration_since(recorded).as_secs() / HALF_LIFE.as_secs();
        self.delay / (1 << halvings.min(31))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL: Duration = Duration::from_secs(2);

    #[test]
    fn a_timeout_doubles_with_each_expiry_up_to_its_limit() {
        let mut slowdown = Slowdown::default();
        let mut now = Instant::now();
        for seconds in [2, 4, 8, 16, 16] {
            let timeout = slowdown.stretch(USUAL, now);
            assert_eq!(timeout.as_secs(), seconds);
            now += timeout;
            slowdown.handle_delay(timeout, now);
        }
    }

    #[test]
    fn a_timeout_shrinks_with_time_and_not_with_one_quick_response() {
        let mut slowdown = Slowdown::default();
        let start = Instant::now();
        slowdown.handle_delay(Duration::from_secs(60), start);
        let timeouts = [1, 10, 20, 30, 86_400].map(|seconds| {
            let now = start + Duration::from_secs(seconds);
            slowdown.handle_delay(Duration::from_millis(5), now);
            slowdown.stretch(USUAL, now).as_secs()
        });
        assert_eq!(timeouts, [16, 8, 4, 2, 2]);
    }
}

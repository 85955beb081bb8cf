//! Exponential back-off for loops that retry or poll.

use std::{
    hash::{BuildHasher as _, RandomState},
    time::Duration,
};

/// A delay that doubles up to a limit. It has no clock: the caller sleeps.
#[derive(Clone, Debug)]
pub struct Backoff {
    first: Duration,
    limit: Duration,
    delay: Duration,
}

impl Backoff {
    /// Starts at `first`, and stops growing at `limit`.
    pub fn new(first: Duration, limit: Duration) -> Backoff {
        Backoff { first, limit, delay: first }
    }

    /// For a caller that limits its attempts or its total time instead.
    pub fn unlimited(first: Duration) -> Backoff {
        Backoff::new(first, Duration::MAX)
    }

    /// The delay that [`Self::advance`] returns next.
    pub fn delay(&self) -> Duration {
        self.delay
    }

    /// Returns the current delay, and doubles the next one.
    pub fn advance(&mut self) -> Duration {
        let delay = self.delay;
        self.delay = delay.saturating_mul(2).min(self.limit);
        delay
    }

    /// Like [`Self::advance`], but returns between half of the delay and all of it. Nodes that
    /// failed together then retry at different times.
    pub fn advance_with_jitter(&mut self) -> Duration {
        // Each `RandomState` has new keys.
        let random = RandomState::new().hash_one(()) as f64 / u64::MAX as f64;
        Backoff::jittered(self.advance(), random)
    }

    /// Returns between half of `delay` and all of it, for a `random` from 0 to 1.
    pub fn jittered(delay: Duration, random: f64) -> Duration {
        delay.saturating_sub((delay / 2).mul_f64(1.0 - random.clamp(0.0, 1.0)))
    }

    /// Returns to the first delay.
    pub fn reset(&mut self) {
        self.delay = self.first;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_the_limit_until_it_is_reset() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        for seconds in [1, 2, 4, 5, 5] {
            assert_eq!(backoff.advance(), Duration::from_secs(seconds));
        }
        backoff.reset();
        assert_eq!(backoff.delay(), Duration::from_secs(1));
    }

    #[test]
    fn jitter_spreads_delays_between_half_and_whole() {
        let delay = Duration::from_secs(8);
        assert_eq!(Backoff::jittered(delay, 0.0), delay / 2);
        assert_eq!(Backoff::jittered(delay, 1.0), delay);

        let mut backoff = Backoff::new(delay, delay);
        let drawn: Vec<Duration> = (0..100).map(|_| backoff.advance_with_jitter()).collect();
        assert!(drawn.iter().all(|one| (delay / 2..=delay).contains(one)), "{drawn:?}");
        assert!(drawn.iter().any(|one| *one != drawn[0]), "{drawn:?}");
    }

    #[test]
    fn an_unlimited_delay_does_not_overflow() {
        let mut backoff = Backoff::unlimited(Duration::from_secs(1));
        for _ in 0..100 {
            backoff.advance();
        }
        assert_eq!(backoff.delay(), Duration::MAX);
    }
}

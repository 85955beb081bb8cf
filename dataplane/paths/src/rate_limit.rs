//! A rate limit.

use std::time::{Duration, Instant};

/// How far a burst may run ahead of the rate.
const BURST: Duration = Duration::from_millis(250);

/// Limits a rate by charging each event the time that it takes at that rate.
#[derive(Default)]
pub(crate) struct RateLimit {
    paid_until: Option<Instant>,
}

impl RateLimit {
    /// Returns false, and charges nothing, if the limit is reached.
    pub(crate) fn spend(&mut self, cost: Duration, now: Instant) -> bool {
        let until = self.paid_until.map_or(now, |until| until.max(now)) + cost;
        if until > now + BURST {
            return false;
        }
        self.paid_until = Some(until);
        true
    }
}

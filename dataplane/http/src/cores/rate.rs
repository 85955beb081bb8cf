//! A token bucket for each client, kept as the time at which it is full again.
use std::{
    collections::HashMap,
    hash::{BuildHasher, Hash, RandomState},
    mem,
    time::Duration,
};

/// Clients that one limit remembers. Beyond it the half that was seen longest ago is forgotten.
const MAX_CLIENTS: usize = 65_536;
/// Like Traefik's, a request waits for its token for half of their distance, and at most this long.
const MAX_DELAY: Duration = Duration::from_millis(500);

#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    PassAfter(Duration),
    /// With the time until the next token.
    Refuse(Duration),
}

pub(crate) struct RateLimit {
    distance: Duration,
    /// The time in which all tokens but one come back.
    credit: Duration,
    /// Clients are kept as hashes, since a header that names one may be long.
    hasher: RandomState,
    recent: HashMap<u64, Duration>,
    earlier: HashMap<u64, Duration>,
}

impl RateLimit {
    pub(crate) fn new(average: u64, period: Duration, burst: u64) -> RateLimit {
        let distance = period.div_f64(average.max(1) as f64);
        let credit =
            distance.saturating_mul(burst.saturating_sub(1).try_into().unwrap_or(u32::MAX));
        RateLimit {
            distance,
            credit,
            hasher: RandomState::new(),
            recent: HashMap::new(),
            earlier: HashMap::new(),
        }
    }

    pub(crate) fn handle_request(&mut self, client: impl Hash, now: Duration) -> Verdict {
        let client = self.hasher.hash_one(client);
        if self.recent.len() >= MAX_CLIENTS / 2 {
            self.earlier = mem::take(&mut self.recent);
        }
        let earlier = || self.earlier.remove(&client).unwrap_or_default();
        let full = self.recent.entry(client).or_insert_with(earlier);
        let wait = full.saturating_sub(now).saturating_sub(self.credit);
        if wait > MAX_DELAY.min(self.distance / 2) {
            return Verdict::Refuse(wait);
        }
        *full = now.max(*full).saturating_add(self.distance);
        Verdict::PassAfter(wait)
    }
}

#[cfg(test)]
mod tests {
    use super::{Verdict::*, *};

    const MS: Duration = Duration::from_millis(1);

    fn client(number: u32) -> std::net::IpAddr {
        number.to_be_bytes().into()
    }

    #[test]
    fn a_burst_passes_and_then_the_average_for_each_client() {
        let mut limit = RateLimit::new(10, 1000 * MS, 3);
        let mut ask = |number, ms| limit.handle_request(client(number), ms * MS);
        for _ in 0..3 {
            assert_eq!(ask(1, 0), PassAfter(Duration::ZERO));
        }
        assert_eq!(ask(1, 0), Refuse(100 * MS));
        assert_eq!(ask(2, 0), PassAfter(Duration::ZERO));
        assert_eq!(ask(1, 60), PassAfter(40 * MS));
        let passed = (100..10_100).filter(|ms| matches!(ask(1, *ms), PassAfter(_))).count();
        assert_eq!(passed, 100);
    }

    #[test]
    fn many_clients_take_bounded_memory_and_do_not_free_one_that_goes_on_asking() {
        let mut limit = RateLimit::new(1, 60_000 * MS, 0);
        assert_eq!(limit.handle_request(client(0), MS), PassAfter(Duration::ZERO));
        for number in 1..100_000 {
            limit.handle_request(client(number), MS);
            if number % 1000 == 0 {
                assert_eq!(limit.handle_request(client(0), MS), Refuse(60_000 * MS));
            }
        }
        assert!(limit.recent.len() + limit.earlier.len() <= MAX_CLIENTS);
    }
}

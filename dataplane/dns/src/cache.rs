//! Responses of resolvers, kept for as long as they may be, and then for outages (RFC 8767). Pure.
use crate::relayed::{header, lifetime, map_ttls};
use hickory_proto::op::ResponseCode;
use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

/// Most responses in each half of the cache.
const HALF: usize = 1_024;
/// Longest response that is kept, bytes. So the cache takes 3 MiB at most.
const MAX_LENGTH: usize = 1_232;
/// Longest time for which a response is kept.
const MAX_LIFETIME: Duration = Duration::from_secs(3_600);
/// How long after its expiry a response may still be used in an outage (RFC 8767, section 5).
const MAX_STALE: Duration = Duration::from_secs(86_400);
/// TTL of such a response, seconds (RFC 8767, section 4).
const STALE_TTL: u32 = 30;

/// A bounded cache, by [`crate::query::Query::cache_key`]. New and used responses are in the
/// first half. When it is full it becomes the second half, and the responses there are forgotten.
#[derive(Debug, Default)]
pub(crate) struct Cache {
    recent: HashMap<Vec<u8>, Entry>,
    older: HashMap<Vec<u8>, Entry>,
}

#[derive(Debug)]
struct Entry {
    response: Vec<u8>,
    received: Instant,
    expires: Instant,
    /// Whether an attempt to renew the expired response has failed.
    has_failed: bool,
}

/// An expired response.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Stale {
    pub(crate) response: Vec<u8>,
    /// Whether an attempt to renew it has failed.
    pub(crate) has_failed: bool,
}

impl Cache {
    /// A response with the times to live that are left.
    pub(crate) fn get(&mut self, key: &[u8], now: Instant) -> Option<Vec<u8>> {
        let entry = self.used(key).filter(|entry| now < entry.expires)?;
        let age = now.saturating_duration_since(entry.received).as_secs();
        let age = u32::try_from(age).unwrap_or(u32::MAX);
        let mut response = entry.response.clone();
        map_ttls(&mut response, |ttl| ttl.saturating_sub(age));
        Some(response)
    }

    /// A response that has expired, but is still better than none.
    pub(crate) fn stale(&mut self, key: &[u8], now: Instant) -> Option<Stale> {
        let entry = self.used(key).filter(|entry| now < entry.expires + MAX_STALE)?;
        let mut response = entry.response.clone();
        map_ttls(&mut response, |ttl| ttl.min(STALE_TTL));
        Some(Stale { response, has_failed: entry.has_failed })
    }

    /// Notes that no resolver has renewed an expired response.
    pub(crate) fn note_failure(&mut self, key: &[u8], now: Instant) {
        if let Some(entry) = self.used(key) {
            entry.has_failed = now >= entry.expires;
        }
    }

    /// Keeps a response, if it may be kept. In any case it ends the use of an earlier one.
    pub(crate) fn put(&mut self, key: Vec<u8>, response: &[u8], now: Instant) {
        self.older.remove(&key);
        // Programs wait for AAAA and search domains too, so an outage needs these denials as well.
        let seconds = lifetime(response).or_else(|| is_bare_denial(response).then_some(0));
        let Some(seconds) = seconds.filter(|_| response.len() <= MAX_LENGTH) else {
            self.recent.remove(&key);
            return;
        };
        let expires = now + Duration::from_secs(seconds.into()).min(MAX_LIFETIME);
        let response = response.to_vec();
        self.insert(key, Entry { response, received: now, expires, has_failed: false });
    }

    fn used(&mut self, key: &[u8]) -> Option<&mut Entry> {
        if let Some((key, entry)) = self.older.remove_entry(key) {
            self.insert(key, entry);
        }
        self.recent.get_mut(key)
    }

    fn insert(&mut self, key: Vec<u8>, entry: Entry) {
        if self.recent.len() >= HALF && !self.recent.contains_key(&key) {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(key, entry);
    }
}

/// Whether a response is negative and has no time to live, as from many home routers.
fn is_bare_denial(response: &[u8]) -> bool {
    header(response).is_some_and(|header| {
        matches!(header.response_code, ResponseCode::NoError | ResponseCode::NXDomain)
            && !header.truncation
            && header.counts.answers == 0
            && header.counts.authorities == 0
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::response;

    const QUERY: &[u8] = b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x01a\0\0\x01\0\x01";

    /// A response with one address, which lives for `ttl` seconds.
    fn response(ttl: u32) -> Vec<u8> {
        response::tests::response(QUERY, 1, ttl)
    }

    #[test]
    fn a_response_is_kept_for_its_time_to_live_which_counts_down() {
        let (mut cache, now) = (Cache::default(), Instant::now());
        let after = |seconds| now + Duration::from_secs(seconds);
        cache.put(vec![1], &response(10), now);
        cache.put(vec![2], &response(0), now);
        assert_eq!(cache.get(&[1], after(3)), Some(response(7)));
        assert_eq!(cache.get(&[1], after(10)), None);
        assert_eq!(cache.get(&[2], now), None);
    }

    #[test]
    fn an_expired_response_stays_for_a_day_unless_a_newer_one_ends_it() {
        let mut cache = Cache::default();
        let now = Instant::now();
        let expired = now + Duration::from_secs(300);
        cache.put(vec![1], &response(300), now);
        let stale = |has_failed| Some(Stale { response: response(STALE_TTL), has_failed });
        assert_eq!(cache.stale(&[1], expired), stale(false));
        cache.note_failure(&[1], expired);
        assert_eq!(cache.stale(&[1], expired + MAX_STALE / 2), stale(true));
        assert_eq!(cache.stale(&[1], expired + MAX_STALE), None);
        cache.put(vec![1], &response(0), expired);
        assert_eq!(cache.stale(&[1], expired), None, "a TTL of 0 forbids any reuse");
    }

    #[test]
    fn a_denial_without_a_time_to_live_is_kept_only_for_outages() {
        let mut cache = Cache::default();
        let now = Instant::now();
        let denial = response::tests::response(QUERY, 0, 0);
        cache.put(vec![1], &denial, now);
        assert_eq!(cache.get(&[1], now), None);
        assert_eq!(cache.stale(&[1], now).unwrap().response, denial);
    }

    #[test]
    fn the_cache_is_bounded_and_keeps_what_is_used() {
        let (mut cache, now) = (Cache::default(), Instant::now());
        for number in 0..10 * HALF {
            cache.put(number.to_be_bytes().to_vec(), &response(60), now);
            assert!(cache.get(&0_usize.to_be_bytes(), now).is_some(), "{number}");
        }
        assert!(cache.recent.len() + cache.older.len() <= 2 * HALF);
        assert_eq!(cache.get(&1_usize.to_be_bytes(), now), None);
    }
}

//! Responses of resolvers, kept for as long as they may be. Pure.
use crate::relayed::{lifetime, map_ttls};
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
}

impl Cache {
    /// A response with the times to live that are left.
    pub(crate) fn get(&mut self, key: &[u8], now: Instant) -> Option<Vec<u8>> {
        if let Some((key, entry)) = self.older.remove_entry(key) {
            self.insert(key, entry);
        }
        let entry = self.recent.get(key).filter(|entry| now < entry.expires)?;
        let age = now.saturating_duration_since(entry.received).as_secs();
        let age = u32::try_from(age).unwrap_or(u32::MAX);
        let mut response = entry.response.clone();
        map_ttls(&mut response, |ttl| ttl.saturating_sub(age));
        Some(response)
    }

    /// Keeps a response, if it may be kept.
    pub(crate) fn put(&mut self, key: Vec<u8>, response: &[u8], now: Instant) {
        let Some(seconds) = lifetime(response).filter(|_| response.len() <= MAX_LENGTH) else {
            return;
        };
        let expires = now + Duration::from_secs(seconds.into()).min(MAX_LIFETIME);
        self.older.remove(&key);
        self.insert(key, Entry { response: response.to_vec(), received: now, expires });
    }

    fn insert(&mut self, key: Vec<u8>, entry: Entry) {
        if self.recent.len() >= HALF && !self.recent.contains_key(&key) {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(key, entry);
    }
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

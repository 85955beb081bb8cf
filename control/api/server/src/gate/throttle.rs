//! Counts what each user does in a minute. Pure.
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

const WINDOW: Duration = Duration::from_secs(60);
/// Users that are counted. Each has a valid token, certificate or account; beyond it counting begins anew.
const MAX_USERS: usize = 4_096;

pub(super) struct Throttle {
    limit: u32,
    /// When each user's minute began, and its count.
    counts: Mutex<BTreeMap<String, (Instant, u32)>>,
}

impl Throttle {
    pub(super) fn new(limit: u32) -> Throttle {
        Throttle { limit, counts: Mutex::default() }
    }

    /// Counts one. Within the limit it returns how many were beyond it in the user's last minute, once.
    /// Otherwise the error is how many are beyond it now.
    pub(super) fn count(&self, user: &str, now: Instant) -> Result<u32, u32> {
        let mut counts = self.counts.lock();
        if counts.len() > MAX_USERS {
            counts.clear();
        }
        let (began, count) = counts.entry(user.to_owned()).or_insert((now, 0));
        let mut earlier = 0;
        if now.saturating_duration_since(*began) >= WINDOW {
            (earlier, *began, *count) = (count.saturating_sub(self.limit), now, 0);
        }
        *count = count.saturating_add(1);
        if *count <= self.limit { Ok(earlier) } else { Err(*count - self.limit) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_one_user_is_counted_and_leaves_the_others_alone() {
        let (throttle, now) = (Throttle::new(2), Instant::now());
        assert_eq!([(); 4].map(|()| throttle.count("a", now)), [Ok(0), Ok(0), Err(1), Err(2)]);
        assert_eq!(throttle.count("b", now), Ok(0));
        assert_eq!([(); 2].map(|()| throttle.count("a", now + WINDOW)), [Ok(2), Ok(0)]);
    }
}

//! Spaces out the repairs of one object, in case they fail or another program keeps undoing them.
use shoal_common::Backoff;
use std::time::{Duration, Instant};

/// First and longest pause between two repairs.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
const MAX_PAUSE: Duration = Duration::from_secs(16);
/// After this time without a repair, the pauses begin anew.
const CALM: Duration = Duration::from_secs(60);

/// The first repair is immediate, and later ones wait for longer and longer.
#[derive(Debug)]
pub struct RepairPace {
    backoff: Backoff,
    not_before: Option<Instant>,
}

impl Default for RepairPace {
    fn default() -> RepairPace {
        RepairPace { backoff: Backoff::new(FIRST_PAUSE, MAX_PAUSE), not_before: None }
    }
}

impl RepairPace {
    /// Counts a repair if it may happen now, and returns whether it may.
    pub fn admits(&mut self, now: Instant) -> bool {
        if self.not_before.is_some_and(|not_before| now < not_before) {
            return false;
        }
        self.reserve(now);
        true
    }

    /// Counts a repair, and returns how long the caller has to wait before it.
    pub fn reserve(&mut self, now: Instant) -> Duration {
        let not_before = self.not_before.unwrap_or(now);
        if now >= not_before + CALM {
            self.backoff.reset();
        }
        let wait = not_before.saturating_duration_since(now);
        self.not_before = Some(now + wait + self.backoff.advance());
        wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repairs_that_are_undone_become_rarer_until_the_object_is_left_alone() {
        let start = Instant::now();
        let mut pace = RepairPace::default();
        let at = |second| start + Duration::from_secs(second);
        let admitted = Vec::from_iter((0..50).filter(|second| pace.admits(at(*second))));
        assert_eq!(admitted, [0, 1, 2, 4, 8, 16, 32, 48]);
        assert_eq!(pace.reserve(at(200)), Duration::ZERO);
        assert_eq!(pace.reserve(at(200)), FIRST_PAUSE);
    }
}

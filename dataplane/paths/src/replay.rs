//! Recognises challenges that have arrived before.

use crate::message::Challenge;
use std::collections::BTreeSet;

/// Challenges that may overtake one on a slower path. That challenge is dropped if more do.
const WINDOW: usize = 128;

/// The latest challenges of one peer.
///
/// A challenge from an earlier run of the peer passes, because it looks like a restart. That is
/// harmless: only a pong to this node's own fresh challenge changes a path.
#[derive(Default)]
pub(crate) struct ReplayFilter {
    run: u64,
    times: BTreeSet<u64>,
}

impl ReplayFilter {
    pub(crate) fn admit(&mut self, challenge: Challenge) -> bool {
        if self.run != challenge.run {
            self.run = challenge.run;
            self.times.clear();
        }
        if !self.times.insert(challenge.time) {
            return false;
        }
        self.times.len() <= WINDOW || self.times.pop_first() != Some(challenge.time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_challenge_passes_once_even_after_it_has_left_the_window() {
        let mut filter = ReplayFilter::default();
        let mut admit = |time| filter.admit(Challenge { run: 1, time, path: 0 });
        assert!(admit(1) && admit(0), "challenges may be reordered");
        assert!((2..1_000).all(&mut admit));
        assert!(!(0..1_000).any(admit));
    }
}

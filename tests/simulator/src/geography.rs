//! The round trips that heartbeats and probes show. They do not slow the simulated network.
use crate::{
    rng::Rng,
    time::{Ns, ns},
};
use std::time::Duration;

/// A queue on all lines fills once in this time.
const CONGESTION_PERIOD: Duration = Duration::from_secs(900);

/// Where the hosts are, and what disturbs measurements between them.
#[derive(Clone, Debug, Default)]
pub struct Geography {
    /// For each host. The round trip between two is the difference of their positions.
    pub positions: Vec<Duration>,
    /// Each measurement takes up to this much longer.
    pub jitter: Duration,
    /// Measurements out of a thousand that are held up by a further 20 to 500 ms.
    pub spikes: u64,
    /// Measurements out of a thousand without a result.
    pub losses: u64,
    /// For this long at the end of every quarter of an hour, all measurements are held up like that.
    pub congestion: Duration,
}

/// A geography with its random numbers.
pub(crate) struct Lines {
    geography: Geography,
    rng: Rng,
}

impl Lines {
    pub(crate) fn new(geography: Geography, seed: u64) -> Lines {
        Lines { geography, rng: Rng::new(seed) }
    }

    /// One measurement between two hosts.
    pub(crate) fn round_trip(&mut self, one: usize, other: usize, now: Ns) -> Option<Duration> {
        let Geography { positions, jitter, spikes, losses, congestion } = &self.geography;
        if self.rng.chance(*losses) {
            return None;
        }
        let mut round_trip = positions[one].abs_diff(positions[other]);
        round_trip += Duration::from_nanos(self.rng.between(0, ns(*jitter)));
        let is_congested = now % ns(CONGESTION_PERIOD) >= ns(CONGESTION_PERIOD - *congestion);
        if is_congested || self.rng.chance(*spikes) {
            round_trip += Duration::from_millis(self.rng.between(20, 500));
        }
        Some(round_trip)
    }
}

//! When traffic is worth a probe. Probes follow the traffic, so an idle path needs no timer.

use std::time::{Duration, Instant};

/// Time between the probes of a path that is near or has little traffic.
pub(crate) const SLOW_INTERVAL: Duration = Duration::from_millis(500);
/// Bytes that pay for an earlier probe. Probes then take at most 2 % of a line.
pub(crate) const BYTES_PER_PROBE: u64 = 6_000;

/// Counts what one thread sends to one peer.
#[derive(Debug, Default)]
pub struct Cadence {
    bytes: u64,
    last: Option<Instant>,
}

impl Cadence {
    /// Returns whether to call [`Shaper::poll_probe`](crate::Shaper::poll_probe). `interval` is the
    /// path's [`Shaper::probe_interval`](crate::Shaper::probe_interval).
    #[inline]
    pub fn handle_sent(&mut self, bytes: usize, interval: Option<Duration>, now: Instant) -> bool {
        self.bytes += bytes as u64;
        let pause = match interval {
            Some(interval) if self.bytes >= BYTES_PER_PROBE => interval,
            _ => SLOW_INTERVAL,
        };
        if self.last.is_some_and(|last| now < last + pause) {
            return false;
        }
        *self = Cadence { bytes: 0, last: Some(now) };
        true
    }
}

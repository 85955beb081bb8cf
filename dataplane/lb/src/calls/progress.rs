//! Derives the results of connections from successive readings of one entry's counters. Pure.
use shoal_maps::CallStats;

/// A handshake has failed if it is incomplete in this many readings. That allows for one lost SYN.
const HANDSHAKE_READINGS: usize = 3;
/// An entry without changes in this many readings makes room for other destinations.
const IDLE_READINGS: u32 = 10;

/// Connections by their result.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ConnectionCounts {
    /// The handshake completed.
    pub established: u64,
    /// The destination refused, was unreachable, or did not respond in time.
    pub failed: u64,
    /// A network policy rejected the connection.
    pub denied: u64,
}

#[derive(Debug, Default)]
pub(super) struct Progress {
    last: CallStats,
    /// Attempts without a completed handshake, at each of the last readings.
    incomplete: [u64; HANDSHAKE_READINGS],
    unchanged_readings: u32,
}

impl Progress {
    pub(super) fn advance(&mut self, stats: CallStats) -> ConnectionCounts {
        let failed_before = self.failed();
        self.incomplete.rotate_right(1);
        self.incomplete[0] = stats.attempts.saturating_sub(stats.established);
        let last = std::mem::replace(&mut self.last, stats);
        self.unchanged_readings = if stats == last { self.unchanged_readings + 1 } else { 0 };
        ConnectionCounts {
            established: stats.established.saturating_sub(last.established),
            failed: self.failed().saturating_sub(failed_before),
            denied: stats.denied.saturating_sub(last.denied),
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.unchanged_readings >= IDLE_READINGS
    }

    fn failed(&self) -> u64 {
        self.incomplete.into_iter().min().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The failures at each reading of attempts and completed handshakes.
    fn failures<const N: usize>(readings: [[u64; 2]; N]) -> [u64; N] {
        let mut progress = Progress::default();
        readings.map(|[attempts, established]| {
            progress.advance(CallStats { attempts, established, denied: 0 }).failed
        })
    }

    #[test]
    fn a_handshake_with_a_lost_syn_is_no_failure() {
        assert_eq!(failures([[1, 0], [1, 0], [1, 1], [1, 1]]), [0; 4]);
    }

    #[test]
    fn later_successes_do_not_hide_a_failure_and_it_counts_once() {
        assert_eq!(failures([[2, 0], [52, 50], [105, 100], [152, 150]]), [0, 0, 2, 0]);
    }
}

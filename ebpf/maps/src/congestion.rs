//! Decides when a distant connection leaves BBR, and when it returns.
//!
//! BBR keeps about two empty round trips of data in flight. If other traffic fills a modem's long buffer,
//! that is a small part of the queue, and the connection starves. CUBIC competes for the buffer, so the
//! connection uses CUBIC for as long as that queue stands.

/// A peer is distant if no round trip is shorter, µs.
pub const DISTANT_US: u32 = 5_000;
/// BBR's own queue stays below this multiple of the shortest round trip.
const OWN_QUEUE: u32 = 2;
/// A shorter queue may be jitter or a delayed acknowledgement, µs.
const MIN_QUEUE_US: u32 = 50_000;
/// The queue counts as gone at this fraction of the length at which it counted as standing.
const HYSTERESIS: u32 = 3;
/// How long all round trips must call for the other algorithm, ns. A spike is shorter. After a longer wait,
/// the other traffic would already hold most of the buffer.
const PERSISTENCE: u64 = 500_000_000;

/// A congestion control that Shoal chooses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Congestion {
    /// Copes with random loss, and keeps the queue short.
    Bbr,
    /// Gets its share of a full buffer.
    Cubic,
}

/// What TCP has measured of a connection, µs.
#[derive(Clone, Copy, Debug)]
pub struct RoundTrips {
    /// The shortest one.
    pub shortest: u32,
    /// The moving average.
    pub smoothed: u32,
}

/// Value of map `QUEUE_WATCHES` (socket storage), for a connection that Shoal has switched to BBR.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct QueueWatch {
    /// Since when all round trips have called for the other algorithm, ns. Zero if the last one has not.
    unsuited_since: u64,
    /// One while the connection uses CUBIC.
    competes: u32,
    padding: u32,
}

impl QueueWatch {
    /// Returns the algorithm to switch to, if any. `now` is in ns.
    #[inline(always)]
    pub fn handle_round_trip(&mut self, round_trips: RoundTrips, now: u64) -> Option<Congestion> {
        let queue = round_trips.smoothed.saturating_sub(round_trips.shortest);
        let standing = round_trips.shortest.saturating_mul(OWN_QUEUE).max(MIN_QUEUE_US);
        let competes = self.competes != 0;
        let is_suited = if competes { queue >= standing / HYSTERESIS } else { queue <= standing };
        if is_suited {
            self.unsuited_since = 0;
            return None;
        }
        if self.unsuited_since == 0 {
            self.unsuited_since = now;
        }
        if now.saturating_sub(self.unsuited_since) < PERSISTENCE {
            return None;
        }
        self.unsuited_since = 0;
        self.competes = u32::from(!competes);
        Some(if competes { Congestion::Bbr } else { Congestion::Cubic })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Gives the watch a round trip every 100 ms for 2 s. Returns after how many ms it switches, and to what.
    fn run(
        watch: &mut QueueWatch,
        shortest_ms: u32,
        pattern_ms: &[u32],
    ) -> Option<(u64, Congestion)> {
        (0..20).zip(pattern_ms.iter().cycle()).find_map(|(step, smoothed_ms)| {
            let round_trips =
                RoundTrips { shortest: shortest_ms * 1_000, smoothed: smoothed_ms * 1_000 };
            let switch = watch.handle_round_trip(round_trips, (step + 1) * 100_000_000)?;
            Some((step * 100, switch))
        })
    }

    #[test]
    fn a_standing_queue_leads_to_cubic_until_most_of_it_is_gone() {
        let mut watch = QueueWatch::default();
        assert_eq!(run(&mut watch, 30, &[300]), Some((500, Congestion::Cubic)));
        assert_eq!(run(&mut watch, 30, &[300]), None);
        assert_eq!(run(&mut watch, 30, &[70]), None);
        assert_eq!(run(&mut watch, 30, &[40]), Some((500, Congestion::Bbr)));
    }

    #[test]
    fn bbr_stays_despite_its_own_queue_delayed_acknowledgements_and_spikes() {
        assert_eq!(run(&mut QueueWatch::default(), 150, &[400]), None);
        assert_eq!(run(&mut QueueWatch::default(), 6, &[46]), None);
        assert_eq!(run(&mut QueueWatch::default(), 30, &[300, 300, 300, 300, 40]), None);
    }
}

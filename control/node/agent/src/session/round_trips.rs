//! Measures how long a session's heartbeats take. Both ends wait longer on a slow line.
use shoal_rpc::{Heartbeat, HeartbeatAck, MAX_SILENT_PEERS};
use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};
use tokio::time::Instant;

pub(super) struct RoundTrips {
    began: Instant,
    last_ms: AtomicU32,
}

impl RoundTrips {
    pub(super) fn new() -> RoundTrips {
        RoundTrips { began: Instant::now(), last_ms: AtomicU32::new(0) }
    }

    pub(super) fn heartbeat(&self, silent_peers: &BTreeSet<String>) -> Heartbeat {
        Heartbeat {
            sent_ms: self.clock(),
            round_trip_ms: self.last_ms.load(Ordering::Relaxed),
            silent_peers: silent_peers.iter().take(MAX_SILENT_PEERS).cloned().collect(),
        }
    }

    /// Returns the round trip, unless the manager was not asked.
    pub(super) fn handle_ack(&self, ack: HeartbeatAck) -> Option<Duration> {
        if ack.sent_ms == 0 {
            return None;
        }
        let millis = self.clock().wrapping_sub(ack.sent_ms);
        // To the leader, 0 means that nothing has been measured yet.
        self.last_ms.store(millis.max(1), Ordering::Relaxed);
        Some(Duration::from_millis(millis.into()))
    }

    /// Milliseconds, which wrap after 49 days.
    fn clock(&self) -> u32 {
        (self.began.elapsed().as_millis() as u32).wrapping_add(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_next_heartbeat_reports_the_round_trip_even_when_the_clock_wraps() {
        let trips = RoundTrips::new();
        for _ in 0..2 {
            let sent_ms = trips.heartbeat(&BTreeSet::new()).sent_ms;
            tokio::time::advance(Duration::from_secs(2)).await;
            assert_eq!(trips.handle_ack(HeartbeatAck { sent_ms }), Some(Duration::from_secs(2)));
            assert_eq!(trips.handle_ack(HeartbeatAck::default()), None);
            assert_eq!(trips.heartbeat(&BTreeSet::new()).round_trip_ms, 2_000);
            tokio::time::advance(Duration::from_millis(u64::from(u32::MAX) - 3_000)).await;
        }
    }
}

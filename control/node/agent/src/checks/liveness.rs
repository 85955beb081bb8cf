//! Decides whether the other end of a relay's link is alive. Pure.
//!
//! A node sends a ping only after the pong to its previous one, so a slow relay gets fewer pings.
//! Each ping or pong thus proves that its sender lived after the previous one had arrived. The first
//! one after a gap proves nothing recent: it may have waited in a buffer while its sender died.
use std::time::Duration;

pub(super) const PING_INTERVAL: Duration = Duration::from_secs(1);
pub(super) const LATE_AFTER: Duration = Duration::from_secs(2);
/// A late link stays open for this long, since a new handshake would add to an overload.
pub(super) const DEAD_AFTER: Duration = Duration::from_secs(30);

/// Times count from the link's start.
#[derive(Default)]
pub(super) struct Liveness {
    heard_at: Duration,
    had_gap: bool,
}

impl Liveness {
    /// Takes a ping or a pong.
    pub(super) fn handle_beat(&mut self, now: Duration) {
        self.had_gap = now >= self.heard_at + LATE_AFTER;
        self.heard_at = now;
    }

    pub(super) fn is_late(&self, now: Duration) -> bool {
        self.had_gap || now >= self.heard_at + LATE_AFTER
    }

    pub(super) fn is_dead(&self, now: Duration) -> bool {
        now >= self.heard_at + DEAD_AFTER
    }

    pub(super) fn poll_timeout(&self, now: Duration) -> Duration {
        self.heard_at + if self.is_late(now) { DEAD_AFTER } else { LATE_AFTER }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ping_that_waited_in_a_buffer_does_not_revive_its_sender() {
        let mut liveness = Liveness::default();
        for (second, is_late) in [(1, false), (2, false), (9, true), (10, false)] {
            let now = Duration::from_secs(second);
            liveness.handle_beat(now);
            assert_eq!(liveness.is_late(now), is_late, "at {now:?}");
        }
    }
}

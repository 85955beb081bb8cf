//! Decides when an interrupted transfer tries again.
use crate::Backoff;
use std::time::{Duration, Instant};

/// A transfer fails after this long without progress. A modem reconnects or reboots within it, and
/// other work may be waiting for the transfer to end.
pub const MAX_OUTAGE: Duration = Duration::from_secs(600);
/// How long the passive end keeps an interrupted transfer. The active end may notice the outage
/// minutes later, and then tries for [`MAX_OUTAGE`].
pub const RETENTION: Duration = Duration::from_secs(MAX_OUTAGE.as_secs() + 300);
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// An attempt is cheap, so a line that has returned is idle for at most this long.
const MAX_PAUSE: Duration = Duration::from_secs(15);

/// The attempts of one transfer.
#[derive(Debug, Default)]
pub struct Resumption(Option<Outage>);

#[derive(Debug)]
struct Outage {
    since: Instant,
    /// Bytes that had arrived by then.
    done: u64,
    backoff: Backoff,
}

impl Resumption {
    /// Call this after each failed attempt, with the bytes that have arrived in total. Returns the
    /// pause before the next attempt, or `None` after [`MAX_OUTAGE`] without progress.
    pub fn next_pause(&mut self, done: u64, now: Instant) -> Option<Duration> {
        self.0.take_if(|outage| done > outage.done);
        let outage = self.0.get_or_insert_with(|| Outage {
            since: now,
            done,
            backoff: Backoff::new(FIRST_PAUSE, MAX_PAUSE),
        });
        if now.saturating_duration_since(outage.since) >= MAX_OUTAGE {
            return None;
        }
        Some(outage.backoff.advance_with_jitter())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_backs_off_and_gives_up_only_after_a_long_time_without_progress() {
        let mut resumption = Resumption::default();
        let mut now = Instant::now();
        for done in [100, 101] {
            let began = now;
            let mut pauses = Vec::new();
            while let Some(pause) = resumption.next_pause(done, now) {
                pauses.push(pause);
                now += pause;
            }
            assert!((MAX_OUTAGE..=MAX_OUTAGE + MAX_PAUSE).contains(&(now - began)));
            assert!(pauses[0] <= FIRST_PAUSE);
            assert!(pauses[4..].iter().all(|pause| *pause >= MAX_PAUSE / 2));
        }
    }
}

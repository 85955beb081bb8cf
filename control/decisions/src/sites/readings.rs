//! The measurements of one node from one landmark.
//!
//! Load and queues only ever add delay. So one short round trip proves that a node is near, but it
//! takes several long ones to prove that it is far.
use shoal_model::{SAME_SITE, Timestamp};
use std::time::Duration;

/// A node leaves its site only beyond this round trip. The gap to [`SAME_SITE`] absorbs jitter.
const LEAVING: Duration = Duration::from_millis(15);
/// How long every measurement has to confirm that a path has become longer.
const PATIENCE: Duration = Duration::from_secs(600);
/// Measurements in a row that make a new node far from a landmark.
const FAR_STREAK: u32 = 2;
/// Measurements in a row without a response that do the same.
const SILENT_STREAK: u32 = 3;
/// The time between two measurements of a path.
const REFRESH: Duration = Duration::from_secs(300);
/// The same while the path may have become longer.
const DOUBTFUL_REFRESH: Duration = Duration::from_secs(60);
/// The pause after a measurement without a result. It doubles up to [`REFRESH`].
const FIRST_RETRY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Readings {
    /// When the last measurement has ended.
    tried: Timestamp,
    /// Measurements in a row without a result.
    failures: u32,
    /// How many of those the landmark has made, so that the path is to blame.
    silences: u32,
    /// Results in a row above [`SAME_SITE`].
    far_streak: u32,
    /// When the first of them came.
    far_since: Option<Timestamp>,
    /// The shortest round trip since the path last became longer.
    shortest: Option<Duration>,
    /// The results since the last one that agreed with `shortest`.
    longer: Option<Longer>,
    /// Since when all results are above [`LEAVING`].
    away_since: Option<Timestamp>,
    /// When the first result came, and the last.
    first_measured: Option<Timestamp>,
    measured: Timestamp,
}

#[derive(Clone, Copy, Debug)]
struct Longer {
    since: Timestamp,
    shortest: Duration,
}

impl Readings {
    pub(super) fn handle_round_trip(&mut self, round_trip: Duration, now: Timestamp) {
        self.tried = now;
        self.first_measured.get_or_insert(now);
        self.measured = now;
        self.failures = 0;
        self.silences = 0;
        self.far_streak =
            if round_trip > SAME_SITE { self.far_streak.saturating_add(1) } else { 0 };
        self.far_since = if self.far_streak > 0 { self.far_since.or(Some(now)) } else { None };
        self.away_since = if round_trip > LEAVING { self.away_since.or(Some(now)) } else { None };
        let shortest = self.shortest.map_or(round_trip, |shortest| shortest.min(round_trip));
        self.shortest = Some(shortest);
        if round_trip <= (shortest + shortest / 2).max(LEAVING) {
            self.longer = None;
            return;
        }
        let longer = self.longer.get_or_insert(Longer { since: now, shortest: round_trip });
        longer.shortest = longer.shortest.min(round_trip);
        if now.since(longer.since) >= PATIENCE {
            self.shortest = Some(longer.shortest);
            self.longer = None;
        }
    }

    /// The node has not responded to the landmark.
    pub(super) fn handle_silence(&mut self, now: Timestamp) {
        self.silences = self.silences.saturating_add(1);
        self.handle_failure(now);
    }

    /// The landmark could not measure.
    pub(super) fn handle_failure(&mut self, now: Timestamp) {
        self.tried = now;
        self.failures = self.failures.saturating_add(1);
    }

    /// When the path is measured again. `is_own`: the node is in the landmark's site.
    pub(super) fn due(&self, is_own: bool) -> Timestamp {
        let pause = if self.failures > 0 {
            FIRST_RETRY.saturating_mul(2_u32.saturating_pow(self.failures - 1)).min(REFRESH)
        } else if !is_own && self.far_streak > 0 && self.far_streak < FAR_STREAK {
            Duration::ZERO
        } else if self.is_doubtful(is_own) {
            DOUBTFUL_REFRESH
        } else {
            REFRESH
        };
        self.tried.after(pause)
    }

    /// Frequent measurements are more likely to find a gap in the load.
    fn is_doubtful(&self, is_own: bool) -> bool {
        let may_be_far = if is_own {
            self.away_since.is_some()
        } else {
            self.far_since.is_some() && !self.has_stayed_far()
        };
        may_be_far || self.longer.is_some()
    }

    /// The length of the path without jitter.
    pub(super) fn round_trip(&self) -> Option<Duration> {
        self.shortest
    }

    /// Whether [`round_trip`](Self::round_trip) has been measured for too long to be due to load.
    pub(super) fn is_settled(&self) -> bool {
        self.first_measured.is_some_and(|first| self.measured.since(first) >= PATIENCE)
    }

    /// Whether the last result was a round trip within one site.
    pub(super) fn is_near(&self) -> bool {
        self.shortest.is_some() && self.far_streak == 0
    }

    /// `has_slow_heartbeats` stands for one measurement, if the other is far beyond any doubt.
    pub(super) fn is_far(&self, has_slow_heartbeats: bool) -> bool {
        self.far_streak >= FAR_STREAK || has_slow_heartbeats && self.away_since.is_some()
    }

    /// Whether the node has been far for longer than load would explain.
    pub(super) fn has_stayed_far(&self) -> bool {
        self.far_since.is_some_and(|since| self.measured.since(since) >= PATIENCE)
    }

    pub(super) fn is_unreachable(&self) -> bool {
        self.silences >= SILENT_STREAK
    }

    /// Whether a member of the landmark's site is no longer there.
    pub(super) fn has_left(&self) -> bool {
        self.away_since.is_some_and(|since| self.measured.since(since) >= PATIENCE)
    }
}

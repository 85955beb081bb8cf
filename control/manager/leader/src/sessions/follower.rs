//! Whether the supervisor of a node without a daemon keeps up with its tables. Pure.
use std::time::Duration;
use tokio::time::Instant;

/// Versions of the state in a supervisor's session.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// The newest one that was sent.
    sent: Option<u64>,
    /// The one that it must apply next. In a busy cluster it may never have the newest.
    awaited: Option<u64>,
    kept_up: Option<Instant>,
}

impl Progress {
    pub(super) fn handle_sent(&mut self, version: u64) {
        self.sent = Some(version);
        self.awaited.get_or_insert(version);
    }

    /// Handles any message of the supervisor, which has applied this version.
    pub(super) fn handle_message(&mut self, applied: u64, now: Instant) {
        if self.awaited.is_some_and(|awaited| applied >= awaited) {
            (self.awaited, self.kept_up) = (self.sent, Some(now));
        }
    }

    pub(super) fn keeps_up(&self, patience: Duration, now: Instant) -> bool {
        self.kept_up.is_some_and(|at| now.duration_since(at) < patience)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_count_only_while_tables_are_applied() {
        let (mut progress, start) = (Progress::default(), Instant::now());
        for (second, sent, applied, expected) in [
            (0, 5, 4, false),
            (1, 6, 5, true),
            (5, 7, 6, true),
            (6, 7, 6, true),
            (9, 7, 6, false),
            (10, 7, 7, true),
        ] {
            let now = start + Duration::from_secs(second);
            progress.handle_sent(sent);
            progress.handle_message(applied, now);
            assert_eq!(progress.keeps_up(Duration::from_secs(3), now), expected, "{second}");
        }
    }
}

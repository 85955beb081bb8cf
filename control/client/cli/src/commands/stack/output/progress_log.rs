//! Decides when a pipe gets a line of progress. Pure.

use super::board::Board;
use std::time::{Duration, Instant};

/// Minimum time before the first line, and between two lines.
const INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct ProgressLog {
    last_line: String,
    /// Set by the first poll, so that the time for builds and uploads does not count.
    due: Option<Instant>,
}

impl ProgressLog {
    pub(super) fn poll_line(&mut self, board: &Board, now: Instant) -> Option<&str> {
        if now < *self.due.get_or_insert(now + INTERVAL) {
            return None;
        }
        self.due = Some(now + INTERVAL);
        let line = board.log_line();
        if line == self.last_line {
            return None;
        }
        self.last_line = line;
        Some(&self.last_line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_rollout_gets_a_line_and_none_is_repeated() {
        let mut log = ProgressLog::default();
        let mut board = Board::default();
        board.set("web", "starting", false);
        let after_build = Instant::now() + INTERVAL * 9;
        assert_eq!(log.poll_line(&board, after_build), None);
        let line = log.poll_line(&board, after_build + INTERVAL);
        assert_eq!(line, Some("0 of 1 services ready; web: starting"));
        assert_eq!(log.poll_line(&board, after_build + INTERVAL * 2), None);
    }
}

//! Says how far a test run is, while its programs are still running.

use crate::durations::Ended;
use std::time::{Duration, Instant};

/// Time between two lines, unless a test fails.
const INTERVAL: Duration = Duration::from_secs(10);

/// Counts of the tests whose programs have been built.
#[derive(Default)]
pub(crate) struct Progress {
    pub(crate) planned: usize,
    pub(crate) done: usize,
    pub(crate) failed: u64,
    shown_at: Option<Instant>,
}

impl Progress {
    /// Counts a result. Returns a line if one is due.
    pub(crate) fn count(&mut self, test: &Ended<'_>, now: Instant) -> Option<String> {
        self.done += 1;
        if test.has_failed {
            self.failed += 1;
            return Some(format!("{}; just failed: {}", self.line(now), test.name));
        }
        let is_due = self.shown_at.is_none_or(|shown_at| now >= shown_at + INTERVAL);
        is_due.then(|| self.line(now))
    }

    pub(crate) fn line(&mut self, now: Instant) -> String {
        self.shown_at = Some(now);
        let left = self.planned.saturating_sub(self.done);
        format!("progress: {} done, {left} left, {} failed so far", self.done, self.failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_shown_at_once_and_other_results_at_intervals() {
        let start = Instant::now();
        let mut progress = Progress { planned: 5, ..Progress::default() };
        let mut count = |has_failed, now| progress.count(&Ended { name: "a::b", has_failed }, now);
        assert_eq!(count(false, start).unwrap(), "progress: 1 done, 4 left, 0 failed so far");
        assert_eq!(count(false, start), None);
        assert!(count(true, start).unwrap().ends_with("1 failed so far; just failed: a::b"));
        assert!(count(false, start + INTERVAL).unwrap().contains("4 done, 1 left"));
    }
}

//! Durations of single tests, from the times at which the lines of their program's output arrive.

use std::time::{Duration, Instant};

/// Measures tests that run one at a time. Each lasts from the end of the previous one to its own
/// end. The first one includes what the program does before, such as starting the shared cluster.
pub(crate) struct Stopwatch {
    /// When the last test ended.
    since: Instant,
    /// The test whose result is still to come.
    running: Option<String>,
    /// Duration and name of each test so far.
    pub(crate) tests: Vec<(Duration, String)>,
}

/// A test whose result was just printed.
pub(crate) struct Ended<'a> {
    pub(crate) name: &'a str,
    pub(crate) has_failed: bool,
}

impl Stopwatch {
    pub(crate) fn start(now: Instant) -> Self {
        Self { since: now, running: None, tests: Vec::new() }
    }

    /// Takes a line of the output. A program that a test calls may print between a test's name and
    /// its result, so that the result is on a later line.
    pub(crate) fn take(&mut self, line: &str, now: Instant) -> Option<Ended<'_>> {
        if let Some((name, _)) =
            line.strip_prefix("test ").and_then(|line| line.split_once(" ... "))
        {
            self.running = Some(name.trim_end().to_owned());
        }
        let has_failed = line.ends_with("FAILED");
        if !has_failed && !line.ends_with("ok") {
            return None;
        }
        self.tests.push((now.duration_since(self.since), self.running.take()?));
        self.since = now;
        self.tests.last().map(|(_, name)| Ended { name, has_failed })
    }
}

#[cfg(test)]
mod tests;

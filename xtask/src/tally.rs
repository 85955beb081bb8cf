//! Counts and sums up the results of checks and tests.

use crate::suites::Item;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// How many of the slowest parts are listed.
const MAX_LISTED: usize = 20;

/// Results so far.
#[derive(Default)]
pub(crate) struct Tally {
    pub(crate) passed: u64,
    pub(crate) failed: u64,
    /// One line for each part that did not run, with the reason.
    pub(crate) skipped: Vec<String>,
    /// One line for each test that failed, and for each fault that a check found without printing it.
    pub(crate) failures: Vec<String>,
    /// Place and message of the panic of each test that failed.
    pub(crate) causes: Vec<String>,
    /// Duration and name of each part.
    times: Vec<(Duration, String)>,
    /// What each test has cost in this run.
    pub(crate) costs: BTreeMap<Item, Duration>,
}

impl Tally {
    /// Records the duration of a part since `start`.
    pub(crate) fn took(&mut self, start: Instant, what: &str) {
        self.times.push((start.elapsed(), what.to_owned()));
    }

    /// Adds the results of checks that ran at the same time.
    pub(crate) fn merge(&mut self, other: Tally) {
        self.passed += other.passed;
        self.failed += other.failed;
        self.skipped.extend(other.skipped);
        self.failures.extend(other.failures);
        self.causes.extend(other.causes);
        self.times.extend(other.times);
        self.costs.extend(other.costs);
    }

    /// Counts a check, which passes if it found no fault.
    pub(crate) fn check(&mut self, faults: Vec<String>) {
        if faults.is_empty() {
            self.passed += 1;
        } else {
            self.failed += 1;
        }
        self.failures.extend(faults);
    }

    /// Takes the lines in which `xtask/runner` and the tests have reported skips, and returns the
    /// number of skipped tests. Rust's harness has counted a test that returned early as passed.
    pub(crate) fn count_skips(&mut self, reported: &str) -> u64 {
        let mut not_started = 0;
        let mut unfinished = BTreeSet::new();
        for line in reported.lines() {
            if let Some(rest) = line.strip_prefix("the rest of ") {
                unfinished.extend(rest.split(": ").next());
            } else if let Some((count, _)) = line.split_once(" skipped in ") {
                not_started += count.parse::<u64>().unwrap_or_default();
            }
            self.skipped.push(line.to_owned());
        }
        unfinished.retain(|test| !self.failures.iter().any(|line| line.ends_with(test)));
        let unfinished = unfinished.len() as u64;
        self.passed = self.passed.saturating_sub(unfinished);
        not_started + unfinished
    }

    /// Returns the total duration and the slowest parts, in seconds. Parts run concurrently.
    pub(crate) fn longest(&self, all: Duration) -> String {
        format!("seconds: {} in total; slowest: {}", all.as_secs(), slowest(&self.times))
    }
}

fn slowest(times: &[(Duration, String)]) -> String {
    let mut times: Vec<_> = times.iter().collect();
    times.sort_by(|a, b| b.cmp(a));
    let slowest = times.iter().take(MAX_LISTED);
    let slowest = slowest.map(|(time, what)| format!("{what} {}", time.as_secs()));
    slowest.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_that_took_longest_are_named_first() {
        let times = [(3, "a"), (20, "b"), (1, "c")];
        let times = times.map(|(time, what)| (Duration::from_secs(time), what.to_owned()));
        let tally = Tally { times: times.into(), ..Tally::default() };
        let line = tally.longest(Duration::from_secs(21));
        assert_eq!(line, "seconds: 21 in total; slowest: b 20, a 3, c 1");
    }

    #[test]
    fn a_test_that_returned_early_counts_once_as_skipped_and_not_as_passed() {
        let mut tally = Tally { passed: 5, ..Tally::default() };
        let reported = "2 skipped in tests (cluster): no root\n\
            the rest of a::b: one part: no browser\nthe rest of a::b: another: no browser\n";
        assert_eq!(tally.count_skips(reported), 3);
        assert_eq!(tally.passed, 4);
    }

    #[test]
    fn results_of_checks_beside_the_build_are_added() {
        let mut tally = Tally { passed: 3, failed: 1, ..Tally::default() };
        let skipped = vec!["advisories".to_owned()];
        tally.merge(Tally { passed: 2, failed: 1, skipped, ..Tally::default() });
        assert_eq!((tally.passed, tally.failed, tally.skipped.len()), (5, 2, 1));
    }
}

//! Reads `xtask/suites.txt`, which says when each cluster test runs and how long it takes.

use crate::{test::TestProgram, test_runs};

const TABLE: &str = include_str!("../suites.txt");
/// The duration of a test that the table does not list.
const USUAL_SECONDS: usize = 3;

/// When a test runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Suite {
    /// In `cargo xtask test`.
    Quick,
    /// With `--slow`.
    Slow,
    /// With `--slow`, while no other test runs.
    Alone,
}

struct Entry<'a> {
    suite: Suite,
    seconds: usize,
    test: &'a str,
}

impl<'a> Entry<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let mut words = line.split_whitespace();
        let suite = match words.next()? {
            "quick" => Suite::Quick,
            "slow" => Suite::Slow,
            "alone" => Suite::Alone,
            _ => return None,
        };
        Some(Self { suite, seconds: words.next()?.parse().ok()?, test: words.next()? })
    }

    fn find(table: &'a str, test: &str) -> Option<Self> {
        let candidates = table.lines().filter(|line| line.ends_with(test));
        candidates.filter_map(Self::parse).find(|entry| entry.test == test)
    }
}

pub(crate) fn of(test: &str) -> Suite {
    Entry::find(TABLE, test).map_or(Suite::Quick, |entry| entry.suite)
}

pub(crate) fn seconds(test: &str) -> usize {
    Entry::find(TABLE, test).map_or(USUAL_SECONDS, |entry| entry.seconds)
}

/// Checks that each line names a test, and that each feature has a test in the quick suite.
pub(crate) fn faults(multi_node: &[TestProgram]) -> anyhow::Result<Vec<String>> {
    let mut tests = Vec::new();
    for program in multi_node {
        tests.extend(test_runs::list(program, None)?);
    }
    Ok(faults_in(TABLE, &tests))
}

fn faults_in(table: &str, tests: &[String]) -> Vec<String> {
    let has_quick_test = |wanted: &str| {
        let mut own = tests.iter().filter(|test| module(test) == wanted);
        own.any(|test| Entry::find(table, test).is_none_or(|entry| entry.suite == Suite::Quick))
    };
    let mut faults = Vec::new();
    for line in table.lines() {
        if line.is_empty() || line.starts_with('#') || line.starts_with("extends ") {
            continue;
        }
        match Entry::parse(line) {
            Some(entry) if tests.iter().any(|test| test == entry.test) => {
                let feature = feature(table, module(entry.test));
                if !has_quick_test(feature) {
                    faults.push(format!("xtask/suites.txt: `{feature}` has no quick test"));
                }
            }
            _ => faults.push(format!("xtask/suites.txt: no test matches `{line}`")),
        }
    }
    faults.dedup();
    faults
}

fn module(test: &str) -> &str {
    test.rsplit_once("::").map_or(test, |(module, _)| module)
}

/// Returns the module that has the quick tests of this module's feature.
fn feature<'a>(table: &'a str, module: &'a str) -> &'a str {
    for line in table.lines().filter_map(|line| line.strip_prefix("extends ")) {
        let mut words = line.split_whitespace();
        if let Some(feature) = words.next()
            && words.any(|word| word == module)
        {
            return feature;
        }
    }
    module
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(table: &str) -> Vec<String> {
        faults_in(table, &["a::short", "a::long", "b::long"].map(str::to_owned))
    }

    #[test]
    fn each_feature_keeps_a_quick_test() {
        assert!(check("slow 30 a::long").is_empty());
        assert_eq!(check("slow 30 b::long"), ["xtask/suites.txt: `b` has no quick test"]);
        assert!(check("extends a b\nalone 30 b::long").is_empty());
    }

    #[test]
    fn a_stale_or_malformed_line_is_a_fault() {
        assert_eq!(check("# A comment.\n\nslow 30 a::gone\nlate 30 a::long").len(), 2);
    }
}

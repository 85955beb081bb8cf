//! Reads `xtask/suites.txt`, which records the suite and the cost of all tests, and checks the budgets.

use anyhow::{Context as _, ensure};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

const FILE: &str = "xtask/suites.txt";
/// The costs are recorded on two cores, where this many runs share the machine.
const RUNS_AT_A_TIME: u64 = 3;

/// The budgets are fixed, so that the commands do not grow with every feature.
const BUDGETS: [Budget; 3] = [
    Budget { command: "cargo xtask test", suites: &[Suite::Quick], seconds: 1_200 },
    Budget { command: "--slow", suites: &[Suite::Slow, Suite::Alone], seconds: 5_100 },
    Budget { command: "--long", suites: &[Suite::Long], seconds: 2_700 },
];

struct Budget {
    command: &'static str,
    suites: &'static [Suite],
    seconds: u64,
}

/// When a test runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Suite {
    /// In `cargo xtask test`.
    Quick,
    /// With `--slow`.
    Slow,
    /// With `--slow`, while no other test runs.
    Alone,
    /// Only with `--long`.
    Long,
}

impl Suite {
    pub(crate) const ALL: [Self; 4] = [Self::Quick, Self::Slow, Self::Alone, Self::Long];

    fn name(self) -> &'static str {
        match self {
            Self::Quick => "quick",
            Self::Slow => "slow",
            Self::Alone => "alone",
            Self::Long => "long",
        }
    }
}

/// What has a line in the table.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Item {
    /// All tests of a program without a cluster, since they run side by side.
    Program {
        directory: String,
        program: String,
    },
    ClusterTest {
        program: String,
        test: String,
    },
}

impl Item {
    fn parse(words: &[&str]) -> Option<Self> {
        match *words {
            [directory, program] => {
                Some(Self::Program { directory: directory.into(), program: program.into() })
            }
            [name] => {
                let (program, test) = name.split_once('/')?;
                Some(Self::ClusterTest { program: program.into(), test: test.into() })
            }
            _ => None,
        }
    }
}

impl fmt::Display for Item {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Program { directory, program } => write!(formatter, "{directory} {program}"),
            Self::ClusterTest { program, test } => write!(formatter, "{program}/{test}"),
        }
    }
}

#[derive(Clone, Copy)]
struct Entry {
    suite: Suite,
    cost: Duration,
}

/// The table. It displays as its file.
pub(crate) struct Suites {
    comments: Vec<String>,
    entries: BTreeMap<Item, Entry>,
}

impl Suites {
    pub(crate) fn read() -> anyhow::Result<Self> {
        Self::parse(include_str!("../suites.txt"))
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        let mut suites = Self { comments: Vec::new(), entries: BTreeMap::new() };
        for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
            if line.starts_with('#') {
                suites.comments.push(line.to_owned());
            } else {
                suites.add_line(line).with_context(|| format!("{FILE}: cannot read `{line}`"))?;
            }
        }
        Ok(suites)
    }

    fn add_line(&mut self, line: &str) -> anyhow::Result<()> {
        let words = Vec::from_iter(line.split_whitespace());
        let item = words.get(2..).and_then(Item::parse).context("expected SUITE SECONDS NAME")?;
        let suite = Suite::ALL.into_iter().find(|suite| suite.name() == words[0]);
        let suite = suite.context("there is no such suite")?;
        let cost = Duration::try_from_secs_f64(words[1].parse()?)?;
        ensure!(self.entries.insert(item, Entry { suite, cost }).is_none(), "it is listed twice");
        Ok(())
    }

    /// Returns the suite of a test. A new test runs too, so that its cost is measured.
    pub(crate) fn of(&self, item: &Item) -> Suite {
        match (self.entries.get(item), item) {
            (Some(entry), _) => entry.suite,
            (None, Item::Program { .. }) => Suite::Quick,
            (None, Item::ClusterTest { .. }) => Suite::Slow,
        }
    }

    pub(crate) fn cost(&self, item: &Item) -> Option<Duration> {
        self.entries.get(item).map(|entry| entry.cost)
    }

    pub(crate) fn items(&self, suites: &[Suite]) -> impl Iterator<Item = &Item> {
        self.entries.keys().filter(|item| suites.contains(&self.of(item)))
    }

    pub(crate) fn record(&mut self, item: Item, cost: Duration) {
        let suite = self.of(&item);
        self.entries.insert(item, Entry { suite, cost });
    }

    /// Returns a fault for each suite whose recorded costs exceed its budget.
    pub(crate) fn exceeded_budgets(&self) -> Vec<String> {
        let mut faults = Vec::new();
        for Budget { command, suites, seconds: allowed } in BUDGETS {
            let used: u64 = suites.iter().map(|suite| self.seconds_used(*suite)).sum();
            if used > allowed {
                faults.push(format!(
                    "{FILE}: the tests of `{command}` cost {used} s, and their budget is {allowed} s. \
                     Shorten or replace a test, or test its rule in a lower layer"
                ));
            }
        }
        faults
    }

    fn seconds_used(&self, suite: Suite) -> u64 {
        let entries = self.entries.values().filter(|entry| entry.suite == suite);
        let total: Duration = entries.map(|entry| entry.cost).sum();
        let blocked_runs = if suite == Suite::Alone { RUNS_AT_A_TIME } else { 1 };
        total.as_secs() * blocked_runs
    }

    /// Returns a fault for each test that would escape the budgets.
    pub(crate) fn unrecorded(&self, existing: &BTreeSet<Item>) -> Vec<String> {
        const REMEDY: &str =
            "Run it with `cargo xtask test`, and copy its line from target/suites.txt";
        let missing = existing.iter().filter(|item| !self.entries.contains_key(item));
        missing.map(|item| format!("{FILE}: `{item}` has no recorded cost. {REMEDY}")).collect()
    }

    /// Returns a fault for each line of these suites that names no test.
    pub(crate) fn stale(&self, suites: &[Suite], existing: &BTreeSet<Item>) -> Vec<String> {
        let stale = self.items(suites).filter(|item| !existing.contains(item));
        stale.map(|item| format!("{FILE}: no test matches `{item}`")).collect()
    }
}

impl fmt::Display for Suites {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for comment in &self.comments {
            writeln!(formatter, "{comment}")?;
        }
        for suite in Suite::ALL {
            writeln!(formatter)?;
            for (item, entry) in self.entries.iter().filter(|(_, entry)| entry.suite == suite) {
                writeln!(formatter, "{:5} {:5.1} {item}", suite.name(), entry.cost.as_secs_f64())?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;

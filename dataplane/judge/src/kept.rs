//! Notices tasks that get no work because this node's callers keep their connections to others.
use crate::Outcomes;
use std::{collections::BTreeSet, time::Duration};

/// The time over which traffic is counted.
const PERIOD: Duration = Duration::from_secs(30);
/// Ten sampled requests a second. Fewer may be heartbeats, and need no further task anyway.
const MIN_REUSED: u64 = 300;

/// The state of one service.
#[derive(Debug, Default)]
pub(crate) struct KeptConnections {
    period: Option<Period>,
    /// The tasks that were idle in the last period, and since when some have been.
    idle: BTreeSet<String>,
    since: Duration,
}

#[derive(Debug)]
struct Period {
    start: Duration,
    /// The tasks that served at its start, and have had no traffic since.
    unused: BTreeSet<String>,
    reused: u64,
}

impl KeptConnections {
    pub(crate) fn handle_outcomes(&mut self, task: &str, outcomes: &Outcomes) {
        self.idle.remove(task);
        if let Some(period) = &mut self.period {
            period.unused.remove(task);
            period.reused = period.reused.saturating_add(outcomes.reused);
        }
    }

    pub(crate) fn handle_round(&mut self, serving: &BTreeSet<&str>, now: Duration) {
        if let Some(period) = self.period.take_if(|period| now >= period.start + PERIOD) {
            if self.idle.is_empty() {
                self.since = period.start;
            }
            self.idle = if period.reused >= MIN_REUSED { period.unused } else { BTreeSet::new() };
        }
        self.idle.retain(|task| serving.contains(task.as_str()));
        self.period.get_or_insert_with(|| {
            let unused = serving.iter().map(|task| (*task).to_owned()).collect();
            Period { start: now, unused, reused: 0 }
        });
    }

    pub(crate) fn idle(&self) -> &BTreeSet<String> {
        &self.idle
    }

    pub(crate) fn since(&self) -> Duration {
        self.since
    }
}

//! How well each frontend balances without tuning labels when replicas are in trouble, compared
//! with a central HAProxy.
//!
//! A *scenario* is a load and a trouble. A *trial* is one scenario on one frontend. Each trial has
//! a new service, so no balancer remembers earlier trouble.

mod aims;
mod chart;
mod client;
mod ground;
mod haproxy;
mod replica;
mod scenario;
mod series;
mod trial;

use crate::report::Row;
use anyhow::ensure;
pub(crate) use chart::draw;
pub(crate) use client::send;
use ground::Ground;
pub(crate) use replica::serve;
use scenario::{Scenario, Turn};
pub(crate) use series::Overload;
use shoal_tests::Cluster;
use std::{num::NonZeroUsize, thread, time::Duration};
use trial::Trial;

/// Length of a row. At 60 % it has 1,440 requests, so the lowest aim allows 7 failures.
const LENGTH: Duration = Duration::from_secs(20);
const QUICK_LENGTH: Duration = Duration::from_secs(5);
const RUNS: usize = 5;

/// Scenarios that share the machine. No batch exceeds about 1,500 connections a second, so that
/// requests wait for workers and not for a CPU.
const BATCHES: [&[Turn]; 2] = [
    &[Turn::first(Scenario::Overload), Turn::second(Scenario::Calm), Turn::second(Scenario::Slow)],
    &[
        Turn::first(Scenario::Hangs),
        Turn::first(Scenario::Errors),
        Turn::first(Scenario::Resets),
        Turn::first(Scenario::Udp),
    ],
];

#[derive(clap::Args)]
#[group(id = "trouble")]
pub(crate) struct Options {
    /// Of `trouble`: only these rows
    #[arg(long, value_name = "ROW,…", value_delimiter = ',')]
    only: Vec<Scenario>,
    /// Of `trouble`: the number of runs; default: 5, or 1 with --quick
    #[arg(long, value_name = "N")]
    runs: Option<NonZeroUsize>,
}

impl Options {
    pub(super) fn are_given(&self) -> bool {
        !self.only.is_empty() || self.runs.is_some()
    }

    fn wants(&self, scenario: Scenario) -> bool {
        self.only.is_empty() || self.only.contains(&scenario)
    }
}

pub(crate) struct Results {
    pub(crate) rows: Vec<Row>,
    /// Absent if the overload was not measured.
    pub(crate) overload: Option<Overload>,
}

pub(super) fn run(options: &Options, quick: bool) -> anyhow::Result<Results> {
    let length = if quick { QUICK_LENGTH } else { LENGTH };
    let default_runs = if quick { 1 } else { RUNS };
    let runs = options.runs.map_or(default_runs, usize::from);
    let cluster = Cluster::builder().nodes(ground::NODES).clients(1).swarm().start()?;
    let mut ground = Ground::new(&cluster)?;
    let mut trials = Vec::new();
    for run in 1..=runs {
        eprintln!("Run {run} of {runs}");
        for batch in BATCHES {
            let mut turns = batch.to_vec();
            turns.retain(|turn| options.wants(turn.scenario));
            trials.extend(run_batch(&mut ground, &turns, length)?);
        }
    }
    let left = cluster.remove();
    ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
    Ok(Results { rows: aims::rows(&trials, length)?, overload: Overload::of(&trials, length)? })
}

/// Services start and stop outside the measurements, because that takes much CPU time.
fn run_batch(
    ground: &mut Ground<'_>,
    turns: &[Turn],
    length: Duration,
) -> anyhow::Result<Vec<Trial>> {
    let scenarios: Vec<_> = turns.iter().map(|turn| turn.scenario).collect();
    let services = ground.deploy(&scenarios)?;
    let has_first = turns.iter().any(|turn| !turn.is_second);
    let ground = &*ground;
    let trials = in_parallel(turns, |turn| {
        if turn.is_second && has_first {
            thread::sleep(length);
        }
        let own: Vec<_> =
            services.iter().filter(|service| service.scenario == turn.scenario).collect();
        trial::run(ground, turn.scenario, &own, length)
    })?;
    ground.remove(services)?;
    Ok(trials.into_iter().flatten().collect())
}

/// Calls the function for each item in a thread of its own. Results have the order of the items.
fn in_parallel<Item: Sync, Output: Send>(
    items: &[Item],
    act: impl Fn(&Item) -> anyhow::Result<Output> + Sync,
) -> anyhow::Result<Vec<Output>> {
    thread::scope(|scope| {
        let threads: Vec<_> = items.iter().map(|item| scope.spawn(|| act(item))).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}

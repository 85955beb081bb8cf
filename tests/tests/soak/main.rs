//! Real daemons under a seeded mix of an operator's actions and of faults, while clients record a
//! history that pure checks judge. `cargo xtask soak` runs it; see `docs/contributing/fault-testing.md`.

mod actions;
mod checks;
mod clients;
mod disk;
mod faults;
mod history;
mod inventory;
mod kernel;
mod ledger;
mod plan;
mod plants;
mod power_cuts;
mod report;
mod run;
mod settle;
mod workload;
mod world;

use clap::Parser;
use std::{env, time::Duration};

/// The arguments of `cargo xtask soak`.
#[derive(Parser)]
#[command(name = "cargo xtask soak", no_binary_name = true)]
struct Options {
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[arg(long = "for", default_value = "3m", value_parser = duration)]
    duration: Duration,
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    #[arg(long, value_delimiter = ',')]
    without: Vec<String>,
    #[arg(long, value_delimiter = ',')]
    plant: Vec<String>,
}

fn duration(text: &str) -> Result<Duration, String> {
    let nanos = u64::try_from(shoal_common::durations::parse(text)?);
    nanos.map(Duration::from_nanos).map_err(|_| "it is negative".to_owned())
}

#[test]
#[ignore = "`cargo xtask soak` runs it"]
fn soak() -> anyhow::Result<()> {
    let arguments = env::var("SHOAL_SOAK").unwrap_or_default();
    run::run(&Options::try_parse_from(arguments.split_whitespace())?)
}

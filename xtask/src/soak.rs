//! Runs a real cluster under random actions and faults, for as long as asked.

use crate::{
    earlier, machine,
    needs::Selection,
    object, setup,
    tally::Tally,
    test,
    test_programs::{Build, Scope, TestProgram},
    test_runs, workspace,
};
use anyhow::{Context as _, ensure};
use std::path::PathBuf;

/// The name of the test program, and of its test that is the run.
const SOAK: &str = "soak";
const ARGUMENTS: [&str; 4] = ["--ignored", "--nocapture", "--exact", SOAK];

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Decides the actions and the faults
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Begin new rounds for this time, such as 10m or 1h
    #[arg(long = "for", value_name = "TIME", default_value = "3m")]
    duration: String,
    /// Take only these actions and faults
    #[arg(long, value_name = "NAME,…")]
    only: Option<String>,
    /// Leave out these actions and faults
    #[arg(long, value_name = "NAME,…")]
    without: Option<String>,
    /// Plant a fault for these checks, or for `all`, and succeed if they find it
    #[arg(long, value_name = "CHECK,…")]
    plant: Option<String>,
    /// Begin with the last release, or with this commit or program, and upgrade from it
    #[arg(long, value_name = "REV|FILE", num_args = 0..=1, default_missing_value = earlier::LAST_RELEASE)]
    earlier: Option<String>,
    /// Let the nodes run this program, such as a release build
    #[arg(long, value_name = "FILE", value_parser = workspace::existing_file)]
    program: Option<PathBuf>,
}

pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    machine::require_clusters()?;
    setup::run(setup::Purpose::Build)?;
    object::provide()?;
    let programs = Build::PLAIN.run(Scope::Clusters)?.programs;
    let mut environment = Selection::of(&programs, |_, test| test.contains(SOAK)).provide()?;
    if let Some(given) = &options.earlier {
        environment.push(("SHOAL_EARLIER", earlier::program(given)?.display().to_string()));
    }
    environment
        .extend(options.program.iter().map(|file| (test::PROGRAM, file.display().to_string())));
    let mut arguments = vec![format!("--seed={} --for={}", options.seed, options.duration)];
    let lists = [("only", &options.only), ("without", &options.without), ("plant", &options.plant)];
    for (flag, names) in lists {
        arguments.extend(names.iter().map(|names| format!("--{flag}={names}")));
    }
    environment.push(("SHOAL_SOAK", arguments.join(" ")));
    let program = program(&programs)?;
    let mut command = machine::for_tests(&program.executable, &environment)?;
    let status = command
        .current_dir(&program.directory)
        .args(ARGUMENTS)
        .status()
        .context("cannot start the run")?;
    ensure!(status.success(), "seed {} has failed: see above", options.seed);
    Ok(())
}

/// Runs the default seed for three minutes, as one test of a whole run.
pub(crate) fn as_test(
    programs: &[TestProgram],
    environment: &[(&str, String)],
    tally: &mut Tally,
) -> anyhow::Result<()> {
    let program = program(programs)?;
    // It was passed over among the other tests, so that it has the machine to itself now.
    tally.skipped.retain(|line| !line.starts_with(&program.name));
    let mut command = machine::for_tests(&machine::runner(), environment)?;
    command.current_dir(&program.directory).arg(&program.executable).args(ARGUMENTS);
    test::heading(SOAK);
    test_runs::stream(&mut command, SOAK, tally)
}

fn program(programs: &[TestProgram]) -> anyhow::Result<&TestProgram> {
    let program = programs.iter().find(|program| program.multi_node && program.name.contains(SOAK));
    program.context("cargo has not built the program")
}

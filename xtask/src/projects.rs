//! Compares how a folder of Compose projects runs with Docker Compose and with `shoal stack deploy`.

use crate::{
    machine,
    needs::Selection,
    object, setup, test,
    test_programs::{Build, Scope},
    workspace,
};
use anyhow::{Context as _, ensure};
use std::path::PathBuf;

/// The test program, and its test that is the run.
const PROGRAM: &str = "projects";
const TEST: &str = "projects_behave_as_with_compose";

#[derive(clap::Args)]
pub(crate) struct Options {
    /// A folder with a directory for each project
    #[arg(value_name = "DIR", value_parser = workspace::existing_file)]
    folder: PathBuf,
    /// Run only the projects in these directories
    #[arg(long, value_name = "NAME,…")]
    only: Option<String>,
    /// How many projects run at once
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=64))]
    jobs: u16,
    /// Test this program, such as an earlier release
    #[arg(long, value_name = "FILE", value_parser = workspace::existing_file)]
    program: Option<PathBuf>,
}

pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    machine::require_clusters()?;
    setup::run(setup::Purpose::Build)?;
    object::provide()?;
    let programs = Build::PLAIN.run(Scope::Clusters)?.programs;
    let mut environment = Selection::of(&programs, |_, test| test.contains(TEST)).provide()?;
    let has_compose = environment.iter().any(|(name, _)| *name == "SHOAL_COMPOSE");
    ensure!(has_compose, "the comparison needs Docker Compose");
    environment.push(("SHOAL_PROJECTS", options.folder.display().to_string()));
    environment.push(("SHOAL_PROJECTS_JOBS", options.jobs.to_string()));
    environment.extend(options.only.clone().map(|names| ("SHOAL_PROJECTS_ONLY", names)));
    environment
        .extend(options.program.iter().map(|file| (test::PROGRAM, file.display().to_string())));
    let program = programs.iter().find(|one| one.multi_node && one.name.contains(PROGRAM));
    let program = program.context("cargo has not built the program")?;
    let mut command = machine::for_tests(&program.executable, &environment)?;
    command.current_dir(&program.directory).args(["--nocapture", "--exact", TEST]);
    let status = command.status().context("cannot start the run")?;
    ensure!(status.success(), "the comparison has failed: see above");
    Ok(())
}

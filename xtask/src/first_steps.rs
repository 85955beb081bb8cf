//! `cargo xtask first-steps`: checks that `cargo install --git` gives a program that works without
//! the sources.

use crate::{cargo, machine, package, process, setup, workspace};
use anyhow::Context as _;
use std::{
    env,
    path::{Path, PathBuf},
};

/// Which program is checked.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Check this program or tarball instead of installing one
    #[arg(long, value_name = "FILE", value_parser = workspace::existing_file)]
    program: Option<PathBuf>,
    /// Install without optimisation, which is quicker
    #[arg(long, conflicts_with = "program")]
    debug: bool,
}

pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    setup::run(setup::Purpose::Demo)?;
    machine::require_clusters()?;
    let program = match &options.program {
        Some(program) => program.clone(),
        None => install(options.debug)?,
    };
    let mut script = process::as_root(Path::new("/bin/bash"), &[])?;
    script.arg(package::packaging().join("first-steps.sh")).arg(program);
    // Cargo keeps its own checkout there, which the program must not need either.
    process::run(script.args(env::var_os("CARGO_HOME")))
}

/// Installs the last commit below `target/installed`, and returns the program.
fn install(debug: bool) -> anyhow::Result<PathBuf> {
    let root = workspace::target().join("installed");
    let url = format!("file://{}", workspace::root().display());
    let mut cargo = cargo::command(&["install", "--locked", "--git", &url, "shoal", "--force"]);
    // Users run this outside a clone, where its .cargo/config.toml does not apply.
    cargo.current_dir("/").arg("--root").arg(&root).arg("--target-dir").arg(root.join("build"));
    if debug {
        cargo.arg("--debug");
    }
    process::run(&mut cargo).context("cannot install the last commit")?;
    Ok(root.join("bin/shoal"))
}

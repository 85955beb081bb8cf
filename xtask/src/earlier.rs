//! The `shoal` program of an earlier version, for the tests of upgrades.

#[cfg(test)]
mod tests;

use crate::{process, workspace};
use anyhow::Context as _;
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// Commit of the last release. To be changed after each release.
pub(crate) const LAST_RELEASE: &str = "29434cc4";

/// Returns the program `given`, or builds that of a commit. A built program is kept for later runs.
pub(crate) fn program(given: &str) -> anyhow::Result<PathBuf> {
    let file = Path::new(given);
    if file.is_file() {
        return file.canonicalize().with_context(|| format!("cannot find {given}"));
    }
    let commit = format!("{given}^{{commit}}");
    let commit = git(&["rev-parse", "--verify", &commit]).with_context(|| {
        format!(
            "{given} is neither a file nor a commit of this clone (a shallow clone gets its \
             history by `git fetch --unshallow`)"
        )
    })?;
    let directory = workspace::target().join("earlier").join(commit.trim());
    let program = directory.join("build/debug/shoal");
    if !program.is_file() {
        build(commit.trim(), &directory)?;
    }
    Ok(program)
}

/// Builds the program of a commit in a work tree and a target directory of its own.
fn build(commit: &str, directory: &Path) -> anyhow::Result<()> {
    println!("Building the program of {commit}: some minutes, once.");
    let sources = directory.join("sources");
    if !sources.join("Cargo.toml").is_file() {
        fs::create_dir_all(directory)
            .with_context(|| format!("cannot create {}", directory.display()))?;
        let sources = sources.display().to_string();
        // Without `--force` git refuses a work tree that was removed with the target directory.
        git(&["worktree", "add", "--force", "--detach", &sources, commit])?;
    }
    let mut cargo = Command::new(env!("CARGO"));
    cargo
        .current_dir(&sources)
        .args(["build", "--locked", "--package", "shoal", "--bin", "shoal", "--target-dir"])
        .arg(directory.join("build"));
    process::run(&mut cargo)
}

fn git(arguments: &[&str]) -> anyhow::Result<String> {
    process::output(Command::new("git").current_dir(workspace::root()).args(arguments))
}

//! The `shoal` program of an earlier version, for the tests of upgrades.

#[cfg(test)]
mod tests;

use crate::{
    process,
    releases::Releases,
    workspace::{self, git},
};
use anyhow::Context as _;
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// The value of `--earlier` that stands for the last release in the table.
pub(crate) const LAST_RELEASE: &str = "last-release";

/// What to do about a commit that is missing.
pub(crate) const SHALLOW: &str = "a shallow clone gets its history by `git fetch --unshallow`";

/// What `--earlier` names.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Earlier {
    Program(PathBuf),
    Package(PathBuf),
    Commit(String),
}

/// Returns the program of what `--earlier` names.
pub(crate) fn program(given: &str) -> anyhow::Result<PathBuf> {
    Earlier::find(given)?.program()
}

impl Earlier {
    /// `given` is a file, the version of a release, or a commit.
    pub(crate) fn find(given: &str) -> anyhow::Result<Self> {
        let file = Path::new(given);
        if file.is_file() {
            let is_package = file.extension().is_some_and(|extension| extension == "deb");
            let file = file.canonicalize().with_context(|| format!("cannot find {given}"))?;
            return Ok(if is_package { Self::Package(file) } else { Self::Program(file) });
        }
        let releases = Releases::read()?;
        let revision = revision(&releases, given);
        let commit = git(&["rev-parse", "--verify", &format!("{revision}^{{commit}}")]);
        commit.map(Self::Commit).with_context(|| {
            format!("{revision} is neither a file nor a commit of this clone ({SHALLOW})")
        })
    }

    /// Returns the program. That of a commit is built, and kept for later runs.
    pub(crate) fn program(&self) -> anyhow::Result<PathBuf> {
        match self {
            Self::Program(program) => Ok(program.clone()),
            Self::Package(package) => {
                let unpacked = directory("package")?;
                process::run(Command::new("dpkg-deb").arg("-x").arg(package).arg(&unpacked))?;
                Ok(unpacked.join("usr/bin/shoal"))
            }
            Self::Commit(commit) => build(commit, false),
        }
    }

    /// The same for a benchmark: that of a commit is built as a release.
    pub(crate) fn optimised_program(&self) -> anyhow::Result<PathBuf> {
        match self {
            Self::Commit(commit) => build(commit, true),
            _ => self.program(),
        }
    }
}

/// Returns the commit of a release that `given` names, or else `given`.
fn revision<'a>(releases: &'a Releases, given: &'a str) -> &'a str {
    if given == LAST_RELEASE {
        return &releases.last().commit;
    }
    let version = given.strip_prefix('v').unwrap_or(given);
    let named = releases.made.iter().find(|release| release.version.to_string() == version);
    named.map_or(given, |release| &release.commit)
}

/// Returns a work tree with the sources of a commit.
pub(crate) fn sources(commit: &str) -> anyhow::Result<PathBuf> {
    let sources = directory(commit)?.join("sources");
    if !sources.join("Cargo.toml").is_file() {
        // Without `--force` git refuses a work tree that was removed with the target directory.
        git(&["worktree", "add", "--force", "--detach", &sources.display().to_string(), commit])?;
    }
    Ok(sources)
}

/// Builds the program of a commit in a target directory of its own, unless it is there.
fn build(commit: &str, release: bool) -> anyhow::Result<PathBuf> {
    let target = directory(commit)?.join("build");
    let program = target.join(if release { "release/shoal" } else { "debug/shoal" });
    if program.is_file() {
        return Ok(program);
    }
    println!("Building the program of {commit}: some minutes, once.");
    let mut cargo = Command::new(env!("CARGO"));
    cargo
        .current_dir(sources(commit)?)
        .args(["build", "--locked", "--package", "shoal", "--bin", "shoal", "--target-dir"])
        .arg(target)
        .args(release.then_some("--release"))
        // It would name the commit of these sources.
        .env_remove("SHOAL_GIT_COMMIT");
    process::run(&mut cargo).map(|()| program)
}

fn directory(name: &str) -> anyhow::Result<PathBuf> {
    let directory = workspace::target().join("earlier").join(name);
    fs::create_dir_all(&directory)
        .with_context(|| format!("cannot create {}", directory.display()))?;
    Ok(directory)
}

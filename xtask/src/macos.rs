//! `cargo xtask macos`: checks that the client compiles for macOS. Nothing is linked or run.

use crate::{cargo, process, workspace};
use anyhow::Context as _;
use std::process::Command;

const TARGET: &str = "aarch64-apple-darwin";

pub(crate) fn check() -> anyhow::Result<()> {
    let place = ["--print", "target-libdir", "--target", TARGET];
    if !std::fs::exists(process::output(Command::new("rustc").args(place))?.trim())? {
        process::run(Command::new("rustup").args(["target", "add", TARGET]))
            .with_context(|| format!("cannot install the standard library for {TARGET}"))?;
    }
    let mut cargo = cargo::command(&["check", "--locked", "--target", TARGET]);
    cargo.args(["--package", "shoal-cli", "--bin", "shoal-client", "--target-dir"]);
    cargo.arg(workspace::target().join("macos"));
    // ring's C code would need Apple's headers, and a check uses nothing of it.
    cargo.envs(["CC", "AR"].map(|tool| (format!("{tool}_{}", TARGET.replace('-', "_")), "true")));
    process::run(&mut cargo)
}

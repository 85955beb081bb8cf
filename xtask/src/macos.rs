//! `cargo xtask macos`: checks that the client compiles for macOS. Nothing is linked or run.

use crate::{process, toolchain, workspace};
use std::process::Command;

const TARGET: &str = "aarch64-apple-darwin";

/// The eBPF toolchain has the source of the standard library, so no further download is needed.
pub(crate) fn check() -> anyhow::Result<()> {
    let toolchain = toolchain::with_source()?;
    let mut cargo = Command::new(toolchain.cargo());
    cargo
        .current_dir(workspace::root())
        .env("RUSTC", toolchain.rustc())
        .env("RUSTC_BOOTSTRAP", "1");
    cargo.args(["check", "--locked", "-Zbuild-std=std", "--target", TARGET]);
    cargo.args(["--package", "shoal-cli", "--bin", "shoal-client", "--target-dir"]);
    cargo.arg(workspace::target().join("macos"));
    // ring's C code would need Apple's headers, and a check uses nothing of it.
    cargo.envs(["CC", "AR"].map(|tool| (format!("{tool}_{}", TARGET.replace('-', "_")), "true")));
    process::run(&mut cargo)
}

//! Runs the simulator, which needs neither root nor the eBPF object.

use crate::cargo;
use anyhow::{Context as _, bail};

/// Exit status of the simulator if an invariant was violated.
const INVARIANT_VIOLATED: i32 = 1;

/// Builds the simulator and runs it.
pub(crate) fn run(arguments: &[String]) -> anyhow::Result<()> {
    let mut cargo =
        cargo::command(&["run", "--quiet", "-p", "shoal-simulator", "--bin", "shoal-simulate"]);
    cargo.args(optimised()).arg("--");
    let status = cargo.args(arguments).status().context("cannot start cargo")?;
    match status.code() {
        Some(0) => Ok(()),
        Some(INVARIANT_VIOLATED) => bail!("the simulator found a violated invariant: see above"),
        // The simulator has reported invalid arguments, or cargo has reported build errors.
        _ => bail!("the simulator could not be run ({status})"),
    }
}

/// Cargo's arguments that optimise the simulations. That pays off from some hundred seeds on.
pub(crate) fn optimised() -> impl Iterator<Item = String> {
    let crates = [
        "simulator",
        "decisions-with-bugs",
        "model-with-bugs",
        "raft-tests",
        "store-in-simulation",
    ];
    crates.into_iter().flat_map(|name| {
        ["opt-level=2", "codegen-units=1"]
            .map(|setting| format!("--config=profile.dev.package.shoal-{name}.{setting}"))
    })
}

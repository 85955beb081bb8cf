//! What this machine allows. The script `xtask/probe` tries it, and `xtask/runner` skips tests by it.
//! They are scripts, so that a plain `cargo test` can use them too.

use crate::{process, workspace};
use anyhow::ensure;
use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
    sync::LazyLock,
};

/// What a cluster needs of the machine, by the names of `xtask/probe`.
const FOR_CLUSTERS: [&str; 6] = ["root", "namespaces", "ebpf", "cgroups", "overlayfs", "tun"];
const REMEDY: &str = "Use root or sudo on a host or in a virtual machine with Linux 6.1 or newer, or \
                      root in a container with `--privileged --cgroupns host --volume /tmp --init`.";

/// Why no cluster can run here, in indented lines. Empty if one can.
static OBSTACLES: LazyLock<String> = LazyLock::new(|| {
    if !process::can_be_root() {
        return "  this user is not root, and sudo is missing or refuses\n".to_owned();
    }
    let causes = FOR_CLUSTERS
        .into_iter()
        .filter_map(|need| obstacle(need).unwrap_or_else(|error| Some(format!("{error:#}"))));
    causes.map(|cause| format!("  {cause}\n")).collect()
});

fn obstacle(need: &str) -> anyhow::Result<Option<String>> {
    let ended =
        process::as_root(&workspace::root().join("xtask/probe"), &[])?.arg(need).output()?;
    let cause = String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()).trim().to_owned();
    Ok((!ended.status.success()).then_some(cause))
}

/// Whether this is a run of continuous integration.
pub(crate) fn is_ci() -> bool {
    env::var_os("CI").is_some_and(|value| !value.is_empty())
}

pub(crate) fn runs_clusters() -> bool {
    OBSTACLES.is_empty()
}

/// Fails with cause and remedy if no cluster can run here.
pub(crate) fn require_clusters() -> anyhow::Result<()> {
    ensure!(runs_clusters(), "no cluster can run here:\n{}{REMEDY}", *OBSTACLES);
    Ok(())
}

/// Says so if tests will be skipped.
pub(crate) fn announce_skips() {
    if !runs_clusters() {
        println!("Not all tests can run here:\n{}{REMEDY}", *OBSTACLES);
        println!(
            "Going on with those that can. The rest are listed as skipped, which fails in CI."
        );
    }
}

/// The script that takes a test program and its arguments.
pub(crate) fn runner() -> PathBuf {
    workspace::root().join("xtask/runner")
}

/// Returns a command that runs as root if it can, with the variables that [`runner`] reads.
pub(crate) fn for_tests(program: &Path, environment: &[(&str, String)]) -> anyhow::Result<Command> {
    let mut environment = environment.to_vec();
    for name in ["CARGO", "CI", "SHOAL_TEST_AS"] {
        environment.extend(env::var(name).map(|value| (name, value)));
    }
    if process::can_be_root() {
        return process::as_root(program, &environment);
    }
    let mut command = Command::new(program);
    command.envs(environment);
    Ok(command)
}

#[cfg(test)]
mod tests;

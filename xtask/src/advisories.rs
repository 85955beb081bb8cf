//! `cargo xtask advisories`: the locked crates against today's RustSec database.

use crate::{cargo, process, setup, workspace};
use anyhow::{Context as _, ensure};

/// The workspaces whose crates are in the program.
const MANIFESTS: [&str; 2] = ["Cargo.toml", "ebpf/programs/Cargo.toml"];

/// Fails if the database cannot be fetched, even if an earlier copy is there.
pub(crate) fn run() -> anyhow::Result<()> {
    setup::cargo_deny()?;
    check(|arguments| {
        let mut deny = cargo::command(&["deny", "--locked", "--log-level=error", "--config"]);
        deny.arg(workspace::root().join("deny.toml")).args(arguments);
        process::run(deny.env("PATH", workspace::path_with_tools()?))
    })?;
    println!("No advisory concerns the locked crates, except those that deny.toml accepts.");
    Ok(())
}

fn check(deny: impl Fn(&[&str]) -> anyhow::Result<()>) -> anyhow::Result<()> {
    deny(&["fetch", "db"]).context("nothing was checked: cannot fetch the advisory database")?;
    let fails =
        |manifest: &&str| deny(&["--manifest-path", manifest, "check", "advisories"]).is_err();
    let failed: Vec<&str> = MANIFESTS.into_iter().filter(fails).collect();
    ensure!(
        failed.is_empty(),
        "the check of {} failed; docs/contributing/releases.md says what to do about an advisory",
        failed.join(" and ")
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_check_fails_without_the_database_and_for_either_workspace() {
        assert!(check(|_| Ok(())).is_ok());
        for word in ["fetch", MANIFESTS[0], MANIFESTS[1]] {
            let result = check(|arguments| {
                ensure!(!arguments.contains(&word), "refused");
                Ok(())
            });
            assert!(result.unwrap_err().to_string().contains(word));
        }
    }
}

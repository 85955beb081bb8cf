//! Checks of the sources that need no test program.

use crate::{
    cargo,
    object::{self, Comparison},
    packages, real_time, setup,
    tally::Tally,
    toolchain, workspace,
};
use anyhow::Context as _;
use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
    time::Instant,
};

/// Fails on any warning of the build, and checks the format, the sources and the dependencies.
pub(crate) fn lints(warnings: u64, tally: &mut Tally) -> anyhow::Result<()> {
    let fault = (warnings > 0).then(|| format!("lints ({warnings} warnings, shown above)"));
    tally.check(Vec::from_iter(fault));
    tally.skipped.push(
        "lints of the eBPF programs: the toolchains that can build them come without clippy"
            .to_owned(),
    );
    check("format", &mut cargo::command(&["fmt", "--all", "--check"]), tally)?;
    let mut kernel_side = cargo::command(&["fmt", "--check"]);
    kernel_side.current_dir(workspace::root().join("ebpf/programs"));
    check("format of the eBPF programs", &mut kernel_side, tally)?;
    tally.check(cargo::missing_features()?);
    tally.check(real_time::unmarked_limits()?);
    dependencies(tally)
}

/// Checks that the eBPF objects in the sources match their source code. Counts as one check.
pub(crate) fn ebpf_objects(tally: &mut Tally) -> anyhow::Result<()> {
    const WHAT: &str = "eBPF objects in the sources, built anew";
    let start = Instant::now();
    if !packages::can_install()
        && let Err(error) = toolchain::prepare()
    {
        tally.skipped.push(format!("{WHAT}: {error:#}"));
        return Ok(());
    }
    match object::compare()? {
        Comparison::Same => {
            tally.passed += 1;
            report(WHAT, "", "ok");
        }
        Comparison::OtherCompiler { compiler } => tally.skipped.push(format!(
            "comparison of {} with new ones: they were built by {compiler}",
            object::BUILT
        )),
        Comparison::Different => {
            tally.check(vec![WHAT.to_owned()]);
            let verdict = format!(
                "FAILED: {} does not match its sources: delete its record and run `cargo xtask build`",
                object::BUILT
            );
            report(WHAT, "", &verdict);
        }
    }
    tally.took(start, "eBPF programs");
    Ok(())
}

fn dependencies(tally: &mut Tally) -> anyhow::Result<()> {
    let checkers = setup::Checkers::get()?;
    let deny = |args: &[&str]| {
        let mut deny = Command::new(&checkers.deny);
        deny.current_dir(workspace::root()).arg("--log-level=error").args(args);
        deny
    };
    let mut licences = deny(&["check", "licenses", "bans", "sources"]);
    check("licences and sources of dependencies", &mut licences, tally)?;
    if has_advisory_database() {
        check("security advisories", &mut deny(&["--offline", "check", "advisories"]), tally)?;
    } else {
        tally.skipped.push(
            "security advisories: the database is missing; `cargo xtask advisories` downloads it"
                .to_owned(),
        );
    }
    // Called directly. As a subcommand it misreads its arguments if cargo also started this
    // process.
    let mut machete = Command::new(&checkers.machete);
    machete.arg("--skip-target-dir").current_dir(workspace::root());
    machete.env_remove("CARGO").env_remove("CARGO_PKG_NAME");
    check("unused dependencies", &mut machete, tally)
}

/// Whether cargo-deny's advisory database is present. Tests do not download it.
fn has_advisory_database() -> bool {
    let home = env::var_os("CARGO_HOME").map(PathBuf::from).or_else(|| {
        let home = env::var_os("HOME")?;
        Some(Path::new(&home).join(".cargo"))
    });
    let Some(databases) = home.and_then(|home| fs::read_dir(home.join("advisory-dbs")).ok()) else {
        return false;
    };
    databases.flatten().any(|database| database.path().join(".git").exists())
}

/// Prints a check's heading, output and result at once, since the build prints meanwhile.
fn report(what: &str, output: &str, verdict: &str) {
    println!("\n── {what}\n{output}{verdict}");
}

fn check(what: &str, command: &mut Command, tally: &mut Tally) -> anyhow::Result<()> {
    let start = Instant::now();
    let ended = command.output().with_context(|| format!("cannot start the check: {what}"))?;
    let seconds = start.elapsed().as_secs_f32();
    tally.took(start, what);
    let output = [ended.stdout, ended.stderr].concat();
    let output = String::from_utf8_lossy(&output);
    if ended.status.success() {
        tally.passed += 1;
        report(what, &output, &format!("ok ({seconds:.1} s)"));
    } else {
        tally.check(vec![what.to_owned()]);
        report(what, &output, &format!("FAILED: {what} ({seconds:.1} s)"));
    }
    Ok(())
}

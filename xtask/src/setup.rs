//! Installs what the build needs, and builds.

use crate::{
    cargo::{self, Incremental},
    docker, object,
    packages::{self, Package},
    process, toolchain, workspace,
};
use std::{fs, path::PathBuf};

/// What the set-up is for. Each purpose includes the requirements of those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    Build,
    Demo,
    Bench,
}

const CARGO_DENY: &str = "0.20.2";
const CARGO_MACHETE: &str = "0.9.2";
const MDBOOK: &str = "0.5.2";
const BORINGTUN: &str = "0.7.1";
const GOTATUN: &str = "0.10.2";

/// Installs missing programs and packages, after printing their names and reasons.
pub(crate) fn run(purpose: Purpose) -> anyhow::Result<()> {
    packages::install(&packages_for(purpose))
}

pub(crate) fn packages_for(purpose: Purpose) -> Vec<Package> {
    let mut wanted = vec![
        Package::new("build-essential", "C compiler and linker, for ring, zstd and Rust itself"),
        Package::new("pkg-config", "finds libseccomp"),
        Package::new("libseccomp-dev", "system call filters of containers"),
    ];
    if purpose >= Purpose::Demo {
        wanted.extend([
            Package::new("busybox-static", "a static busybox with httpd, for the demo's images"),
            Package::new("iproute2", "links and addresses of the cluster"),
            Package::new("tcpdump", "captures what crosses the wire between nodes"),
        ]);
    }
    if !packages::has_apt() {
        // Every Debian has these.
        let essential = ["bash", "coreutils", "hostname", "perl", "util-linux"];
        wanted.extend(essential.map(|name| Package::new(name, "for xtask's scripts")));
        if purpose >= Purpose::Demo {
            wanted.push(docker::client_package());
        }
    }
    wanted
}

/// The programs that check dependencies.
pub(crate) struct Checkers {
    pub(crate) deny: PathBuf,
    pub(crate) machete: PathBuf,
}

impl Checkers {
    /// Takes no root. Prefers conda-forge's builds, because compiling the programs takes minutes.
    pub(crate) fn get() -> anyhow::Result<Self> {
        if process::find("micromamba").is_some()
            && let Some(deny) = docker::from_conda_forge("cargo-deny")
            && let Some(machete) = docker::from_conda_forge("cargo-machete")
        {
            return Ok(Self { deny, machete });
        }
        cargo_deny()?;
        // Without optimisation it searches the sources for half a minute in every test run.
        let why = "finds unused dependencies";
        install_program("cargo-machete", "cargo-machete", CARGO_MACHETE, 1, why)?;
        let directory = workspace::tools()?.join("bin");
        Ok(Self { deny: directory.join("cargo-deny"), machete: directory.join("cargo-machete") })
    }
}

/// Installs the one of them that also checks advisories.
pub(crate) fn cargo_deny() -> anyhow::Result<()> {
    // Built without optimisation, as the tool runs for only some seconds.
    let why = "checks licences, sources and advisories of dependencies";
    install_program("cargo-deny", "cargo-deny", CARGO_DENY, 0, why)
}

/// Installs mdBook, which only `cargo xtask docs` needs.
pub(crate) fn mdbook() -> anyhow::Result<()> {
    install_program("mdbook", "mdbook", MDBOOK, 0, "builds the documentation site")
}

/// Runs the set-up and builds the programs for the purpose.
pub(crate) fn build(purpose: Purpose, release: bool) -> anyhow::Result<()> {
    run(purpose)?;
    object::provide()?;
    let mut cargo = match release {
        true => cargo::command(&["build", "--release", "--package", "shoal"]),
        false if purpose == Purpose::Demo => {
            cargo::shared(&["build", "--package", "shoal"], Incremental::IfBegun)
        }
        false => cargo::shared(&["build", "--package", "shoal"], Incremental::Always),
    };
    let programs: &[&str] = match purpose {
        Purpose::Build => &["shoal"],
        Purpose::Demo => &["shoal", "shoal-demo", "shoal-guardian", "shoal-load"],
        Purpose::Bench => &["shoal", "shoal-agents", "shoal-bench", "shoal-guardian", "shoal-load"],
    };
    if purpose > Purpose::Build {
        cargo.args(["--package", "shoal-tests"]);
    }
    if purpose == Purpose::Bench {
        cargo.args(["--package", "shoal-bench"]);
    }
    cargo.args(programs.iter().flat_map(|program| ["--bin", program]));
    process::run(&mut cargo)
}

/// Builds one optimised program, after installing what the build needs.
pub(crate) fn build_program(package: &str, program: &str) -> anyhow::Result<()> {
    let args = ["build", "--release", "--package", package, "--bin", program];
    process::run(&mut cargo::command(&args))
}

/// Installs the newest versions of other WireGuard implementations, for comparison.
pub(crate) fn other_wireguards() -> anyhow::Result<()> {
    for (name, program, version) in
        [("boringtun-cli", "boringtun-cli", BORINGTUN), ("gotatun-cli", "gotatun", GOTATUN)]
    {
        install_program(name, program, version, 3, "another WireGuard, to compare with")?;
    }
    wireguard_go()
}

pub(crate) fn wireguard_go() -> anyhow::Result<()> {
    let directory = docker::peers_directory();
    if !directory.join("usr/bin/wireguard-go").is_file() {
        println!(
            "Unpacking Debian's newest wireguard-go under target/, to compare with: not installed."
        );
        packages::unpack_from("sid", &["wireguard-go"], &directory)?;
    }
    Ok(())
}

/// Installs a program with this `opt-level`, unless it is there. `name` is the name of the package.
fn install_program(
    name: &str,
    program: &str,
    version: &str,
    opt_level: u8,
    why: &str,
) -> anyhow::Result<()> {
    let tools = workspace::tools()?;
    let profile = if opt_level == 0 { "dev" } else { "release" };
    let record = fs::read(tools.join(".crates2.json")).unwrap_or_default();
    if is_recorded(&record, name, version, profile) && tools.join("bin").join(program).is_file() {
        return Ok(());
    }
    println!("Building {name} {version} ({why}): some minutes at most.");
    let mut cargo = toolchain::cargo_install(&tools, name, version);
    cargo.args(["--force", "--profile", profile]).env("CARGO_PROFILE_DEV_DEBUG", "false");
    process::run(cargo.env("CARGO_PROFILE_RELEASE_OPT_LEVEL", opt_level.to_string()))
}

/// Whether cargo's record of installed programs has this version of a package, built with this
/// profile.
fn is_recorded(record: &[u8], name: &str, version: &str, profile: &str) -> bool {
    let record: serde_json::Value = serde_json::from_slice(record).unwrap_or_default();
    let package = format!("{name} {version} ");
    let mut installs = record["installs"].as_object().into_iter().flatten();
    installs.any(|(id, install)| id.starts_with(&package) && install["profile"] == profile)
}

#[cfg(test)]
mod tests {
    use super::is_recorded;

    #[test]
    fn a_program_of_another_version_or_profile_is_installed_again() {
        let record = br#"{"installs": {
            "cargo-deny 0.20.2 (registry+https://example.com/index)": {"profile": "dev"}
        }}"#;
        assert!(is_recorded(record, "cargo-deny", "0.20.2", "dev"));
        assert!(!is_recorded(record, "cargo-deny", "0.20.2", "release"));
        assert!(!is_recorded(record, "cargo-deny", "0.20", "dev"));
        assert!(!is_recorded(b"", "cargo-deny", "0.20.2", "dev"), "there is no record yet");
    }
}

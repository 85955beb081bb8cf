//! Gets what tests need besides the build: Debian packages, and programs that are unpacked below
//! `target/`. A run of some tests gets only what `xtask/needs.txt` names for these.

use crate::{
    docker, machine,
    packages::{self, Package},
    process,
    test::TestProgram,
};
use std::{env, path::PathBuf, process::Command};

const TABLE: &str = include_str!("../needs.txt");

/// Debian packages, with their purposes.
const PACKAGES: &[(&str, &str)] = &[
    ("busybox-static", "the images of tests are made of it"),
    ("procps", "lists the processes of a container"),
    ("bzip2", "decompresses archives for containers"),
    ("xz-utils", "compresses the tarball"),
    ("rpm", "builds and checks the RPM package"),
    ("apt-utils", "writes the index of the apt repository"),
    ("gpg", "signs a release"),
    ("gpg-agent", "holds the key for gpg"),
    ("gpgv", "verifies signatures"),
    ("buildah", "builds images"),
    ("runc", "runs the steps of builds"),
    ("iproute2", "links and addresses of tests"),
    ("tcpdump", "captures what crosses the wire between nodes"),
    ("wireguard-go", "another WireGuard, for the overlay to talk to"),
    ("ethtool", "turns a network card's offloads on and off"),
    ("nftables", "firewalls and routers"),
    ("wireguard-tools", "sets up the other WireGuard"),
    ("tshark", "reads captures of the tunnel with the keys"),
    ("keepalived", "moves an address between containers"),
    ("libfaketime", "sets the clock of one daemon"),
    ("e2fsprogs", "makes disks that can lose their power"),
    ("xfsprogs", "makes a disk with reflinks"),
    ("btrfs-progs", "the same"),
    ("redis-tools", "contains Redis, and starts no server"),
    ("rclone", "a third-party volume plugin"),
    ("fuse3", "mounts volumes for rclone"),
    ("bind9-dnsutils", "queries name servers"),
    ("pebble", "a CA that speaks ACME"),
    ("openssl", "makes and checks certificates"),
    ("curl", "an HTTP client"),
    ("nghttp2-client", "load over HTTP/2"),
    ("python3", "writes to a mapped file"),
    ("python3-yaml", "reads the cases of Traefik's labels"),
    ("python3-grpcio", "servers and clients of gRPC"),
    ("python3-gunicorn", "a server of HTTP"),
    ("unbound-host", "a resolver library, for name servers to answer"),
    ("python3-pycares", "another one"),
    ("musl-tools", "another one, of Alpine's images"),
    ("default-jre-headless", "Java's resolvers"),
    ("libkmod2", "for systemd-resolved, another resolver"),
    ("python3-pip", "gets packages of PyPI"),
    ("iptables", "for Docker's daemon, to compare with"),
];

/// Gets a program. Without it, its tests are skipped.
type Get = fn() -> Option<PathBuf>;

/// Programs, by the environment variables that name them.
const PROGRAMS: &[(&str, Get)] = &[
    ("SHOAL_ALERTMANAGER", docker::alertmanager),
    ("SHOAL_BIND", docker::bind),
    ("SHOAL_CADVISOR", docker::cadvisor),
    ("SHOAL_CFSSL", docker::cfssl),
    ("SHOAL_CHROMIUM", docker::chromium),
    ("SHOAL_COMPOSE", docker::compose),
    ("SHOAL_DOCKERD", docker::newest_daemon),
    ("SHOAL_DOCKER_PY", docker::python_sdk),
    ("SHOAL_FIREWALLS", docker::firewalls),
    ("SHOAL_NGINX", docker::nginx),
    ("SHOAL_OTLP_PY", docker::otlp_definitions),
    ("SHOAL_PATRONI", docker::patroni),
    ("SHOAL_POSTGRES", docker::postgres),
    ("SHOAL_PROMETHEUS", docker::prometheus),
    ("SHOAL_RESOLVED", docker::resolved),
    ("SHOAL_RESTIC", docker::restic),
    ("SHOAL_TRAEFIK", docker::traefik),
];

/// The tests of a run.
pub(crate) enum Selection {
    All,
    /// The lines of the table that apply to them.
    Only(String),
}

impl Selection {
    pub(crate) fn of(programs: &[TestProgram], filter: Option<&str>) -> anyhow::Result<Self> {
        applying(programs, filter).map(Self::Only)
    }

    fn has(&self, need: &str) -> bool {
        let lines = match self {
            Self::All => TABLE,
            Self::Only(lines) => lines,
        };
        // The multi-node tests have the largest downloads, which are in vain if they cannot run.
        entries(lines).any(|entry| {
            entry.iter().skip(2).any(|named| named.trim_end_matches('?') == need)
                && (entry[0] != "tests" || machine::runs_clusters())
        })
    }

    pub(crate) fn packages(&self) -> Vec<Package> {
        let needed = PACKAGES.iter().filter(|(name, _)| self.has(name));
        needed.map(|(name, why)| Package::new(*name, why)).collect()
    }

    /// Gets all that these tests need, and returns the environment variables that name it.
    pub(crate) fn provide(&self) -> anyhow::Result<Vec<(&'static str, String)>> {
        let wanted = self.packages();
        if !wanted.is_empty() {
            optional_unless_installable(packages::install(&wanted))?;
        }
        let mut path = env::var("PATH").unwrap_or_default();
        if self.has("docker-registry")
            && let Some(directory) = optional_unless_installable(docker::registry())?
        {
            // It comes last, so that installed programs take precedence over unpacked ones.
            path = format!("{path}:{}", directory.display());
        }
        let mut variables = vec![("PATH", path)];
        if self.has("docker")
            && let Some(client) = optional_unless_installable(docker::client())?
        {
            variables.push(("SHOAL_DOCKER", client.display().to_string()));
        }
        let needed = PROGRAMS.iter().filter(|(name, _)| self.has(name));
        variables
            .extend(needed.filter_map(|(name, get)| Some((*name, get()?.display().to_string()))));
        Ok(variables)
    }
}

/// Installing packages requires root and apt. Without them, the run continues with what is there.
fn optional_unless_installable<T>(result: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
    match result {
        Err(error) if !packages::can_install() => {
            println!("Some tests will be skipped: {error:#}");
            Ok(None)
        }
        result => result.map(Some),
    }
}

/// Returns a fault for each entry that applies to no test. `programs` are all of the workspace.
pub(crate) fn stale_entries(programs: &[TestProgram]) -> anyhow::Result<Vec<String>> {
    Ok(stale(TABLE, &applying(programs, None)?))
}

fn stale(table: &str, applying: &str) -> Vec<String> {
    let applying = Vec::from_iter(entries(applying));
    let stale = entries(table).filter(|entry| !applying.contains(entry));
    stale.map(|entry| format!("xtask/needs.txt: no test matches `{}`", entry.join(" "))).collect()
}

/// Returns the lines of the table that apply to the tests whose names contain `filter`.
fn applying(programs: &[TestProgram], filter: Option<&str>) -> anyhow::Result<String> {
    let lines = |program: &TestProgram| {
        let mut runner = Command::new(machine::runner());
        runner.current_dir(&program.directory).arg("--entries").arg(&program.executable);
        process::output(runner.args(filter))
    };
    programs.iter().map(lines).collect()
}

/// Returns the words of each entry: a directory, a pattern and needs.
fn entries(lines: &str) -> impl Iterator<Item = Vec<&str>> {
    let lines = lines.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| line.split_whitespace().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_without_an_entry_get_nothing() {
        let variables = Selection::Only(String::new()).provide().unwrap();
        assert_eq!(variables, [("PATH", env::var("PATH").unwrap())]);
    }

    #[test]
    fn tests_get_the_packages_of_their_entries_and_no_others() {
        let packages = Selection::Only("a curl root bzip2\nb * pebble?\n".to_owned()).packages();
        assert_eq!(Vec::from_iter(packages.iter().map(|p| p.name.as_str())), ["bzip2", "pebble"]);
    }

    #[test]
    fn all_that_can_be_provided_is_needed_by_a_test() {
        let named = Vec::from_iter(entries(TABLE).flatten().map(|need| need.trim_end_matches('?')));
        for name in PACKAGES.iter().map(|p| p.0).chain(PROGRAMS.iter().map(|p| p.0)) {
            assert!(named.contains(&name), "{name}");
        }
    }

    #[test]
    fn an_entry_that_applies_to_no_test_is_a_fault() {
        let faults = stale("# A comment.\n\na  old::  root\na  new::  root\n", "a new:: root\n");
        assert_eq!(faults, ["xtask/needs.txt: no test matches `a old:: root`"]);
    }
}

//! Gets what tests need besides the build: Debian packages, and programs that are unpacked below
//! `target/`. A run gets only what `xtask/needs.txt` names for its tests.

use crate::{
    docker, machine,
    packages::{self, Package},
    setup,
    suites::Item,
    test_programs::{MULTI_NODE_DIRECTORY, TestProgram},
};
use std::{collections::BTreeSet, env, path::PathBuf};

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
    ("git", "fetches the contexts of builds"),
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
    ("golang-go", "Go's resolver"),
    ("nodejs", "Node.js's resolver"),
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
    ("SHOAL_BUILDX", docker::buildx),
    ("SHOAL_CADVISOR", docker::cadvisor),
    ("SHOAL_CFSSL", docker::cfssl),
    ("SHOAL_CHROMIUM", docker::chromium),
    ("SHOAL_COMPOSE", docker::compose),
    ("SHOAL_DOCKERD", docker::newest_daemon),
    ("SHOAL_DOCKER_PY", docker::python_sdk),
    ("SHOAL_FIREWALLS", docker::firewalls),
    ("SHOAL_HAPROXY", docker::haproxy),
    ("SHOAL_NEWEST_BUILDX", docker::newest_buildx),
    ("SHOAL_NEWEST_DOCKER", docker::newest_client),
    ("SHOAL_NGINX", docker::nginx),
    ("SHOAL_OTLP_PY", docker::otlp_definitions),
    ("SHOAL_PATRONI", docker::patroni),
    ("SHOAL_POSTGRES", docker::postgres),
    ("SHOAL_PROMETHEUS", docker::prometheus),
    ("SHOAL_RESOLVED", docker::resolved),
    ("SHOAL_RESTIC", docker::restic),
    ("SHOAL_TRAEFIK", docker::traefik),
];

/// What the tests of a run need.
pub(crate) struct Selection {
    needs: BTreeSet<&'static str>,
}

impl Selection {
    pub(crate) fn of(
        programs: &[TestProgram],
        is_selected: impl Fn(&TestProgram, &str) -> bool,
    ) -> Self {
        Self::new(entries(TABLE).filter(|entry| entry.applies_in(programs, &is_selected)))
    }

    /// Selects by lines of `xtask/suites.txt`, which is possible before anything is built.
    pub(crate) fn of_items<'a>(items: impl Iterator<Item = &'a Item>) -> Self {
        let items = Vec::from_iter(items);
        Self::new(entries(TABLE).filter(|entry| items.iter().any(|item| entry.applies_to(item))))
    }

    fn new(entries: impl Iterator<Item = Entry>) -> Self {
        let mut needs = BTreeSet::new();
        for entry in entries {
            // The multi-node tests have the largest downloads, which are in vain if they cannot run.
            if entry.directory != MULTI_NODE_DIRECTORY || machine::runs_clusters() {
                needs.extend(entry.needs);
            }
        }
        Self { needs }
    }

    fn has(&self, need: &str) -> bool {
        self.needs.contains(need)
    }

    fn packages(&self) -> Vec<Package> {
        let needed = PACKAGES.iter().filter(|(name, _)| self.has(name));
        needed.map(|(name, why)| Package::new(*name, why)).collect()
    }

    /// Lists and installs the packages of the build and of these tests.
    fn install(&self) -> anyhow::Result<()> {
        let mut programs = Vec::new();
        for name in PROGRAMS.iter().map(|(name, _)| *name).chain(["docker", "docker-registry"]) {
            if self.has(name) {
                programs.push(name.trim_start_matches("SHOAL_").to_lowercase());
            }
        }
        if !programs.is_empty() {
            println!(
                "Programs that these tests use, downloaded if missing: {}",
                programs.join(", ")
            );
        }
        let mut wanted = setup::packages_for(setup::Purpose::Build);
        if !packages::can_install() {
            // Tests can be skipped, but the build cannot.
            packages::install(&wanted)?;
        }
        wanted.extend(self.packages());
        optional_unless_installable(packages::install(&wanted))?;
        Ok(())
    }

    /// Gets all that these tests need, and returns the environment variables that name it.
    pub(crate) fn provide(&self) -> anyhow::Result<Vec<(&'static str, String)>> {
        self.install()?;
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
pub(crate) fn stale_entries(programs: &[TestProgram]) -> Vec<String> {
    let mut faults = Vec::new();
    for entry in entries(TABLE).filter(|entry| !entry.applies_in(programs, |_, _| true)) {
        let Entry { directory, pattern, .. } = entry;
        faults.push(format!("xtask/needs.txt: no test matches `{directory} {pattern}`"));
    }
    faults
}

/// A line of the table.
struct Entry {
    directory: &'static str,
    pattern: &'static str,
    needs: Vec<&'static str>,
}

impl Entry {
    fn applies_in(
        &self,
        programs: &[TestProgram],
        is_selected: impl Fn(&TestProgram, &str) -> bool,
    ) -> bool {
        programs.iter().filter(|program| program.package == self.directory).any(|program| {
            let mut tests = program.tests.iter();
            tests.any(|test| self.matches(&program.target, test) && is_selected(program, test))
        })
    }

    fn applies_to(&self, item: &Item) -> bool {
        let is_for_clusters = self.directory == MULTI_NODE_DIRECTORY;
        match item {
            Item::Program { directory, .. } => !is_for_clusters && self.directory == directory,
            Item::ClusterTest { program, test } => is_for_clusters && self.matches(program, test),
        }
    }

    /// Matches as `xtask/runner` does.
    fn matches(&self, program: &str, test: &str) -> bool {
        begins_like(test, self.pattern) || begins_like(&format!("{program}/{test}"), self.pattern)
    }
}

fn begins_like(name: &str, pattern: &str) -> bool {
    let mut parts = pattern.split('*');
    let Some(rest) = parts.next().and_then(|first| name.strip_prefix(first)) else { return false };
    parts.try_fold(rest, |rest, part| Some(rest.split_once(part)?.1)).is_some()
}

fn entries(table: &'static str) -> impl Iterator<Item = Entry> {
    table.lines().filter(|line| !line.starts_with('#')).filter_map(|line| {
        let mut words = line.split_whitespace();
        let directory = words.next()?;
        let pattern = words.next()?;
        let needs = words.map(|need| need.trim_end_matches('?')).collect();
        Some(Entry { directory, pattern, needs })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suites::{Suite, Suites};

    #[test]
    fn tests_without_an_entry_get_nothing() {
        let item = Item::Program { directory: "tests".into(), program: "shoal_tests".into() };
        assert!(Selection::of_items([&item].into_iter()).needs.is_empty());
    }

    #[test]
    fn tests_get_the_packages_of_their_entries_and_no_others() {
        let packages = Selection::new(entries("a curl root bzip2\nb * pebble?\n")).packages();
        assert_eq!(Vec::from_iter(packages.iter().map(|p| p.name.as_str())), ["bzip2", "pebble"]);
    }

    #[test]
    fn the_quick_suite_needs_none_of_the_large_programs() {
        let suites = Suites::read().unwrap();
        let large = ["SHOAL_CHROMIUM", "SHOAL_DOCKERD", "SHOAL_POSTGRES", "default-jre-headless"];
        for entry in
            entries(TABLE).filter(|entry| large.iter().any(|need| entry.needs.contains(need)))
        {
            assert_eq!(suites.items(&[Suite::Quick]).find(|item| entry.applies_to(item)), None);
        }
    }

    #[test]
    fn all_that_can_be_provided_is_needed_by_a_test() {
        let named = Vec::from_iter(entries(TABLE).flat_map(|entry| entry.needs));
        for name in PACKAGES.iter().map(|p| p.0).chain(PROGRAMS.iter().map(|p| p.0)) {
            assert!(named.contains(&name), "{name}");
        }
    }

    #[test]
    fn a_pattern_matches_the_beginning_of_a_name() {
        assert!(begins_like("mesh::kept_nginx_test", "mesh::*nginx"));
        assert!(begins_like("mesh::kept", "*"));
        assert!(!begins_like("http::mesh::nginx", "mesh::*nginx"));
        assert!(!begins_like("mesh::kept", "mesh::*nginx"));
    }

    #[test]
    fn an_entry_that_applies_to_no_test_is_a_fault() {
        let fault = "xtask/needs.txt: no test matches `tests cluster/`";
        assert!(stale_entries(&[]).contains(&fault.to_owned()));
    }
}

//! What tests need besides the build: Debian packages, and programs that are unpacked below
//! `target/`. A run of some tests gets only what these need.

use crate::{
    docker,
    packages::{self, Package},
    test::TestProgram,
    test_runs,
};
use std::{env, path::PathBuf};

/// Those that need something, by the beginnings of their names in a [`Selection`].
type Users = &'static [&'static str];

const CLUSTERS: &str = "tests:";
const RESOLVERS: Users = &["tests: resolvers::"];
const OVERLAY: &str = "dataplane/overlay";
const PROXY: &str = "dataplane/http";
const CERTIFICATES: &str = "control/certificates";
const PLUGINS: Users = &["runtime/volumes", "tests: plugins::"];
/// Crates whose tests run containers or busybox.
const CONTAINERS: Users = &[
    CLUSTERS,
    OVERLAY,
    "runtime/containers",
    "runtime/images",
    "runtime/registry",
    "control/api",
    "control/cli",
    "control/exchange",
    "control/standalone",
];
/// Crates whose tests make links.
const LINKS: Users = &[
    CLUSTERS,
    "ebpf/packet-tests",
    "dataplane/",
    "runtime/volumes",
    CERTIFICATES,
    "control/agent",
    "control/cli",
    "control/network",
    "control/shoal",
];

/// Debian packages, with their purposes.
const PACKAGES: &[(&str, &str, Users)] = &[
    ("busybox-static", "the images of tests are made of it", CONTAINERS),
    ("procps", "lists the processes of a container", CONTAINERS),
    ("bzip2", "decompresses archives for containers", CONTAINERS),
    ("iproute2", "links and addresses of tests", LINKS),
    ("tcpdump", "captures what crosses the wire between nodes", &[CLUSTERS, OVERLAY]),
    (
        "wireguard-go",
        "another WireGuard, for the overlay to talk to",
        &[OVERLAY, "tests: edge::", "tests: guests::"],
    ),
    ("nftables", "firewalls and routers", &["tests: edge::", "tests: addresses::"]),
    ("wireguard-tools", "sets up the other WireGuard", &[CLUSTERS, OVERLAY]),
    ("tshark", "reads captures of the tunnel with the keys", &[OVERLAY]),
    ("keepalived", "moves an address between containers", &["tests: single::segments::"]),
    ("libfaketime", "sets the clock of one daemon", &[CLUSTERS]),
    ("rclone", "a third-party volume plugin", PLUGINS),
    ("fuse3", "mounts volumes for rclone", PLUGINS),
    ("bind9-dnsutils", "queries name servers", &[CLUSTERS, CERTIFICATES]),
    ("pebble", "a CA that speaks ACME", &[CLUSTERS, CERTIFICATES]),
    ("openssl", "makes and checks certificates", &[CLUSTERS, CERTIFICATES, PROXY]),
    ("curl", "an HTTP client", &[CLUSTERS, CERTIFICATES]),
    ("nghttp2-client", "load over HTTP/2", &["tests: http::clients::"]),
    ("python3-yaml", "reads the cases of Traefik's labels", &["tests: http::cases::"]),
    ("python3-grpcio", "servers and clients of gRPC", &["tests: mesh::"]),
    ("python3-gunicorn", "a server of HTTP", &["tests: mesh::"]),
    ("unbound-host", "a resolver library, for name servers to answer", RESOLVERS),
    ("python3-pycares", "another one", RESOLVERS),
    ("musl-tools", "another one, of Alpine's images", RESOLVERS),
    ("default-jre-headless", "Java's resolvers", RESOLVERS),
    ("libkmod2", "for systemd-resolved, another resolver", RESOLVERS),
    ("python3-pip", "gets packages of PyPI", &["tests: docker_py::", "tests: who_calls::"]),
    ("iptables", "for Docker's daemon, to compare with", &[CLUSTERS]),
];

/// Gets a program. Without it, its tests say that they did not run.
type Get = fn() -> Option<PathBuf>;

/// Programs, by the environment variables that name them.
const PROGRAMS: &[(&str, Get, Users)] = &[
    ("SHOAL_BIND", docker::bind, &[CERTIFICATES]),
    ("SHOAL_CADVISOR", docker::cadvisor, &["tests: cadvisor::"]),
    ("SHOAL_CFSSL", docker::cfssl, &["tests: rotation::"]),
    (
        "SHOAL_CHROMIUM",
        docker::chromium,
        &["tests: ui::", "tests: who_calls::", "tests: http::clients::"],
    ),
    ("SHOAL_COMPOSE", docker::compose, &["tests: compose::"]),
    ("SHOAL_DOCKERD", docker::newest_daemon, &["tests: migrate::", "tests: transcripts::"]),
    ("SHOAL_DOCKER_PY", docker::python_sdk, &["tests: docker_py::"]),
    ("SHOAL_FIREWALLS", docker::firewalls, &["tests: firewalls::"]),
    ("SHOAL_NGINX", docker::nginx, &["tests: mesh::"]),
    ("SHOAL_OTLP_PY", docker::otlp_definitions, &["tests: who_calls::"]),
    ("SHOAL_POSTGRES", docker::postgres, &["tests: databases::", "tests: moves::"]),
    ("SHOAL_PROMETHEUS", docker::prometheus, &["tests: monitoring::", "tests: docker_sd::"]),
    ("SHOAL_RESOLVED", docker::resolved, RESOLVERS),
    ("SHOAL_TRAEFIK", docker::traefik, &[PROXY, "tests: traefik::", "tests: http::import::"]),
];
const DOCKER_CLIENT: Users = &[CLUSTERS, "control/api", "control/cli"];
const REGISTRY: Users = &[
    "runtime/registry",
    "control/cli",
    "tests: exchange::",
    "tests: images::",
    "tests: transcripts::",
];

/// The tests of a run.
pub(crate) enum Selection {
    All,
    /// Names of test programs, which begin with their directories. A multi-node test stands by itself,
    /// as `tests: NAME`.
    Only(Vec<String>),
}

impl Selection {
    pub(crate) fn of(programs: &[TestProgram], filter: Option<&str>) -> anyhow::Result<Self> {
        let mut names = Vec::new();
        for program in programs {
            if program.multi_node {
                let tests = test_runs::list(program, filter)?;
                names.extend(tests.iter().map(|test| format!("{CLUSTERS} {test}")));
            } else {
                names.push(program.name.clone());
            }
        }
        Ok(Self::Only(names))
    }

    fn has(&self, users: Users) -> bool {
        match self {
            Self::All => true,
            Self::Only(names) => {
                names.iter().any(|name| users.iter().any(|user| name.starts_with(user)))
            }
        }
    }

    pub(crate) fn packages(&self) -> Vec<Package> {
        let needed = PACKAGES.iter().filter(|(_, _, users)| self.has(users));
        needed.map(|(name, why, _)| Package::new(*name, why)).collect()
    }

    /// Gets all that these tests need, and returns the environment variables that name it.
    pub(crate) fn provide(&self) -> anyhow::Result<Vec<(&'static str, String)>> {
        let wanted = self.packages();
        if !wanted.is_empty() {
            packages::install(&wanted)?;
        }
        let mut path = env::var("PATH").unwrap_or_default();
        if self.has(REGISTRY) {
            // It comes last, so that installed programs take precedence over unpacked ones.
            path = format!("{path}:{}", docker::registry()?.display());
        }
        let mut variables = vec![("PATH", path)];
        if self.has(DOCKER_CLIENT) {
            variables.push(("SHOAL_DOCKER", docker::client()?.display().to_string()));
        }
        let needed = PROGRAMS.iter().filter(|(_, _, users)| self.has(users));
        variables.extend(
            needed.filter_map(|(name, get, _)| Some((*name, get()?.display().to_string()))),
        );
        Ok(variables)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn only(name: &str) -> Selection {
        Selection::Only(vec![name.to_owned()])
    }

    #[test]
    fn the_tests_of_a_pure_crate_get_nothing() {
        for program in ["control/cores: shoal_cores (lib)", "tests/simulator: seeds (test)"] {
            assert!(only(program).packages().is_empty());
            let variables = only(program).provide().unwrap();
            assert_eq!(variables, [("PATH", env::var("PATH").unwrap())]);
        }
    }

    #[test]
    fn a_multi_node_test_gets_what_its_module_needs() {
        let has_java = |selection: Selection| {
            selection.packages().iter().any(|package| package.name == "default-jre-headless")
        };
        assert!(has_java(only("tests: resolvers::all_find_a_service")) && has_java(Selection::All));
        assert!(!has_java(only("tests: vip::a_vip_answers_ping_and_udp")));
        assert!(only("tests: vip::a_vip_answers_ping_and_udp").has(DOCKER_CLIENT));
    }
}

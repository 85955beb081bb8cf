//! The hosts of a run: a cluster of three nodes, a single node for Compose, and a laptop. Each has
//! a private root file system, so a path exists only on the host where it was created.

use crate::stand_in;
use anyhow::{Context as _, ensure};
use serde::de::DeserializeOwned;
use shoal_tests::{Cluster, Host, Node, Outcome, patiently, shoal, start_logging, wait_for};
use std::{
    fs,
    path::{Path, PathBuf},
};

const CLUSTER_NODES: usize = 3;
/// Reserved for benchmarks (RFC 2544). The default pools overlap the subnets that projects choose.
const ADDRESS_POOL: &str = "base=198.18.0.0/16,size=24";

/// A way to run a project.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    /// The control: Docker Compose on the single node.
    Compose,
    /// `shoal stack deploy` on the manager, which alone has the project.
    Node,
    /// `shoal stack deploy` on the laptop.
    Outside,
}

impl Side {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Compose => "compose",
            Self::Node => "node",
            Self::Outside => "outside",
        }
    }
}

pub(crate) struct Hosts {
    cluster: Cluster,
    pub(crate) compose: PathBuf,
    pub(crate) shoal: PathBuf,
}

impl Hosts {
    pub(crate) fn start(compose: &Path) -> anyhow::Result<Self> {
        let builder = Cluster::builder().nodes(CLUSTER_NODES + 1).clients(1).without_daemons();
        let cluster = builder.start()?;
        let hosts = Self { cluster, compose: compose.canonicalize()?, shoal: shoal()? };
        let log = |node: &Node| node.data_root().with_file_name("daemon.log");
        for node in hosts.cluster.nodes() {
            fs::create_dir_all(node.exec_root())?;
            hosts.isolate(node, &hosts.cluster.directory().join(node.name()))?;
            let mut daemon = node.daemon_command()?;
            daemon.args(["--default-address-pool", ADDRESS_POOL]);
            // Debug logs and frequent health rounds, as in other tests, would slow a large run.
            start_logging(daemon.env_remove("SHOAL_HEALTH_INTERVAL"), &log(node))?;
        }
        hosts.isolate(hosts.cluster.client(0), &hosts.cluster.node(0).exec_root())?;
        for node in hosts.cluster.nodes() {
            wait_for("the daemon", patiently(), || request(node, "GET", "/_ping", ""))
                .with_context(|| node.logs())?;
        }
        hosts.cluster.form_swarm(CLUSTER_NODES)?;
        hosts.cluster.load_image(&stand_in::image()?)?;
        Ok(hosts)
    }

    /// The nodes that run a side's containers. The client talks to the first one.
    pub(crate) fn nodes(&self, side: Side) -> &[Node] {
        match side {
            Side::Compose => &self.cluster.nodes()[CLUSTER_NODES..],
            Side::Node | Side::Outside => &self.cluster.nodes()[..CLUSTER_NODES],
        }
    }

    /// The host that has the project and runs the client.
    pub(crate) fn client(&self, side: Side) -> &Host {
        match side {
            Side::Compose | Side::Node => &self.nodes(side)[0],
            Side::Outside => self.cluster.client(0),
        }
    }

    /// Where this process finds an absolute path of a host.
    pub(crate) fn path_on(&self, host: &Host, path: &Path) -> PathBuf {
        self.disk(host).join("root").join(path.strip_prefix("/").unwrap_or(path))
    }

    fn disk(&self, host: &Host) -> PathBuf {
        self.cluster.directory().join("disks").join(host.name())
    }

    fn isolate(&self, host: &Host, kept: &Path) -> anyhow::Result<()> {
        let mut shell = host.command("sh");
        shell.args(["-ec", include_str!("private-root.sh"), "private-root"]);
        Outcome::of(shell.args([&self.disk(host), kept, &self.shoal, &self.compose]))?.ok()?;
        let seen = Outcome::of(host.command("test").arg("-e").arg(self.disk(host)))?;
        ensure!(seen.status.code() == Some(1), "{} still sees the machine's files", host.name());
        Ok(())
    }
}

/// Sends an API request that must succeed, and returns the response's body.
pub(crate) fn request(node: &Node, method: &str, path: &str, body: &str) -> anyhow::Result<String> {
    let response = node.api(method, path, body).with_context(|| format!("{method} {path}"))?;
    ensure!(response.status < 300, "{method} {path}: {}", response.body.trim());
    Ok(response.body)
}

pub(crate) fn get<T: DeserializeOwned>(node: &Node, path: &str) -> anyhow::Result<T> {
    Ok(serde_json::from_str(&request(node, "GET", path, "")?)?)
}

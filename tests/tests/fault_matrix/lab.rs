//! The cluster of one trial, with its services and probers. `web` has a task on each node and no health
//! check, and `db` has its only task on node 2. Nodes are numbered from 1, like their host names.

use crate::probers::Probers;
use anyhow::{Context as _, ensure};
use serde_json::Value;
use shoal_tests::{
    Access, Cluster, Host, Node, Outside, WEB_IMAGE, patiently,
    probes::{Files, HTTP_PORT, MESH_PORT, PUBLISHED_PORT, SITE},
    program_mounts, shoal, start_logging, web_image,
};
use std::{fs, os::unix::fs::PermissionsExt as _, path::PathBuf};

pub(crate) const NODES: [u8; 3] = [1, 2, 3];
/// The node that suffers, unless a fault says otherwise.
pub(crate) const VICTIM: u8 = 2;
const PROBE_PROGRAM: &str = env!("CARGO_BIN_EXE_shoal-probe");

/// Which nodes are managers, and how they are connected.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    /// Node 1 is the only manager.
    Plain,
    /// All nodes are managers, and node 1 leads.
    Managers,
    /// Like `Plain`, but the victim is behind a router that picks random ports and admits only answers.
    Nat,
}

impl Shape {
    /// Returns the nodes that the outside host can reach.
    pub(crate) fn public_nodes(self) -> Vec<u8> {
        NODES.into_iter().filter(|node| self != Self::Nat || *node != VICTIM).collect()
    }
}

pub(crate) struct Lab {
    pub(crate) cluster: Cluster,
    pub(crate) files: Files,
    shape: Shape,
    _outside: Outside,
}

impl Lab {
    /// Creates the hosts. No daemon runs yet.
    pub(crate) fn create(shape: Shape) -> anyhow::Result<Self> {
        let builder = Cluster::builder().nodes(NODES.len()).clients(1);
        let mut cluster = builder.without_daemons().start()?;
        if shape == Shape::Nat {
            cluster.set_access(index(VICTIM), Access::RandomNat)?;
        }
        let files = Files(cluster.directory().join("probes"));
        fs::create_dir(files.directory())?;
        Ok(Self { _outside: Outside::start(&cluster)?, cluster, files, shape })
    }

    /// Starts everything, and waits until all probes succeed.
    pub(crate) fn start(&self) -> anyhow::Result<Probers> {
        self.write_launcher()?;
        for node in NODES {
            self.node(node).set_resolver(Outside::resolver())?;
            self.start_daemon(node)?;
        }
        self.cluster.load_image(&web_image()?)?;
        self.form_swarm()?;
        self.create_services()?;
        self.start_probers()?;
        let mut probers = Probers::new(self.files.clone(), &self.shape.public_nodes());
        probers.wait_for_calm()?;
        Ok(probers)
    }

    pub(crate) fn node(&self, number: u8) -> &Node {
        self.cluster.node(index(number))
    }

    pub(crate) fn start_daemon(&self, node: u8) -> anyhow::Result<()> {
        self.node(node).start_daemon_within(&self.launcher(), patiently())
    }

    /// Runs `shoal` as a client of a node. The arguments contain no spaces.
    pub(crate) fn shoal(&self, node: u8, line: &str) -> anyhow::Result<String> {
        self.node(node).shoal(&Vec::from_iter(line.split_whitespace()))?.ok()
    }

    /// Begins a rolling update of `web`.
    pub(crate) fn update(&self, flags: &str) -> anyhow::Result<()> {
        let line = format!("service update -d -q --no-resolve-image --force {flags} web");
        self.shoal(1, &line).map(drop)
    }

    /// Succeeds if this manager says that the update of `web` is complete.
    pub(crate) fn check_updated(&self, manager: u8) -> anyhow::Result<()> {
        let response = self.node(manager).api("GET", "/services/web", "")?;
        let service: Value = serde_json::from_str(&response.body)?;
        let update = &service["UpdateStatus"];
        ensure!(update["State"] == "completed", "the update's status is {update}");
        Ok(())
    }

    fn launcher(&self) -> PathBuf {
        self.cluster.directory().join("launch-shoal")
    }

    /// Other tests let nodes report their health more often. The matrix measures what users get.
    fn write_launcher(&self) -> anyhow::Result<()> {
        let program = shoal()?;
        let script = format!(
            "#!/bin/sh\nunset SHOAL_HEALTH_INTERVAL\nexec '{}' \"$@\"\n",
            program.display()
        );
        fs::write(self.launcher(), script)?;
        Ok(fs::set_permissions(self.launcher(), fs::Permissions::from_mode(0o755))?)
    }

    fn form_swarm(&self) -> anyhow::Result<()> {
        let first = self.node(1).addr();
        self.shoal(1, &format!("swarm init --advertise-addr {first}"))?;
        let role = if self.shape == Shape::Managers { "manager" } else { "worker" };
        let token = self.shoal(1, &format!("swarm join-token -q {role}"))?;
        for node in &NODES[1..] {
            self.shoal(*node, &format!("swarm join --token {token} {first}:2377"))?;
        }
        self.cluster.wait_until_ready(NODES.len())
    }

    fn create_services(&self) -> anyhow::Result<()> {
        self.shoal(1, "network create -d overlay --attachable app")?;
        // The command gives up too soon for a busy machine. The probes show when the proxies work.
        self.shoal(1, "http enable --ca own --timeout 0s")?;
        let web = format!(
            "--name web --mode global -p {PUBLISHED_PORT}:{HTTP_PORT} --update-order start-first \
             -e NAME={{{{.Node.Hostname}}}} -l shoal.http.ports={MESH_PORT} -l traefik.enable=true \
             -l traefik.http.routers.web.rule=Host(`{SITE}`) \
             -l traefik.http.services.web.loadbalancer.server.port={HTTP_PORT}"
        );
        let db = format!("--name db --constraint node.hostname==node{VICTIM} -e NAME=db");
        for flags in [web, db] {
            let create = "service create -d -q --no-resolve-image --stop-grace-period 2s";
            // The status would report several tasks that can write to one directory.
            let command = format!("{create} {flags} {},ro", self.mount_of_files());
            self.start_container(1, &command, "serve $NAME")?;
        }
        self.cluster.wait_for_tasks("web", NODES.len(), patiently())?;
        self.cluster.wait_for_tasks("db", 1, patiently()).map(drop)
    }

    fn start_probers(&self) -> anyhow::Result<()> {
        let web = self.cluster.vip("web", "app")?;
        let db = self.cluster.vip("db", "app")?;
        let command = format!("run -d --name probe {}", self.mount_of_files());
        for node in NODES {
            self.start_container(node, &command, &format!("inside {node} {web} {db}"))?;
        }
        let mut outside = self.cluster.client(0).command(PROBE_PROGRAM);
        outside.arg(self.files.directory()).arg("outside");
        outside.args(self.shape.public_nodes().iter().map(u8::to_string));
        start_logging(&mut outside, &self.files.directory().join("outside.log"))
    }

    fn mount_of_files(&self) -> String {
        format!("--mount=type=bind,src={},dst=/files", self.files.directory().display())
    }

    /// Completes a command that starts containers, so that they run `shoal-probe` in this role.
    fn start_container(&self, node: u8, command: &str, role: &str) -> anyhow::Result<()> {
        let line = format!("{command} --network app {}", program_mounts());
        let program = format!("--mount=type=bind,src={PROBE_PROGRAM},dst=/shoal-probe,ro");
        // Without the trap, a container's first process would ignore SIGTERM.
        let script = format!("trap 'exit 0' TERM; /shoal-probe /files {role} & wait $!");
        let mut arguments = Vec::from_iter(line.split_whitespace());
        arguments.extend([&program, WEB_IMAGE, "sh", "-c", &script]);
        self.node(node).shoal(&arguments)?.ok().map(drop)
    }
}

/// Returns the index by which the cluster knows a node.
pub(crate) fn index(node: u8) -> usize {
    usize::from(node) - 1
}

/// Runs a shell script on a host, and returns its output. The first failure ends it.
pub(crate) fn sh(host: &Host, script: &str) -> anyhow::Result<String> {
    host.run(&["/bin/sh", "-ec", script])?.ok().with_context(|| format!("on {}", host.name()))
}

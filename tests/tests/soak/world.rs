//! The cluster of a run, what the operator has asked of it, and the means that all steps share.

use crate::{
    disk,
    history::{Event, Harm, Path, Recorder},
    workload::Wanted,
};
use anyhow::{Context as _, ensure};
use parking_lot::{
    MappedRecursiveRwLockReadGuard, Mutex, MutexGuard, RecursiveRwLock, RecursiveRwLockReadGuard,
    RwLock,
};
use serde_json::Value;
use shoal_tests::{Access, Cluster, Node, Outcome, Response, engine_api, shoal, wait_for};
use std::{
    path::PathBuf,
    process::Command,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    thread,
    time::Duration,
};

pub(crate) const NODES: usize = 5;
/// This worker is behind NAT.
pub(crate) const HOME_NODE: usize = NODES - 1;
/// How long the operator waits for a step, or for the healed cluster.
pub(crate) const PATIENCE: Duration = Duration::from_secs(150);

pub(crate) struct World {
    /// Only a boot writes it, so nobody may hold it while waiting for another node.
    pub(crate) cluster: RecursiveRwLock<Cluster>,
    pub(crate) history: Recorder,
    pub(crate) wanted: Mutex<Wanted>,
    pub(crate) directory: PathBuf,
    /// The operator's client.
    pub(crate) client: Mutex<PathBuf>,
    /// The program file that is installed on each node.
    pub(crate) installed: Mutex<Vec<PathBuf>>,
    /// Whoever writes this keeps the clients of the API waiting.
    pub(crate) api_clients: RwLock<()>,
    pub(crate) is_over: AtomicBool,
    /// The capture of the switch.
    pub(crate) wire: socket2::Socket,
    /// Sender, receiver and bytes of the last encrypted message there.
    pub(crate) last_message: Mutex<Option<(usize, usize, Vec<u8>)>>,
    hosts: [Mutex<()>; NODES],
    turn: AtomicUsize,
}

pub(crate) fn name(node: usize) -> String {
    format!("node{}", node + 1)
}

pub(crate) fn index(host: &str) -> anyhow::Result<usize> {
    (0..NODES).find(|node| name(*node) == host).with_context(|| format!("{host:?} is no node"))
}

impl World {
    /// Starts the daemons, which are in no swarm yet.
    pub(crate) fn start(earlier: Option<PathBuf>) -> anyhow::Result<Self> {
        let program = earlier.map_or_else(shoal, Ok)?;
        let mut cluster = Cluster::builder()
            .nodes(NODES)
            .clients(1)
            .without_daemons()
            .without_checks()
            .start()?;
        cluster.set_access(HOME_NODE, Access::OpenToClients)?;
        for node in cluster.nodes() {
            disk::create(node)?;
            node.start_daemon_of(&program)?;
        }
        Ok(Self {
            directory: cluster.directory().to_owned(),
            wire: crate::clients::wire::open(&cluster)?,
            last_message: Mutex::default(),
            cluster: RecursiveRwLock::new(cluster),
            history: Recorder::start(),
            wanted: Mutex::new(Wanted::at_first()),
            installed: Mutex::new(vec![program.clone(); NODES]),
            client: Mutex::new(program),
            api_clients: RwLock::default(),
            is_over: AtomicBool::new(false),
            hosts: Default::default(),
            turn: AtomicUsize::new(0),
        })
    }

    pub(crate) fn cluster(&self) -> RecursiveRwLockReadGuard<'_, Cluster> {
        self.cluster.read()
    }

    pub(crate) fn node(&self, node: usize) -> MappedRecursiveRwLockReadGuard<'_, Node> {
        RecursiveRwLockReadGuard::map(self.cluster(), |cluster| cluster.node(node))
    }

    /// Keeps other steps from a host's daemon, disk and link. Several are claimed in rising order.
    pub(crate) fn claim(&self, node: usize) -> MutexGuard<'_, ()> {
        self.hosts[node].lock()
    }

    pub(crate) fn start_daemon(&self, node: usize) -> anyhow::Result<()> {
        let program = self.installed.lock()[node].clone();
        self.node(node).start_daemon_of(&program)
    }

    pub(crate) fn managers(&self) -> Vec<usize> {
        self.wanted.lock().managers.clone()
    }

    pub(crate) fn workers(&self) -> Vec<usize> {
        let managers = self.managers();
        (0..NODES).filter(|node| !managers.contains(node)).collect()
    }

    /// Returns the managers in turn.
    pub(crate) fn manager(&self) -> usize {
        let managers = self.managers();
        managers[self.turn.fetch_add(1, Ordering::Relaxed) % managers.len()]
    }

    pub(crate) fn file(&self, name: &str) -> String {
        self.directory.join(name).display().to_string()
    }

    /// Declares what something may cost, while it does it.
    pub(crate) fn harming(
        &self,
        harms: &[Harm],
        act: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let begin = self.history.now();
        let result = act();
        for harm in harms {
            self.history.since(begin, Event::Harm(*harm));
        }
        result
    }

    /// Calls a client's function with rising numbers, until the run is over.
    pub(crate) fn repeat(&self, pause_ms: u64, mut ask: impl FnMut(usize)) {
        for turn in (0..usize::MAX).take_while(|_| !self.is_over.load(Ordering::Relaxed)) {
            ask(turn);
            thread::sleep(Duration::from_millis(pause_ms));
        }
    }

    pub(crate) fn api(
        &self,
        node: usize,
        method: &str,
        path: &str,
        body: &str,
    ) -> anyhow::Result<Response> {
        let socket = self.node(node).api_socket();
        engine_api(&socket, method, path, body)
    }

    pub(crate) fn get_at(&self, node: usize, path: &str) -> anyhow::Result<Value> {
        let answer = self.api(node, "GET", path, "")?;
        ensure!(answer.status == 200, "{path}: {} {}", answer.status, answer.body.trim());
        Ok(serde_json::from_str(&answer.body)?)
    }

    pub(crate) fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.get_at(self.manager(), path)
    }

    /// Runs `shoal` once, as a client of this node.
    pub(crate) fn shoal_at(&self, node: usize, line: &str) -> anyhow::Result<String> {
        let mut command = Command::new("timeout");
        command.arg("60").arg(self.client.lock().clone());
        command.arg("-H").arg(self.node(node).docker_host()).args(line.split_whitespace());
        command.env("DOCKER_CONFIG", self.file("client"));
        command.envs(self.wanted.lock().variables(&self.directory)?);
        Outcome::of(&mut command)?.ok()
    }

    /// Runs a command once at a manager. A failure needs a fault that explains it.
    pub(crate) fn command(&self, line: &str) -> anyhow::Result<String> {
        let node = self.manager();
        self.history.add(Event::Note(format!("{}# shoal {line}", name(node))));
        self.history.request(Path::Command, node, || self.shoal_at(node, line))
    }

    /// Repeats a command that may be given twice, until it succeeds.
    pub(crate) fn insist(&self, line: &str) -> anyhow::Result<String> {
        wait_for(line, PATIENCE, || self.command(line))
    }

    /// Like [`World::insist`] for other commands: looks before each attempt whether it is needed.
    pub(crate) fn unless(
        &self,
        line: &str,
        is_done: impl Fn() -> anyhow::Result<bool>,
    ) -> anyhow::Result<()> {
        wait_for(line, PATIENCE, || if is_done()? { Ok(()) } else { self.command(line).map(drop) })
    }

    /// Returns the node with the current copy of the database's volume.
    pub(crate) fn home(&self) -> anyhow::Result<usize> {
        wait_for("the volume's node", PATIENCE, || {
            let volumes = self.get("/shoal/current-volumes")?;
            let rows = items(&volumes).iter().find(|volume| volume["Name"] == "rows");
            index(text(&rows.context("no node has it")?["Node"]))
        })
    }
}

pub(crate) fn until(what: &str, holds: impl Fn() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    wait_for(what, PATIENCE, || holds()?.then_some(()).context("not yet"))
}

pub(crate) fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

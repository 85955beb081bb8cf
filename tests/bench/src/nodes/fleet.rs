//! The cluster: how it starts, and cheap ways to wait for it.

use super::{cgroups::Cgroups, machine};
use anyhow::{Context as _, ensure};
use serde_json::{Value, json};
use shoal_tests::{Cluster, Node, Outcome, web_image};
use std::{
    fs,
    path::PathBuf,
    process::Command,
    sync::atomic::{AtomicUsize, Ordering},
    thread,
    time::{Duration, Instant},
};

/// The first nodes are the managers.
pub(super) const MANAGERS: usize = 3;

/// Enough parallel work to keep a core busy while some of it waits.
const JOBS_PER_CORE: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// `--quick` divides all fixed waits by this.
const QUICK_DIVISOR: u32 = 4;

/// A node has finished joining when it uses less CPU time than this within [`JOINED_WINDOW`].
const JOINED_CPU_SECONDS: f64 = 0.02;
const JOINED_WINDOW: Duration = Duration::from_millis(250);

pub(super) struct Fleet {
    pub(super) cluster: Cluster,
    pub(super) cgroups: Cgroups,
    pub(super) cores: usize,
    launcher: PathBuf,
    quick: bool,
}

impl Fleet {
    /// Creates the hosts, without daemons.
    pub(super) fn new(nodes: usize, quick: bool) -> anyhow::Result<Fleet> {
        let program = fs::canonicalize(shoal_tests::shoal()?).context("cannot find the program")?;
        let cluster = Cluster::builder().nodes(nodes).clients(1).without_daemons().start()?;
        let cgroups = Cgroups::create(&cluster)?;
        let launcher = cluster.directory().join("launcher");
        cgroups.write_launcher(&launcher, &program)?;
        let cores = thread::available_parallelism()?.get();
        Ok(Fleet { cluster, cgroups, cores, launcher, quick })
    }

    pub(super) fn size(&self) -> usize {
        self.cluster.nodes().len()
    }

    pub(super) fn workers(&self) -> &[Node] {
        &self.cluster.nodes()[MANAGERS..]
    }

    /// Starts the daemons, loads the image and forms the swarm.
    pub(super) fn start(&self) -> anyhow::Result<()> {
        let nodes = self.cluster.nodes();
        let image = self.cluster.directory().join("image.tar");
        fs::write(&image, web_image()?)?;
        self.on_all_cores(nodes, |node| {
            machine::add_neighbours(&self.cluster, node)?;
            self.start_daemon(node)?;
            node.docker(&["load", "-i", &image.to_string_lossy()])?.ok()
        })?;
        // The default `ingress` network is too small for 200 nodes and as many tasks.
        let pool = "--default-addr-pool 10.0.0.0/8 --default-addr-pool-mask-length 20";
        self.shoal(&format!("swarm init --advertise-addr {} {pool}", nodes[0].addr()))?;
        let tokens = self.cluster.object("/swarm")?["JoinTokens"].take();
        for manager in &nodes[1..MANAGERS] {
            self.join(manager, &tokens["Manager"])?;
        }
        self.on_all_cores(self.workers(), |worker| self.join(worker, &tokens["Worker"]))?;
        self.wait("all nodes to be ready", || self.check_ready())
    }

    fn join(&self, node: &Node, token: &Value) -> anyhow::Result<()> {
        let manager = format!("{}:2377", self.cluster.node(0).addr());
        let request =
            json!({ "ListenAddr": "0.0.0.0:2377", "RemoteAddrs": [manager], "JoinToken": token });
        let response = node.api("POST", "/swarm/join", &request.to_string())?;
        ensure!(response.status == 200, "{} cannot join: {}", node.name(), response.body);
        // The node may still be loading its eBPF programs, which must not count for a later step.
        self.wait("a new node to be idle", || {
            let before = self.cgroups.cpu_seconds_of(node)?;
            thread::sleep(JOINED_WINDOW);
            let used = self.cgroups.cpu_seconds_of(node)? - before;
            ensure!(used < JOINED_CPU_SECONDS, "{} used {used:.3} s", node.name());
            Ok(())
        })
    }

    pub(super) fn start_daemon(&self, node: &Node) -> anyhow::Result<()> {
        node.start_daemon_within(&self.launcher, self.timeout())
    }

    /// Runs `shoal` against the first manager, with arguments that contain no spaces.
    pub(super) fn shoal(&self, arguments: &str) -> anyhow::Result<String> {
        let mut command = Command::new("timeout");
        command.arg(self.timeout().as_secs().to_string()).arg(shoal_tests::shoal()?);
        command.env("DOCKER_HOST", self.cluster.node(0).docker_host());
        Outcome::of(command.args(arguments.split_whitespace()))?.ok()
    }

    /// Fails unless all nodes are ready, and all managers reachable.
    pub(super) fn check_ready(&self) -> anyhow::Result<()> {
        let nodes = self.cluster.object("/nodes")?;
        let nodes = nodes.as_array().context("/nodes is no list")?;
        let ready = nodes.iter().filter(|node| node["Status"]["State"] == "ready").count();
        ensure!(ready == self.size(), "{ready} of {} nodes are ready", self.size());
        let is_reachable = |node: &&Value| node["ManagerStatus"]["Reachability"] == "reachable";
        let reachable = nodes.iter().filter(is_reachable).count();
        ensure!(reachable == MANAGERS, "{reachable} of {MANAGERS} managers are reachable");
        Ok(())
    }

    /// The limit of each wait. It grows with the cluster, because the nodes share the cores.
    pub(super) fn timeout(&self) -> Duration {
        Duration::from_secs(40 + 2 * self.size() as u64)
    }

    /// Polls slowly, so that the managers spend little time on the benchmark's own requests.
    pub(super) fn wait<T>(
        &self,
        what: &str,
        mut attempt: impl FnMut() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let began = Instant::now();
        loop {
            match attempt() {
                Ok(value) => return Ok(value),
                Err(error) if began.elapsed() > self.timeout() => {
                    return Err(error.context(format!("not within {:?}: {what}", self.timeout())));
                }
                Err(_) => thread::sleep(POLL_INTERVAL),
            }
        }
    }

    /// Sleeps, but more briefly in a quick run.
    pub(super) fn pause(&self, time: Duration) {
        thread::sleep(if self.quick { time / QUICK_DIVISOR } else { time });
    }

    /// Like [`in_parallel`], with just enough threads to use the machine.
    pub(super) fn on_all_cores<T: Sync, R: Send>(
        &self,
        items: &[T],
        act: impl Fn(&T) -> anyhow::Result<R> + Sync,
    ) -> anyhow::Result<Vec<R>> {
        in_parallel(self.cores * JOBS_PER_CORE, items, act)
    }
}

/// Returns the results in any order. A thread takes no further item after an error.
pub(super) fn in_parallel<T: Sync, R: Send>(
    threads: usize,
    items: &[T],
    act: impl Fn(&T) -> anyhow::Result<R> + Sync,
) -> anyhow::Result<Vec<R>> {
    let next = AtomicUsize::new(0);
    let work = || {
        let mut results = Vec::new();
        while let Some(item) = items.get(next.fetch_add(1, Ordering::Relaxed)) {
            results.push(act(item)?);
        }
        anyhow::Ok(results)
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        let mut results = Vec::new();
        for thread in threads {
            results.extend(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
        }
        Ok(results)
    })
}

//! Load of many nodes and tasks on real managers. Each manager is a real daemon with a real disk on
//! its own host. `shoal-agents` simulates the nodes on another host.

mod load;
mod process;

use crate::report::{Aim, Row};
use anyhow::{Context as _, bail, ensure};
use load::{Load, post, service};
use process::Usage;
use shoal_tests::{
    Agents, Cluster, keep_to_managers_processors, metric_sum, patiently, shoal, wait_for,
};
use std::{
    net::SocketAddr,
    thread,
    time::{Duration, Instant},
};

/// Size of the cluster.
#[derive(Clone, Copy)]
pub(crate) struct Size {
    pub(crate) nodes: usize,
    pub(crate) tasks: usize,
}

impl Size {
    /// Returns the heartbeat interval. One process simulates all nodes on the managers' cores.
    /// Heartbeats of ten thousand nodes each second would use them up.
    fn seconds_between_heartbeats(self) -> usize {
        self.nodes.div_ceil(HEARTBEATS_PER_SECOND).max(1)
    }
}

pub(crate) const QUICK: Size = Size { nodes: 200, tasks: 5_000 };
pub(crate) const DEFAULT: Size = Size { nodes: 1_000, tasks: 50_000 };
pub(crate) const FULL: Size = Size { nodes: 10_000, tasks: 1_000_000 };

/// Simulated nodes that assemble their complete tables.
const WHOLE_TABLES: usize = 10;
/// Port of the nodes' gRPC, the same as Docker's.
const PORT: u16 = 2377;
/// Timeout for each phase of the benchmark.
const TIMEOUT: Duration = Duration::from_secs(3_600);
/// Up to this number, nodes send heartbeats at the default interval. More nodes send them less
/// often.
const HEARTBEATS_PER_SECOND: usize = 2_000;
/// Heartbeats within Docker's heartbeat period.
const DOCKER_RATIO: usize = 5;
/// Duration of the pause before the idle measurement, and of the measurement.
const QUIET: Duration = Duration::from_secs(5);
const IDLE: Duration = Duration::from_secs(15);
/// Delay after the loss of a leader. It is long enough to restart tasks of nodes that are
/// considered down.
const AFTERMATH: Duration = Duration::from_secs(15);

// Aims for two cores, one of which the simulated nodes use.
const MEMORY_AIM_MIB: f64 = 500.0;
/// Additional memory of a manager in MiB, for each node and task beyond those of [`DEFAULT`].
const MIB_PER_NODE: f64 = 0.1;
const MIB_PER_TASK: f64 = 0.008;
const JOINS_AIM: f64 = 100.0;
const TASKS_AIM: f64 = 1_000.0;
const CPU_PER_TASK_AIM_MS: f64 = 1.0;
const BYTES_PER_TASK_AIM_KB: f64 = 21.5;
/// Share of a core for 1,000 heartbeats per second.
const IDLE_AIM: f64 = 0.2;
const WRITE_AIM_S: f64 = 1.0;
/// Twice as much for more nodes than those of [`DEFAULT`].
const BACK_AIM_S: f64 = 5.0;

/// Measures with one manager and with three, or with the given number.
pub(crate) fn run(size: Size, managers: Option<usize>) -> anyhow::Result<Vec<Row>> {
    let mut rows = Vec::new();
    for managers in managers.map_or_else(|| vec![1, 3], |one| vec![one]) {
        rows.extend(of(size, managers)?);
    }
    Ok(rows)
}

fn of(size: Size, managers: usize) -> anyhow::Result<Vec<Row>> {
    let cluster = form(managers, size)?;
    let mut rows = Rows { rows: Vec::new(), size, managers };
    let leader = 0;
    let idle = Usage::of(&cluster, leader)?;
    say(&format!("{managers} managers without nodes: {:.0} MiB", idle.rss_mib));

    let mut agents = join(&cluster, size, &mut rows)?;
    let (before, wanted) = start_tasks(&cluster, &mut agents, &mut rows)?;

    thread::sleep(QUIET);
    let quiet = Usage::of(&cluster, leader)?;
    thread::sleep(IDLE);
    let now = Usage::of(&cluster, leader)?;
    let beating = (now.cpu_s - quiet.cpu_s) / IDLE.as_secs_f64();
    let heartbeats = size.nodes as f64 / size.seconds_between_heartbeats() as f64;
    let aim = IDLE_AIM * (heartbeats / 1_000.0).max(1.0);
    rows.add("idle leader, heartbeats only", "cores", beating, Aim::AtMost(aim));
    let more_nodes = size.nodes.saturating_sub(DEFAULT.nodes) as f64 * MIB_PER_NODE;
    let more_tasks = size.tasks.saturating_sub(DEFAULT.tasks) as f64 * MIB_PER_TASK;
    let aim = Aim::AtMost(MEMORY_AIM_MIB + more_nodes + more_tasks);
    rows.add("leader's memory, all tasks running", "MiB", now.rss_mib, aim.clone());
    rows.add("leader's memory, most it ever had", "MiB", now.peak_mib, aim);
    say(&format!("for each task: {:.1} KiB more", per(before.rss_mib, now.rss_mib, wanted)));

    if managers > 1 {
        lose_leader(&cluster, leader, &mut agents, size, &mut rows)?;
    }
    drop(agents);
    let left = cluster.remove();
    ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
    Ok(rows.rows)
}

/// Starts all tasks. Returns what the leader had used before, and the number of tasks.
fn start_tasks(
    cluster: &Cluster,
    agents: &mut Agents,
    rows: &mut Rows,
) -> anyhow::Result<(Usage, u64)> {
    let (size, leader) = (rows.size, 0);
    let load = Load::of(size);
    let before = Usage::of(cluster, leader)?;
    say(&format!("{} nodes, no tasks: {:.0} MiB", size.nodes, before.rss_mib));
    let (start, received) = (Instant::now(), agents.received_bytes()?);
    load.create(cluster, agents)?;
    say(&format!("{} services created in {:.1} s", load.services, start.elapsed().as_secs_f64()));
    let wanted = load.tasks() as u64;
    // Also requires that the sampled nodes know the nodes of all tasks in their tables.
    let all_run = |p: &shoal_tests::Progress| p.running >= wanted && p.tasks_without_peer == 0;
    let done = agents.wait("all tasks to run", TIMEOUT, all_run)?;
    let taken = start.elapsed().as_secs_f64();
    verify(cluster, wanted)?;
    let sent = (agents.received_bytes()? - received) as f64 / 1_000.0 / wanted as f64;
    let after = Usage::of(cluster, leader)?;
    say(&format!("{wanted} tasks run after {taken:.1} s: {done:?}"));
    rows.add("tasks started until all run", "1/s", wanted as f64 / taken, Aim::AtLeast(TASKS_AIM));
    let per_task = (after.cpu_s - before.cpu_s) * 1_000.0 / wanted as f64;
    rows.add("leader's CPU per task", "ms", per_task, Aim::AtMost(CPU_PER_TASK_AIM_MS));
    rows.add(
        "sent to nodes per task, with all headers",
        "kB",
        sent,
        Aim::AtMost(BYTES_PER_TASK_AIM_KB),
    );
    Ok((before, wanted))
}

/// Returns the KiB per node or task.
fn per(before_mib: f64, after_mib: f64, count: u64) -> f64 {
    (after_mib - before_mib) * 1_024.0 / count as f64
}

fn say(text: &str) {
    eprintln!("{text}");
}

struct Rows {
    rows: Vec<Row>,
    size: Size,
    managers: usize,
}

impl Rows {
    fn add(&mut self, what: &str, unit: &'static str, ours: f64, aim: Aim) {
        let Size { nodes, tasks } = self.size;
        let plural = if self.managers == 1 { "" } else { "s" };
        let what =
            format!("{what}; {nodes} nodes, {tasks} tasks, {} manager{plural}", self.managers);
        say(&format!("{what}: {ours:.2} {unit}"));
        self.rows.push(Row { what, unit, ours: ours.into(), aim });
    }
}

/// Starts managers that run no tasks. The first one is the leader.
fn form(managers: usize, size: Size) -> anyhow::Result<Cluster> {
    // A daemon starts one thread for each CPU it may use.
    keep_to_managers_processors(std::process::id())?;
    // The client is the host of the simulated nodes.
    let cluster = Cluster::builder().nodes(managers).clients(1).without_daemons().start()?;
    let program = shoal()?;
    cluster.nodes().iter().try_for_each(|node| node.start_daemon_of(&program))?;
    let first = cluster.node(0);
    let addr = first.addr().to_string();
    // The first subnet is for the routing mesh, which needs an address for every node.
    let pool = ["--default-addr-pool", "10.0.0.0/8", "--default-addr-pool-mask-length", "18"];
    first.docker(&[&["swarm", "init", "--advertise-addr", &addr][..], &pool].concat())?.ok()?;
    let token = first.docker(&["swarm", "join-token", "-q", "manager"])?.ok()?;
    for node in &cluster.nodes()[1..] {
        node.docker(&["swarm", "join", "--token", &token, &format!("{addr}:{PORT}")])?.ok()?;
    }
    for node in cluster.nodes() {
        first.docker(&["node", "update", "--availability", "drain", node.name()])?.ok()?;
    }
    let seconds = size.seconds_between_heartbeats();
    if seconds > 1 {
        let heartbeat = format!("{}s", DOCKER_RATIO * seconds);
        first.docker(&["swarm", "update", "--dispatcher-heartbeat", &heartbeat])?.ok()?;
    }
    Ok(cluster)
}

/// Lets the simulated nodes join.
fn join(cluster: &Cluster, size: Size, rows: &mut Rows) -> anyhow::Result<Agents> {
    let token = cluster.node(0).docker(&["swarm", "join-token", "-q", "worker"])?.ok()?;
    let all: Vec<SocketAddr> =
        cluster.nodes().iter().map(|node| SocketAddr::new(node.addr(), PORT)).collect();
    let start = Instant::now();
    let mut agents = Agents::start(cluster.client(0), &all, &token, size.nodes, WHOLE_TABLES)?;
    let nodes = size.nodes as u64;
    let here = |p: &shoal_tests::Progress| p.joined == nodes && p.sessions == nodes;
    let progress = agents.wait("all nodes to join", TIMEOUT, here)?;
    let taken = start.elapsed().as_secs_f64();
    say(&format!("{nodes} nodes joined after {taken:.1} s: {progress:?}"));
    rows.add("nodes joined, with sessions", "1/s", nodes as f64 / taken, Aim::AtLeast(JOINS_AIM));
    Ok(agents)
}

/// Checks that the managers' counts match the agents' counts.
fn verify(cluster: &Cluster, running: u64) -> anyhow::Result<()> {
    wait_for("the managers to know that all run", patiently(), || {
        let text = cluster.node(0).metrics()?;
        let known = metric_sum(&text, "shoal_manager_tasks", &[("state", "running")])?;
        ensure!(known == running as f64, "{known} of {running}");
        Ok(())
    })
}

/// Powers off the leader's host. Its nodes must connect to another manager, and lose no task.
fn lose_leader(
    cluster: &Cluster,
    leader: usize,
    agents: &mut Agents,
    size: Size,
    rows: &mut Rows,
) -> anyhow::Result<()> {
    let before = agents.progress();
    let observer = (leader + 1) % cluster.nodes().len();
    let start = Instant::now();
    cluster.node(leader).power_off()?;
    let spec = service("after", 0, None);
    let written = loop {
        match post(cluster, observer, "/services/create", &spec) {
            Ok(()) => break start.elapsed().as_secs_f64(),
            Err(error) if start.elapsed() > patiently() => return Err(error),
            Err(_) => thread::sleep(Duration::from_millis(10)),
        }
    };
    rows.add("leader killed → next write", "s", written, Aim::AtMost(WRITE_AIM_S));
    let nodes = size.nodes as u64;
    // Waits for nodes that have not noticed the loss yet.
    agents.wait("the nodes to notice", patiently(), |p| p.sessions < nodes)?;
    let back = agents.wait("all nodes to be back", TIMEOUT, |p| p.sessions == nodes)?;
    let taken = start.elapsed().as_secs_f64();
    say(&format!("all back: {back:?}"));
    let aim = if size.nodes > DEFAULT.nodes { 2.0 * BACK_AIM_S } else { BACK_AIM_S };
    rows.add("leader killed → all nodes have sessions", "s", taken, Aim::AtMost(aim));
    thread::sleep(AFTERMATH);
    let after = agents.progress();
    if after.sessions != nodes {
        bail!("sessions were lost again: {after:?}");
    }
    let touched = (after.started - before.started) + (after.stopped - before.stopped);
    rows.add("leader killed → tasks started or stopped", "tasks", touched as f64, Aim::AtMost(0.0));
    let new = (0..cluster.nodes().len())
        .find(|index| *index != leader && leads(cluster, *index).unwrap_or(false))
        .context("there is no leader")?;
    let usage = Usage::of(cluster, new)?;
    say(&format!("the new leader has {:.0} MiB, at most {:.0}", usage.rss_mib, usage.peak_mib));
    Ok(())
}

fn leads(cluster: &Cluster, index: usize) -> anyhow::Result<bool> {
    let node = cluster.node(index);
    let format = "{{.Hostname}}|{{.ManagerStatus}}";
    let listing =
        node.docker(&["node", "ls", "--filter", "role=manager", "--format", format])?.ok()?;
    Ok(listing.lines().any(|line| line == format!("{}|Leader", node.name())))
}

//! The steps that break something, and wait until the cluster has recovered.

use super::{
    fleet::{Fleet, MANAGERS, in_parallel},
    idle::Idle,
    machine,
    requests::{self, Entrance, GlobalTask},
    services::check_running,
    steps::{Outage, Step},
};
use crate::{control::leader, report::Aim};
use anyhow::{Context as _, ensure};
use shoal_common::repairs::{LOG_MESSAGE, Repaired};
use shoal_tests::{Node, in_network_of, kill_all};
use std::{
    collections::BTreeSet,
    thread,
    time::{Duration, Instant},
};

const LEADER_OUTAGE: Duration = Duration::from_secs(10);
const SWITCH_OUTAGE: Duration = Duration::from_secs(30);
/// Late effects of an outage, such as nodes that go down only now, count for its step.
const AFTERMATH: Duration = Duration::from_secs(10);

const STARVATION: Duration = Duration::from_secs(60);
const STARVED_SHARE: f64 = 0.1;
const RECOVERY_AIM_SECONDS: f64 = 30.0;
/// The nodes are idle again if they use at most this multiple of their idle CPU time in a window.
const IDLE_TOLERANCE: f64 = 1.5;
const IDLE_WINDOW: Duration = Duration::from_secs(2);

pub(super) fn kill_leader(step: &mut Step<'_>) -> anyhow::Result<()> {
    let fleet = &*step.fleet;
    let index = leader(&fleet.cluster, 0)?;
    let node = fleet.cluster.node(index);
    step.outage = Outage::Daemon(node.name().to_owned());
    node.kill_daemon()?;
    thread::sleep(LEADER_OUTAGE);
    let survivor = fleet.cluster.node((index + 1) % MANAGERS);
    let state = survivor.docker(&["node", "inspect", "-f", "{{.Status.State}}", node.name()]);
    fleet.start_daemon(node)?;
    fleet.wait("all nodes to be ready", || fleet.check_ready())?;
    fleet.pause(AFTERMATH);
    // If the log's wording changed, every step would report that no node went down.
    let was_down = state?.ok()? == "down";
    let was_logged = step.nodes_down()?.contains(node.name());
    ensure!(was_logged || !was_down, "{} was down, but no manager's log says so", node.name());
    Ok(())
}

pub(super) fn cut_switch(step: &mut Step<'_>) -> anyhow::Result<()> {
    step.outage = Outage::Cluster;
    let tasks = running_tasks(step.fleet)?;
    step.fleet.cluster.set_switch(false)?;
    step.fleet.pause(SWITCH_OUTAGE);
    step.fleet.cluster.set_switch(true)?;
    recover(step, Instant::now())?;
    step.fleet.pause(AFTERMATH);
    step.fleet.check_ready()?;
    note_replaced(step, &tasks)
}

pub(super) fn starve(step: &mut Step<'_>, idle: &Idle) -> anyhow::Result<()> {
    step.outage = Outage::Cluster;
    let tasks = running_tasks(step.fleet)?;
    let replaced_before = replaced_helpers(step.fleet);
    let mut lifted = Instant::now();
    requests::during(step, |step| {
        let fleet = &*step.fleet;
        fleet.cgroups.limit(Some(fleet.cores as f64 * STARVED_SHARE))?;
        let used = cpu_percent(fleet, || fleet.pause(STARVATION));
        fleet.cgroups.limit(None)?;
        lifted = Instant::now();
        step.note(format!("under the limit, the nodes used {:.1} % of a core", used?));
        Ok(())
    })?;
    let fleet = &*step.fleet;
    let most = idle.cluster_cpu_percent.value * IDLE_TOLERANCE;
    fleet.wait("the nodes to be idle and ready", || {
        let used = cpu_percent(fleet, || thread::sleep(IDLE_WINDOW))?;
        ensure!(used <= most, "they use {used:.1} % of a core, and idle is at most {most:.1} %");
        fleet.check_ready()?;
        check_running(fleet)
    })?;
    let seconds = lifted.elapsed().as_secs_f64();
    step.row("until idle and ready", "s", seconds.into(), Aim::AtMost(RECOVERY_AIM_SECONDS));
    wait_until_serving(step.fleet)?;
    let replaced = replaced_helpers(step.fleet) - replaced_before;
    step.row("helpers replaced", "processes", (replaced as f64).into(), Aim::AtMost(0.0));
    note_replaced(step, &tasks)
}

/// How many helper processes all daemons have replaced so far.
fn replaced_helpers(fleet: &Fleet) -> usize {
    let kind = format!("kind={:?}", Repaired::Process.name());
    let is_replacement = |line: &&str| line.contains(LOG_MESSAGE) && line.contains(&kind);
    let nodes = fleet.cluster.nodes().iter();
    nodes.map(|node| node.logs().lines().filter(is_replacement).count()).sum()
}

fn cpu_percent(fleet: &Fleet, wait: impl FnOnce()) -> anyhow::Result<f64> {
    let before = fleet.cgroups.cpu_seconds()?;
    let began = Instant::now();
    wait();
    Ok((fleet.cgroups.cpu_seconds()? - before) / began.elapsed().as_secs_f64() * 100.0)
}

/// Containers and helper processes keep running, as in an upgrade.
pub(super) fn restart_daemons(step: &mut Step<'_>) -> anyhow::Result<()> {
    step.outage = Outage::Cluster;
    let tasks = running_tasks(step.fleet)?;
    requests::during(step, |step| {
        in_parallel(step.fleet.size(), step.fleet.cluster.nodes(), Node::stop_daemon)?;
        start_all(step)
    })?;
    note_replaced(step, &tasks)
}

/// Only the disks survive, as in a power failure.
pub(super) fn reboot(step: &mut Step<'_>) -> anyhow::Result<()> {
    step.outage = Outage::Cluster;
    let fleet = &mut *step.fleet;
    // `boot` powers off one node after another, and the others would react. It also reports any
    // process that survives here.
    kill_all(|| {
        let lists = fleet.cluster.nodes().iter().flat_map(|node| fleet.cgroups.processes_of(node));
        lists.flatten().collect()
    });
    fleet.cluster.boot(&Vec::from_iter(0..fleet.size()))?;
    let cluster = &fleet.cluster;
    fleet.on_all_cores(cluster.nodes(), |node| machine::add_neighbours(cluster, node))?;
    start_all(step)
}

fn start_all(step: &mut Step<'_>) -> anyhow::Result<()> {
    let fleet = &*step.fleet;
    let began = Instant::now();
    in_parallel(fleet.size(), fleet.cluster.nodes(), |node| fleet.start_daemon(node))?;
    recover(step, began)
}

fn recover(step: &mut Step<'_>, began: Instant) -> anyhow::Result<()> {
    let shown = || Aim::Shown { peer: None };
    let fleet = &*step.fleet;
    // Without a leader, a manager may still list the states from before the outage.
    let write = format!("node update --label-add recovered=yes {}", fleet.cluster.node(0).name());
    fleet.wait("a leader", || fleet.shoal(&write))?;
    fleet.wait("all nodes to be ready", || fleet.check_ready())?;
    step.row("until all nodes are ready", "s", began.elapsed().as_secs_f64().into(), shown());
    wait_until_serving(step.fleet)?;
    step.row("until all nodes serve", "s", began.elapsed().as_secs_f64().into(), shown());
    Ok(())
}

/// Waits until all tasks run, each node reaches the next one, and both entrances work everywhere.
fn wait_until_serving(fleet: &Fleet) -> anyhow::Result<()> {
    fleet.wait("all tasks to run and respond", || {
        check_running(fleet)?;
        let tasks = GlobalTask::all(fleet)?;
        fleet.on_all_cores(&tasks, |caller| {
            in_network_of(caller.pid, || tasks[(caller.node + 1) % tasks.len()].call())?
        })
    })?;
    Entrance::PublishedPort.wait_on_all_nodes(fleet)?;
    Entrance::proxy(fleet)?.wait_on_all_nodes(fleet)
}

fn running_tasks(fleet: &Fleet) -> anyhow::Result<BTreeSet<String>> {
    let tasks = fleet.cluster.object("/tasks")?;
    let tasks = tasks.as_array().context("/tasks is no list")?.iter();
    let running = tasks.filter(|task| task["DesiredState"] == "running");
    Ok(running.map(|task| task["ID"].to_string()).collect())
}

fn note_replaced(step: &mut Step<'_>, before: &BTreeSet<String>) -> anyhow::Result<()> {
    let replaced = before.difference(&running_tasks(step.fleet)?).count();
    step.note(format!("{replaced} of {} tasks were replaced", before.len()));
    Ok(())
}

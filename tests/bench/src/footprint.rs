//! What an idle node costs its host. Three clusters run at the same time, so that other load on
//! the machine affects them equally: Docker Swarm, Shoal, and Shoal with services and the proxy.

mod activity;
mod clusters;
mod memory;
mod rows;

use crate::{control, report::Row};
use activity::{Activity, Counters};
use anyhow::ensure;
use clusters::MANAGERS;
use memory::Memory;
use shoal_tests::{Cluster, Node, patiently, wait_for};
use std::{env, fs, thread, time::Duration};

/// When the clusters are measured.
struct Schedule {
    /// Time for the work that follows the last change.
    settle: Duration,
    window: Duration,
    windows: usize,
}

const FULL: Schedule =
    Schedule { settle: Duration::from_secs(45), window: Duration::from_secs(30), windows: 5 };
const QUICK: Schedule =
    Schedule { settle: Duration::from_secs(5), window: Duration::from_secs(10), windows: 1 };

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Leader,
    Follower,
    Worker,
}

/// What one node used in one window.
struct Sample {
    role: Role,
    activity: Activity,
    /// At the end of the window.
    memory: Memory,
}

/// A cluster and its measurements.
struct Side {
    cluster: Cluster,
    leader: usize,
    /// Each node's counters at the start of the current window.
    counters: Vec<Counters>,
    /// Each window has a sample of every node.
    windows: Vec<Vec<Sample>>,
}

pub(crate) fn run(quick: bool) -> anyhow::Result<Vec<Row>> {
    let schedule = if quick { QUICK } else { FULL };
    ensure!(
        rustix::fs::statfs(env::temp_dir())?.f_type != libc::TMPFS_MAGIC,
        "the kernel does not count writes to a tmpfs: set TMPDIR to a directory on a disk"
    );
    let mut sides = [
        Side::new(clusters::docker()?)?,
        Side::new(clusters::shoal_with_services()?)?,
        Side::new(clusters::shoal()?)?,
    ];
    thread::sleep(schedule.settle);
    sides.iter_mut().try_for_each(Side::start_first_window)?;
    for window in 1..=schedule.windows {
        eprintln!("Measuring window {window} of {}.", schedule.windows);
        thread::sleep(schedule.window);
        sides.iter_mut().try_for_each(Side::end_window)?;
    }
    let [docker, serving, empty] = &sides;
    // A cluster that has stopped working would look cheap.
    clusters::check_services(&serving.cluster)?;
    let rows = rows::compare(empty, serving, docker)?;
    sides.into_iter().try_for_each(Side::finish)?;
    Ok(rows)
}

impl Side {
    fn new(cluster: Cluster) -> anyhow::Result<Side> {
        let leader = control::leader(&cluster, 0)?;
        Ok(Side { cluster, leader, counters: Vec::new(), windows: Vec::new() })
    }

    fn start_first_window(&mut self) -> anyhow::Result<()> {
        for node in self.cluster.nodes() {
            self.counters.push(read_processes(node, |pids| Counters::read(node, pids))?);
        }
        Ok(())
    }

    /// The next window starts at the same moment, so that no write falls between two windows.
    fn end_window(&mut self) -> anyhow::Result<()> {
        let mut samples = Vec::new();
        for (index, node) in self.cluster.nodes().iter().enumerate() {
            let counters = read_processes(node, |pids| Counters::read(node, pids))?;
            let activity = counters.since(&self.counters[index]);
            self.counters[index] = counters;
            let memory = read_processes(node, |pids| Memory::read(&self.cluster, node, pids))?;
            samples.push(Sample { role: self.role_of(index), activity, memory });
        }
        self.windows.push(samples);
        Ok(())
    }

    fn role_of(&self, index: usize) -> Role {
        if index == self.leader {
            Role::Leader
        } else if index < MANAGERS {
            Role::Follower
        } else {
            Role::Worker
        }
    }

    /// Checks that all nodes still have their roles, and removes the cluster.
    fn finish(self) -> anyhow::Result<()> {
        control::whole(&self.cluster, MANAGERS)?;
        ensure!(
            control::leader(&self.cluster, 0)? == self.leader,
            "the leader changed during the measurement: repeat it on an idle machine"
        );
        let left = self.cluster.remove();
        ensure!(left.0.is_empty(), "not removed: {}", left.0.join(", "));
        Ok(())
    }
}

/// Calls `read` with all of a node's processes outside containers. Retries, because a process or
/// thread may end while it is read.
fn read_processes<T>(node: &Node, read: impl Fn(&[u32]) -> anyhow::Result<T>) -> anyhow::Result<T> {
    let namespace = |pid: u32| fs::read_link(format!("/proc/{pid}/ns/pid"));
    let outside = namespace(node.holder())?;
    wait_for(&format!("the usage of {}", node.name()), patiently(), || {
        let mut pids = node.processes()?;
        pids.retain(|pid| namespace(*pid).is_ok_and(|found| found == outside));
        read(&pids)
    })
}

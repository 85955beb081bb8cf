//! What idle nodes use. The figures come from the kernel, so measuring wakes no node.

use super::{RUNS, fleet::Fleet, machine, steps::Step};
use crate::{
    control::leader,
    kernel::counters::counter,
    report::{Measured, median},
    usage::mib,
};
use anyhow::Context as _;
use shoal_tests::Node;
use std::{
    fs,
    time::{Duration, Instant},
};

/// The column of `/proc/net/dev`, after the interface's name.
const SENT_PACKETS: usize = 9;

/// Rates are medians of several windows. In each window, a worker's rate is the mean of all workers.
pub(super) struct Idle {
    /// Of one core, like the next two.
    pub(super) cluster_cpu_percent: Measured,
    pub(super) leader_cpu_percent: Measured,
    pub(super) worker_cpu_percent: Measured,
    pub(super) worker_packets_per_second: Measured,
    pub(super) worker_connections: Measured,
    pub(super) worker_mib: Measured,
    pub(super) machine_mib_per_node: f64,
}

struct Counters {
    read_at: Instant,
    cluster_cpu_seconds: f64,
    leader_cpu_seconds: f64,
    worker_cpu_seconds: f64,
    worker_packets: f64,
}

impl Idle {
    /// `available_mib` is the memory that the machine had without the cluster.
    pub(super) fn measure(
        step: &mut Step<'_>,
        settle: Duration,
        window: Duration,
        available_mib: f64,
    ) -> anyhow::Result<Idle> {
        let fleet = &*step.fleet;
        let leader = fleet.cluster.node(leader(&fleet.cluster, 0)?);
        fleet.pause(settle);
        let mut readings = vec![Counters::read(fleet, leader)?];
        for _ in 0..RUNS {
            fleet.pause(window);
            readings.push(Counters::read(fleet, leader)?);
        }
        let rate = |count: fn(&Counters) -> f64| {
            let rates = readings.iter().zip(&readings[1..]).map(|(before, after)| {
                (count(after) - count(before)) / (after.read_at - before.read_at).as_secs_f64()
            });
            median(rates.collect())
        };
        let workers = fleet.workers().iter();
        let connections = workers.clone().map(|node| counter(node.holder(), "snmp", "CurrEstab"));
        let memory = workers.take(RUNS).map(|node| anonymous_mib(fleet, node));
        let idle = Idle {
            cluster_cpu_percent: rate(|counters| counters.cluster_cpu_seconds * 100.0)?,
            leader_cpu_percent: rate(|counters| counters.leader_cpu_seconds * 100.0)?,
            worker_cpu_percent: rate(|counters| counters.worker_cpu_seconds * 100.0)?,
            worker_packets_per_second: rate(|counters| counters.worker_packets)?,
            worker_connections: Measured::mean(connections.collect::<anyhow::Result<_>>()?),
            worker_mib: median(memory.collect::<anyhow::Result<_>>()?)?,
            machine_mib_per_node: (available_mib - machine::available_mib()?) / fleet.size() as f64,
        };
        idle.describe(step);
        Ok(idle)
    }

    fn describe(&self, step: &mut Step<'_>) {
        step.note(format!(
            "a worker: {:.2} % of a core, {:.1} packets/s, {:.1} TCP connections, {:.1} MiB",
            self.worker_cpu_percent.value,
            self.worker_packets_per_second.value,
            self.worker_connections.value,
            self.worker_mib.value,
        ));
        step.note(format!(
            "the leader: {:.1} %; all nodes: {:.1} %; the machine's memory: {:.0} MiB per node",
            self.leader_cpu_percent.value,
            self.cluster_cpu_percent.value,
            self.machine_mib_per_node,
        ));
    }
}

impl Counters {
    fn read(fleet: &Fleet, leader: &Node) -> anyhow::Result<Counters> {
        let mut counters = Counters {
            read_at: Instant::now(),
            cluster_cpu_seconds: fleet.cgroups.cpu_seconds()?,
            leader_cpu_seconds: fleet.cgroups.cpu_seconds_of(leader)?,
            worker_cpu_seconds: 0.0,
            worker_packets: 0.0,
        };
        let workers = fleet.workers().len() as f64;
        for worker in fleet.workers() {
            counters.worker_cpu_seconds += fleet.cgroups.cpu_seconds_of(worker)? / workers;
            counters.worker_packets += sent_packets(worker)? / workers;
        }
        Ok(counters)
    }
}

fn sent_packets(node: &Node) -> anyhow::Result<f64> {
    let table = fs::read_to_string(format!("/proc/{}/net/dev", node.holder()))?;
    let row = table.lines().find_map(|line| line.trim_start().strip_prefix("eth0:"));
    let count = row.context("the node has no eth0")?.split_whitespace().nth(SENT_PACKETS);
    Ok(count.context("eth0 lacks a counter")?.parse()?)
}

fn anonymous_mib(fleet: &Fleet, node: &Node) -> anyhow::Result<f64> {
    let mut sum = 0.0;
    for pid in fleet.cgroups.processes_of(node)? {
        // A process that has just ended uses no memory.
        if let Ok(rollup) = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")) {
            sum += mib(&rollup, "Pss_Anon:")?;
        }
    }
    Ok(sum)
}

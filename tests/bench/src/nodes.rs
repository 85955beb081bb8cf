//! An operator's ordinary steps, and then outages, on many real daemons. A smaller cluster runs the
//! first steps too, to show how a node's cost grows with the cluster.

mod cgroups;
mod faults;
mod first_request;
mod fleet;
mod idle;
mod machine;
mod requests;
mod services;
mod steps;

use crate::report::{Aim, Measured, Row};
use anyhow::{Context as _, ensure};
use fleet::{Fleet, MANAGERS};
use idle::Idle;
use shoal_tests::MAX_HOSTS;
use std::time::Duration;
use steps::{Cost, Steps};

/// Repetitions of a cheap measurement.
const RUNS: usize = 5;
/// Aims for a node's cost, as ratios to the smaller cluster.
const MAX_CREATION_RATIO: f64 = 2.0;
const MAX_IDLE_RATIO: f64 = 1.5;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Number of nodes, of which three are managers
    #[arg(default_value_t = 100, value_parser = cluster_size)]
    nodes: usize,
    /// Compare with a cluster of this size, if that is smaller
    #[arg(long, value_name = "NODES", default_value_t = 20, value_parser = cluster_size)]
    against: usize,
}

#[derive(Default)]
pub(crate) struct Results {
    pub(crate) rows: Vec<Row>,
    pub(crate) failed_steps: Vec<String>,
}

/// What both clusters measure. A figure is missing if its step failed.
#[derive(Default)]
struct Costs {
    /// For each node.
    global_service: Option<Cost>,
    /// The same, but without loading the eBPF programs that a node's first container needs.
    published_service: Option<Cost>,
    idle: Option<Idle>,
}

fn cluster_size(text: &str) -> anyhow::Result<usize> {
    let nodes = text.parse()?;
    let least = MANAGERS + 1;
    ensure!((least..=MAX_HOSTS).contains(&nodes), "use {least} to {MAX_HOSTS} nodes");
    Ok(nodes)
}

pub(crate) fn run(options: &Options, quick: bool) -> anyhow::Result<Results> {
    machine::prepare(options.nodes)?;
    // Read only once, because the kernel frees a removed cluster's memory gradually.
    let available_mib = machine::available_mib()?;
    let mut results = Results::default();
    let mut smaller = Costs::default();
    if options.against < options.nodes {
        let mut steps = Steps::new(Fleet::new(options.against, quick)?);
        if steps.run("start and join", |step| step.fleet.start()).is_some() {
            smaller = deploy(&mut steps, available_mib);
        }
        results.failed_steps = steps.finish().failed_steps;
    }

    let mut steps = Steps::new(Fleet::new(options.nodes, quick)?);
    if steps.run("start and join", |step| step.fleet.start()).is_some() {
        steps.run("idle without services", |step| {
            Idle::measure(step, Duration::from_secs(2), Duration::from_secs(1), available_mib)
        });
        let costs = deploy(&mut steps, available_mib);
        operate(&mut steps, available_mib);
        disrupt(&mut steps, costs.idle.as_ref());
        results.rows = costs.rows(&smaller);
    }
    let finished = steps.finish();
    results.rows.extend(finished.rows);
    results.failed_steps.extend(finished.failed_steps);
    if options.against < options.nodes {
        println!(
            "\nOurs is the cluster of {}, and the peer has {} nodes.",
            options.nodes, options.against
        );
    }
    Ok(results)
}

/// The compared costs are measured first, while both clusters have the same history.
fn deploy(steps: &mut Steps, available_mib: f64) -> Costs {
    let created = steps.run("a global service", services::create_global);
    let global_service = created.and(steps.last_cost_per_node());
    steps.run("first requests to peers", first_request::measure);
    let created = steps.run("a published service", services::create_published);
    let published_service = created.and(steps.last_cost_per_node());
    steps.run("the proxy", services::enable_proxy);
    let checked = steps.run("readiness check on", services::add_readiness_check);
    let idle = steps.run("idle with the check", |step| {
        checked.context("the service has no readiness check")?;
        Idle::measure(step, Duration::from_secs(10), Duration::from_secs(4), available_mib)
    });
    Costs { global_service, published_service, idle }
}

fn operate(steps: &mut Steps, available_mib: f64) {
    steps.run("readiness check off", services::remove_readiness_check);
    steps.run("every node calls every node", requests::between_all_nodes);
    steps.run("Prometheus scrapes", services::scrape);
    steps.run("idle after the calls", |step| {
        Idle::measure(step, Duration::from_secs(12), Duration::from_secs(2), available_mib)
    });
    steps.run("status", services::status);
    steps.run("overlay check", |step| step.fleet.shoal("overlay check"));
    steps.run("a rolling update", |step| requests::during(step, services::update));
}

fn disrupt(steps: &mut Steps, idle: Option<&Idle>) {
    steps.run("the leader is killed", |step| requests::during(step, faults::kill_leader));
    steps.run("the switch is off", faults::cut_switch);
    steps.run("readiness check on again", services::add_readiness_check);
    steps.run("status after the outages", services::status);
    steps.run("a tenth of the CPU time", |step| {
        faults::starve(step, idle.context("the idle CPU time is unknown")?)
    });
    steps.run("all daemons restart", faults::restart_daemons);
    steps.run("all nodes reboot", faults::reboot);
}

impl Costs {
    fn rows(&self, smaller: &Costs) -> Vec<Row> {
        let row = |what: &str, unit, most, figure: fn(&Costs) -> Option<Measured>| {
            let aim = match (figure(smaller), most) {
                (Some(peer), Some(most)) => Aim::RatioAtMost { peer, most },
                (peer, _) => Aim::Shown { peer },
            };
            Some(Row { what: what.to_owned(), unit, ours: figure(self)?, aim })
        };
        let creation = Some(MAX_CREATION_RATIO);
        let idle = Some(MAX_IDLE_RATIO);
        let rows = [
            row("a global service: the machine's CPU time per node", "ms", creation, |costs| {
                Some((costs.global_service?.machine_seconds * 1e3).into())
            }),
            row("a global service: Shoal's CPU time per node", "ms", creation, |costs| {
                Some((costs.global_service?.shoal_seconds * 1e3).into())
            }),
            row("a published service: Shoal's CPU time per node", "ms", None, |costs| {
                Some((costs.published_service?.shoal_seconds * 1e3).into())
            }),
            row("idle worker with a readiness check: CPU", "% of a core", idle, |costs| {
                Some(costs.idle.as_ref()?.worker_cpu_percent.clone())
            }),
            row("the same: packets sent", "1/s", idle, |costs| {
                Some(costs.idle.as_ref()?.worker_packets_per_second.clone())
            }),
            row("the same: TCP", "connections", None, |costs| {
                Some(costs.idle.as_ref()?.worker_connections.value.into())
            }),
            row("the same: heaps and stacks", "MiB", None, |costs| {
                Some(costs.idle.as_ref()?.worker_mib.clone())
            }),
            row("idle leader: CPU", "% of a core", None, |costs| {
                Some(costs.idle.as_ref()?.leader_cpu_percent.clone())
            }),
            row("the machine's memory per node", "MiB", None, |costs| {
                Some(costs.idle.as_ref()?.machine_mib_per_node.into())
            }),
        ];
        rows.into_iter().flatten().collect()
    }
}

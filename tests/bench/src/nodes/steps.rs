//! Runs, judges and prints one step after another. A failed step does not stop the later ones.

use super::{
    Results,
    fleet::{Fleet, MANAGERS},
    requests::Tally,
};
use crate::{
    kernel::counters::with_cpu_seconds,
    report::{Aim, Measured, Row},
    usage::cpu_seconds,
};
use anyhow::{Context as _, ensure};
use std::{collections::BTreeSet, fs, path::PathBuf, process, time::Instant};

/// What a leader logs when it gives up on a node. Polling the list of nodes instead would load the
/// managers, and miss short outages.
const DOWN_MESSAGES: [&str; 2] = ["the node is down", "the node is lost"];

pub(super) struct Steps {
    fleet: Fleet,
    results: Results,
    last_cost: Option<Cost>,
    /// These two leave out what a step's outage excuses.
    failed_requests: usize,
    nodes_down: usize,
}

/// A running step, and what it has to report.
pub(super) struct Step<'a> {
    pub(super) fleet: &'a mut Fleet,
    pub(super) name: &'a str,
    pub(super) requests: Tally,
    pub(super) outage: Outage,
    /// The length of each manager's log when the step began.
    log_lengths: [usize; MANAGERS],
    notes: Vec<String>,
    rows: Vec<Row>,
}

/// What a step breaks on purpose.
#[derive(PartialEq, Eq)]
pub(super) enum Outage {
    None,
    /// The node with this name may go down, but no request may fail.
    Daemon(String),
    /// Any node may go down, and requests may fail.
    Cluster,
}

/// CPU time.
#[derive(Clone, Copy)]
pub(super) struct Cost {
    /// Of everything but the benchmark's own process.
    pub(super) machine_seconds: f64,
    /// Of the daemons and their helper processes.
    pub(super) shoal_seconds: f64,
}

impl Steps {
    pub(super) fn new(fleet: Fleet) -> Steps {
        println!("\n{} nodes in {}", fleet.size(), fleet.cluster.directory().display());
        println!("{:<30} wall s   CPU s  Shoal's  failed requests  nodes down", "step");
        let results = Results::default();
        Steps { fleet, results, last_cost: None, failed_requests: 0, nodes_down: 0 }
    }

    /// Returns the value of `act` if that succeeds, even if a request or a node failed meanwhile.
    pub(super) fn run<T>(
        &mut self,
        name: &str,
        act: impl FnOnce(&mut Step<'_>) -> anyhow::Result<T>,
    ) -> Option<T> {
        self.last_cost = None;
        let mut value = None;
        let verdict = self.measure(name, |step| {
            value = Some(act(step)?);
            Ok(())
        });
        if let Err(error) = verdict {
            println!("    FAILED: {error:#}");
            self.results.failed_steps.push(format!("{name} ({} nodes)", self.fleet.size()));
        }
        value
    }

    fn measure(
        &mut self,
        name: &str,
        act: impl FnOnce(&mut Step<'_>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut step = Step::new(&mut self.fleet, name);
        let own_before = cpu_seconds(process::id())?;
        let shoal_before = step.fleet.cgroups.cpu_seconds()?;
        let began = Instant::now();
        let (outcome, busy_seconds) = with_cpu_seconds(|| Ok(act(&mut step)))?;
        let wall_seconds = began.elapsed().as_secs_f64();
        let machine_seconds = (busy_seconds - (cpu_seconds(process::id())? - own_before)).max(0.0);
        let shoal_seconds = step.fleet.cgroups.cpu_seconds()? - shoal_before;
        self.last_cost = Some(Cost { machine_seconds, shoal_seconds });

        let mut down = step.nodes_down()?;
        let requests = format!("{} of {}", step.requests.errors.len(), step.requests.sent);
        println!(
            "{name:<30}{wall_seconds:>7.1}{machine_seconds:>8.1}{shoal_seconds:>9.1}{requests:>17}{:>12}",
            down.len()
        );
        for note in &step.notes {
            println!("    {note}");
        }
        self.results.rows.append(&mut step.rows);

        match &step.outage {
            Outage::None => {}
            Outage::Daemon(stopped) => down.retain(|node| node != stopped),
            Outage::Cluster => return outcome,
        }
        self.failed_requests += step.requests.errors.len();
        self.nodes_down += down.len();
        outcome?;
        ensure!(down.is_empty(), "these nodes went down: {down:?}");
        step.requests.check()
    }

    pub(super) fn last_cost_per_node(&self) -> Option<Cost> {
        let nodes = self.fleet.size() as f64;
        self.last_cost.map(|cost| Cost {
            machine_seconds: cost.machine_seconds / nodes,
            shoal_seconds: cost.shoal_seconds / nodes,
        })
    }

    /// Removes the cluster. If a step failed, the daemons' logs are kept.
    pub(super) fn finish(mut self) -> Results {
        if !self.results.failed_steps.is_empty() {
            match self.save_logs() {
                Ok(directory) => println!("The daemons' logs are in {}.", directory.display()),
                Err(error) => eprintln!("cannot save the daemons' logs: {error:#}"),
            }
        }
        let none = |what: &str, unit, count: usize| Row {
            what: what.to_owned(),
            unit,
            ours: (count as f64).into(),
            aim: Aim::AtMost(0.0),
        };
        self.results.rows.extend([
            none("failed", "steps", self.results.failed_steps.len()),
            none("failed outside the outages", "requests", self.failed_requests),
            none("down outside the outages", "nodes", self.nodes_down),
        ]);
        self.results
    }

    fn save_logs(&self) -> anyhow::Result<PathBuf> {
        let directory = self.fleet.cluster.directory().with_extension("logs");
        fs::create_dir(&directory)?;
        for node in self.fleet.cluster.nodes() {
            fs::write(directory.join(node.name()), node.logs())?;
        }
        Ok(directory)
    }
}

impl<'a> Step<'a> {
    fn new(fleet: &'a mut Fleet, name: &'a str) -> Step<'a> {
        Step {
            log_lengths: std::array::from_fn(|index| fleet.cluster.node(index).logs().len()),
            fleet,
            name,
            requests: Tally::default(),
            outage: Outage::None,
            notes: Vec::new(),
            rows: Vec::new(),
        }
    }

    /// Adds a line below the step's own.
    pub(super) fn note(&mut self, note: String) {
        self.notes.push(note);
    }

    /// Adds a figure to the step's lines and to the final table.
    pub(super) fn row(&mut self, what: &str, unit: &'static str, ours: Measured, aim: Aim) {
        self.note(format!("{what}: {:.2} {unit}", ours.value));
        self.rows.push(Row { what: format!("{}: {what}", self.name), unit, ours, aim });
    }

    /// The names of the nodes that a leader has marked as down since the step began.
    pub(super) fn nodes_down(&self) -> anyhow::Result<BTreeSet<String>> {
        let mut down = BTreeSet::new();
        for (manager, length) in self.fleet.cluster.nodes().iter().zip(self.log_lengths) {
            let log = manager.logs();
            for line in log.get(length..).context("a manager's log has shrunk")?.lines() {
                if DOWN_MESSAGES.iter().any(|message| line.contains(message)) {
                    let name = line.split(' ').find_map(|field| field.strip_prefix("hostname="));
                    down.extend(name.map(|name| name.trim_matches('"').to_owned()));
                }
            }
        }
        Ok(down)
    }
}

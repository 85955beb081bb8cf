//! Runs one fault on a new cluster, so that no row depends on the faults before it.
//!
//! A fault's function prepares what it needs, calls [`Trial::begin`], and breaks something. It may then
//! [`Trial::hold`] the fault and take it back. The fault ends when the function returns, or earlier
//! with [`Trial::end`].

use crate::{
    faults::{Cause, Fault},
    judge::{self, Facts},
    lab::{Lab, NODES, VICTIM, sh},
    row::{Measurement, Row},
    status::{self, Naming, Watcher},
    switch::Switch,
};
use anyhow::{Context as _, ensure};
use regex::Regex;
use shoal_tests::{
    Node,
    probes::{TICK, now},
    wait_for,
};
use std::{env, fs, path::Path, process, thread, time::Duration};

/// How long a fault stands, unless it says otherwise.
const HOLD: Duration = Duration::from_secs(30);

/// How long a trial waits. Only `--timing` makes these times limits.
#[derive(Clone, Copy)]
pub(crate) struct Patience {
    /// For the status to name a cause, from the fault's beginning.
    pub(crate) naming: Duration,
    /// For all probes to succeed, from its end.
    pub(crate) healing: Duration,
    /// For a rolling update.
    pub(crate) update: Duration,
}

pub(crate) struct Trial<'a> {
    pub(crate) lab: &'a Lab,
    fault: &'a Fault,
    patience: Patience,
    cause: Option<Regex>,
    watcher: Watcher,
    begin: Option<Duration>,
    end: Option<Duration>,
    problems: Vec<String>,
}

impl<'a> Trial<'a> {
    pub(crate) fn victim(&self) -> &'a Node {
        self.lab.node(VICTIM)
    }

    pub(crate) fn switch(&self) -> Switch<'a> {
        Switch::of(&self.lab.cluster)
    }

    /// Runs a shell script on the victim.
    pub(crate) fn sh(&self, script: &str) -> anyhow::Result<()> {
        sh(self.victim(), script).map(drop)
    }

    pub(crate) fn begin(&mut self) {
        let begin = now();
        self.begin = Some(begin);
        self.watcher.start(begin);
    }

    /// Begins a fault that consists of one script on the victim, and that nobody takes back.
    pub(crate) fn once(&mut self, script: &str) -> anyhow::Result<()> {
        self.begin();
        self.sh(script)
    }

    /// Lets the fault stand for the usual time.
    pub(crate) fn hold(&self) {
        self.hold_for(HOLD);
    }

    /// Lets the fault stand for this time, and longer if the status has yet to name its cause.
    pub(crate) fn hold_for(&self, time: Duration) {
        self.pause_until(time);
        self.wait_for_cause();
    }

    /// Sleeps until this time after the fault's beginning.
    pub(crate) fn pause_until(&self, time: Duration) {
        thread::sleep(time.saturating_sub(self.age()));
    }

    pub(crate) fn end(&mut self) {
        self.end.get_or_insert_with(now);
    }

    /// Records damage that the probes do not show. The measurement goes on, and its row fails.
    pub(crate) fn expect(&mut self, result: anyhow::Result<()>) {
        self.problems.extend(result.err().map(|error| format!("{error:#}")));
    }

    /// Waits until this manager says that the update of `web` is complete.
    pub(crate) fn expect_updated(&mut self, manager: u8) {
        let lab = self.lab;
        self.expect(wait_for("the update", self.patience.update, || lab.check_updated(manager)));
    }

    fn age(&self) -> Duration {
        now() - self.begin.expect("the fault has called `begin`")
    }

    fn naming(&self) -> Naming {
        let mut sightings = self.watcher.sightings();
        sightings.retain(|sighting| sighting.after <= self.patience.naming);
        status::naming(&sightings, self.cause.as_ref())
    }

    fn wait_for_cause(&self) {
        while matches!(self.fault.cause, Cause::Required(_))
            && !matches!(self.naming(), Naming::Cause(_))
            && self.age() < self.patience.naming
        {
            thread::sleep(TICK);
        }
    }
}

pub(crate) fn run(fault: &'static Fault, patience: Patience) -> Row {
    let evidence = env::temp_dir().join(format!("fault-matrix-{}-{}", process::id(), fault.name));
    let measurement = Lab::create(fault.shape).and_then(|lab| {
        if !fault.is_control() {
            lab.cluster.expect_damage();
        }
        let measurement = measure(&lab, fault, patience);
        let kept = keep_evidence(&lab, &evidence);
        let leftovers = lab.cluster.remove();
        let measurement = measurement?;
        kept.context("cannot keep the logs")?;
        ensure!(leftovers.0.is_empty(), "not removed: {}", leftovers.0.join(", "));
        Ok(measurement)
    });
    Row { fault, measurement, evidence }
}

fn measure(lab: &Lab, fault: &Fault, patience: Patience) -> anyhow::Result<Measurement> {
    let mut probers = lab.start().context("cannot start the cluster")?;
    let mut trial = Trial {
        lab,
        fault,
        patience,
        cause: fault.cause.pattern().map(Regex::new).transpose()?,
        watcher: Watcher::new(lab.node(fault.manager).api_socket())?,
        begin: None,
        end: None,
        problems: Vec::new(),
    };
    (fault.inject)(&mut trial).context("cannot apply the fault")?;
    let begin = trial.begin.context("the fault has not begun")?;
    let end = trial.end.unwrap_or_else(now);

    probers.watch_healing(end, patience.healing)?;
    trial.wait_for_cause();
    // Failures may have begun again meanwhile.
    probers.watch_healing(end, patience.healing)?;
    let facts = Facts { begin, end, stop: now(), streams: &probers.streams, no_way: fault.no_way };
    let judgement = judge::judge(&probers.records, &facts);
    ensure!(judgement.was_felt || !fault.must_be_felt, "no probe failed, so it had no effect");
    Ok(Measurement {
        judgement,
        naming: trial.naming(),
        sightings: trial.watcher.sightings(),
        problems: trial.problems,
        period: begin..end,
    })
}

/// Copies the logs of the probers, daemons and helper processes, which would go with the cluster.
fn keep_evidence(lab: &Lab, directory: &Path) -> anyhow::Result<()> {
    copy_logs(lab.files.directory(), directory)?;
    for node in NODES.map(|node| lab.node(node)) {
        let own = directory.join(node.name());
        copy_logs(&node.exec_root(), &own)?;
        fs::write(own.join("daemon.log"), node.logs())?;
    }
    Ok(())
}

fn copy_logs(from: &Path, to: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from).with_context(|| format!("cannot list {}", from.display()))? {
        let entry = entry?;
        if entry.path().extension().is_some_and(|extension| extension == "log") {
            fs::copy(entry.path(), to.join(entry.file_name()))?;
        }
    }
    Ok(())
}

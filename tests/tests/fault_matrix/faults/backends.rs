//! One task of a service without a health check stops serving HTTP.

use super::{Cause, Fault};
use crate::{
    lab::{VICTIM, index},
    trial::Trial,
};
use anyhow::{Context as _, ensure};
use shoal_tests::{
    RunningTask, http_get, in_network_of, patiently,
    probes::{HTTP_PORT, Misbehaviour},
    wait_for,
};
use std::fs;

pub(super) const ALL: &[Fault] = &[
    Fault {
        name: "backend-hangs",
        what: "A task accepts requests and does not answer",
        cause: CAUSE,
        inject: |trial| misbehave(trial, Misbehaviour::Hang),
        ..Fault::USUAL
    },
    Fault {
        name: "backend-resets",
        what: "A task resets every second request",
        cause: CAUSE,
        inject: |trial| misbehave(trial, Misbehaviour::Reset),
        ..Fault::USUAL
    },
    Fault {
        name: "backend-queue-full",
        what: "A task's accept queue is full",
        cause: CAUSE,
        inject: |trial| misbehave(trial, Misbehaviour::FullQueue),
        ..Fault::USUAL
    },
];

const CAUSE: Cause = Cause::Required("backend-ejected|connections-fail|requests-fail");

fn misbehave(trial: &mut Trial<'_>, misbehaviour: Misbehaviour) -> anyhow::Result<()> {
    let tasks = trial.lab.cluster.running_tasks("web")?;
    let task = tasks.iter().find(|task| task.node == index(VICTIM));
    let task = task.context("the node has no task of web")?;
    ensure!(answers(task)?, "the task fails before the fault");
    let file = trial.lab.files.misbehaviour(trial.victim().name());
    trial.begin();
    fs::write(&file, serde_json::to_vec(&misbehaviour)?)?;
    // Shoal may hide the fault from all probes, so they cannot prove it.
    wait_for("the task to misbehave", patiently(), || {
        ensure!(!answers(task)?, "it answers");
        Ok(())
    })?;
    trial.hold();
    Ok(fs::remove_file(&file)?)
}

/// Asks the task on its own loopback interface, where Shoal does not see the request.
fn answers(task: &RunningTask) -> anyhow::Result<bool> {
    in_network_of(task.pid, || http_get(&format!("http://127.0.0.1:{HTTP_PORT}/")).is_ok())
}

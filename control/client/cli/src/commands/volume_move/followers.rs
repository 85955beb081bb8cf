//! Waits until the tasks of a moved volume serve again.
use super::{PATIENCE, POLL, patiently, volume_copies};
use crate::{
    client::Client,
    error::{CliError, CliResult},
    text::{at, escape},
};
use serde_json::{Value, json};
use shoal_model::{MoveStatus, VolumeCopy};
use std::{collections::BTreeSet, time::Instant};
use tokio::time::sleep;

/// The slots that follow the volumes of a move.
pub(super) struct Followers {
    services: BTreeSet<String>,
    /// The tasks of those services when the move began.
    earlier: Vec<Value>,
    /// Id of the source.
    from: String,
}

impl Followers {
    pub(super) async fn of(client: &Client, begun: &MoveStatus) -> CliResult<Followers> {
        let mut copies = volume_copies::all(client, false).await?;
        // A short move may be over already.
        copies.retain(|c| {
            begun.volumes.contains(&c.name) && [&begun.from, &begun.to].contains(&&c.node)
        });
        let from = copies.iter().find(|c| c.node == begun.from).map(|c| c.node_id.clone());
        let services = copies.into_iter().flat_map(|copy| copy.services).collect();
        let earlier = tasks(client, &services).await?;
        Ok(Followers { services, earlier, from: from.unwrap_or_default() })
    }

    /// Fails if a task fails for good on the new copy, or is not started.
    /// A health check takes as long as it may.
    pub(super) async fn wait(&self, client: &Client, to: &VolumeCopy) -> CliResult<()> {
        let (began, mut is_announced) = (Instant::now(), false);
        let mut reported: BTreeSet<String> = BTreeSet::new();
        loop {
            let mut all = patiently(async || tasks(client, &self.services).await).await?;
            all.retain(|task| self.follows(task, &to.node_id));
            let is_stuck = |task: &Value| {
                is_awaited(task)
                    && at(task, "/Status/State") != "starting"
                    && began.elapsed() > PATIENCE
            };
            if let Some(task) =
                all.iter().find(|task| has_failed_for_good(task, &all) || is_stuck(task))
            {
                let why = match at(task, "/Status/Err") {
                    "" => at(task, "/Status/Message"),
                    err => err,
                };
                let what =
                    format!("{} has moved, but its task does not run on {}", to.name, to.node);
                return Err(CliError::io(what, why));
            }
            for task in all.iter().filter(|task| has_failed(task)) {
                if reported.insert(at(task, "/ID").to_owned()) {
                    eprintln!(
                        "WARNING: a task has failed on {}: {}",
                        to.node,
                        at(task, "/Status/Err")
                    );
                }
            }
            if !all.iter().any(is_awaited) {
                if is_announced {
                    println!("The volume's tasks are running again.");
                }
                return Ok(());
            }
            if !std::mem::replace(&mut is_announced, true) {
                println!("waiting until its tasks serve");
            }
            sleep(POLL).await;
        }
    }

    fn follows(&self, task: &Value, to: &str) -> bool {
        let precedes = |old: &Value| at(old, "/NodeID") == self.from && has_same_slot(old, task);
        let is_history = self.earlier.iter().any(|old| old["ID"] == task["ID"] && has_failed(old));
        match at(task, "/NodeID") {
            "" => !is_history && self.earlier.iter().any(precedes),
            node => !is_history && node == to,
        }
    }
}

async fn tasks(client: &Client, services: &BTreeSet<String>) -> CliResult<Vec<Value>> {
    if services.is_empty() {
        return Ok(Vec::new());
    }
    let filters = json!({ "service": services }).to_string();
    client.get(&format!("/tasks?filters={}", escape(&filters))).await
}

fn has_failed(task: &Value) -> bool {
    matches!(at(task, "/Status/State"), "failed" | "rejected")
}

/// One failure may have nothing to do with the move, so a task's replacement gets its chance.
fn has_failed_for_good(task: &Value, all: &[Value]) -> bool {
    let slot = || all.iter().filter(|other| has_same_slot(other, task));
    has_failed(task) && (slot().filter(|one| has_failed(one)).count() > 1 || !slot().any(is_wanted))
}

fn has_same_slot(one: &Value, other: &Value) -> bool {
    ["ServiceID", "Slot"].iter().all(|&key| one[key] == other[key])
}

fn is_wanted(task: &Value) -> bool {
    matches!(at(task, "/DesiredState"), "ready" | "running")
}

fn is_awaited(task: &Value) -> bool {
    is_wanted(task) && !matches!(at(task, "/Status/State"), "running" | "complete")
}

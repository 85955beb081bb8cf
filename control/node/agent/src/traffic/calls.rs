//! Reports the lookups and connections of the tasks whose updates are verified.
mod namespaces;

use super::Assignments;
use crate::runner::RunnerContext;
use anyhow::Context as _;
use namespaces::{Namespaces, VerifiedTask};
use shoal_common::tick;
use shoal_model::{CallReport, NodeAssignment, SharedNetwork};
use shoal_network::CallObserver;
use shoal_rpc::{MAX_TRAFFIC_REPORT, TrafficReport};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::sync::mpsc;

const PERIOD: Duration = Duration::from_secs(1);
/// Failed readings in a row that cause a warning. A few are normal while a node starts.
const FAILURES_TO_WARN: u32 = 20;

/// Returns when the stream has ended. The next leader gets a new stream, and the open connections again.
pub(super) async fn report(
    context: &RunnerContext,
    mut assignments: Assignments,
    reports: &mpsc::Sender<TrafficReport>,
) -> Option<()> {
    let mut observer = None;
    let mut namespaces = Namespaces::default();
    let mut failures = 0;
    loop {
        let assignment = assignments.borrow_and_update().clone();
        let tasks = verified_tasks(context, assignment.as_deref());
        drop(assignment);
        let is_idle = tasks.is_empty();
        namespaces.follow(tasks);
        if is_idle {
            observer = None;
            assignments.changed().await.ok()?;
            continue;
        }
        match read(context, &mut observer, &namespaces.owners()).await {
            Ok(calls) => {
                failures = 0;
                if let Some(report) = encoded(namespaces.attribute(&calls)) {
                    reports.send(report).await.ok()?;
                }
            }
            Err(error) => {
                failures += 1;
                if failures == FAILURES_TO_WARN {
                    tracing::warn!("cannot verify updates by the tasks' calls: {error:#}");
                }
            }
        }
        tick(PERIOD).await;
    }
}

async fn read(
    context: &RunnerContext,
    observer: &mut Option<CallObserver>,
    tasks: &BTreeSet<String>,
) -> anyhow::Result<CallReport> {
    let observer = match observer {
        Some(observer) => observer,
        None => {
            let started = CallObserver::start(Arc::clone(&context.plane)).await;
            observer.insert(started.context("cannot count connections")?)
        }
    };
    observer.read(tasks).await
}

fn verified_tasks(
    context: &RunnerContext,
    assignment: Option<&NodeAssignment>,
) -> Vec<VerifiedTask> {
    let mut verified = Vec::new();
    for assigned in assignment.into_iter().flat_map(|assignment| &assignment.tasks) {
        let task = &assigned.task;
        if !task.is_wanted() || !assigned.config().is_verified {
            continue;
        }
        let owner = match SharedNetwork::of(&task.spec) {
            Some(_) => context.network_owner(&task.id),
            None => Some(task.id.clone()),
        };
        verified.push(VerifiedTask {
            id: task.id.clone(),
            service: task.service_id.clone(),
            created: task.meta.created,
            owner,
        });
    }
    verified
}

/// `None` if there is nothing to say. In a long report, the tasks with the most targets lose some.
fn encoded(mut report: CallReport) -> Option<TrafficReport> {
    loop {
        let most = report.values().map(Vec::len).max()?;
        let calls = serde_json::to_vec(&report).ok()?;
        if calls.len() <= MAX_TRAFFIC_REPORT / 2 || most == 0 {
            return Some(TrafficReport { calls, ..TrafficReport::default() });
        }
        report.values_mut().for_each(|targets| targets.truncate(most / 2));
    }
}

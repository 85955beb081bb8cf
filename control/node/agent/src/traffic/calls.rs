//! Reports the lookups and connections of the tasks whose updates are verified. In a cluster with
//! several sites, it also reports samples of the other services that any task calls.
mod namespaces;
mod sampler;

use super::Assignments;
use crate::runner::RunnerContext;
use anyhow::Context as _;
use namespaces::{Namespaces, VerifiedTask};
use sampler::{Sampler, Turn};
use shoal_common::tick;
use shoal_model::{CallReport, NodeAssignment, SharedNetwork};
use shoal_network::CallObserver;
use shoal_rpc::{MAX_TRAFFIC_REPORT, TrafficReport};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep_until},
};

const PERIOD: Duration = Duration::from_secs(1);
/// Failed readings in a row that cause a warning. A few are normal while a node starts.
const FAILURES_TO_WARN: u32 = 20;

/// Returns when the stream has ended. The next leader gets a new stream, and the open connections again.
pub(super) async fn report(
    context: &RunnerContext,
    mut assignments: Assignments,
    mut samples_calls: watch::Receiver<bool>,
    reports: &mpsc::Sender<TrafficReport>,
) -> Option<()> {
    let mut observer = None;
    let mut namespaces = Namespaces::default();
    let mut sampler = Sampler::new(Instant::now());
    let mut failures = 0;
    loop {
        let assignment = assignments.borrow_and_update().clone();
        let verified = verified_tasks(context, assignment.as_deref());
        let is_sampled = *samples_calls.borrow_and_update();
        let sampled =
            if is_sampled { wanted_tasks(assignment.as_deref()) } else { BTreeSet::new() };
        drop(assignment);
        let turn = sampler.poll_turn(!sampled.is_empty(), Instant::now());
        let is_idle = verified.is_empty() && turn == Turn::Pause;
        namespaces.follow(verified);
        if is_idle {
            observer = None;
            tokio::select! {
                changed = assignments.changed() => changed.ok()?,
                changed = samples_calls.changed() => changed.ok()?,
                () = sleep_until(sampler.poll_timeout()), if !sampled.is_empty() => {}
            }
            continue;
        }
        let mut tasks = namespaces.owners();
        if turn != Turn::Pause {
            tasks.extend(sampled);
        }
        match read(context, &mut observer, &tasks).await {
            Ok(calls) => {
                failures = 0;
                if let Some(calls) = encoded(namespaces.attribute(&calls)) {
                    reports.send(TrafficReport { calls, ..TrafficReport::default() }).await.ok()?;
                }
                if turn != Turn::Pause {
                    sampler.handle_calls(calls);
                }
            }
            Err(error) => {
                failures += 1;
                if failures == FAILURES_TO_WARN {
                    tracing::warn!("cannot observe the tasks' calls: {error:#}");
                }
            }
        }
        if turn == Turn::Last
            && let Some(observer) = &observer
        {
            // The pools of verified tasks have connected long ago.
            sampler.handle_calls(observer.open_connections(&namespaces.owners()));
            if let Some(sampled_calls) = encoded(sampler.take_sample()) {
                let report = TrafficReport { sampled_calls, ..TrafficReport::default() };
                reports.send(report).await.ok()?;
            }
        }
        tick(PERIOD).await;
    }
}

fn wanted_tasks(assignment: Option<&NodeAssignment>) -> BTreeSet<String> {
    let tasks = assignment.into_iter().flat_map(|assignment| &assignment.tasks);
    let wanted = tasks.map(|assigned| &assigned.task).filter(|task| task.is_wanted());
    wanted.map(|task| task.id.clone()).collect()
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
fn encoded(mut report: CallReport) -> Option<Vec<u8>> {
    loop {
        let most = report.values().map(Vec::len).max()?;
        let calls = serde_json::to_vec(&report).ok()?;
        if calls.len() <= MAX_TRAFFIC_REPORT / 2 || most == 0 {
            return Some(calls);
        }
        report.values_mut().for_each(|targets| targets.truncate(most / 2));
    }
}

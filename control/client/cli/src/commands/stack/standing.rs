//! How far a deployed service has come, by what the API says of it and its tasks. Pure.

use super::ENDED;
use crate::{
    commands::progress::{ServiceProgress, image_progress, is_scheduled, monitor, update_failure},
    error::CliResult,
    text::{at, number},
};
use serde_json::Value;
use shoal_model::hooks::HookPoint;
use shoal_stackfile::Condition;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// A task that has not failed after this time counts as started, although it is not healthy yet.
const START_TIME: Duration = Duration::from_secs(1);
/// Failures in one slot after which a service is not expected to come up.
const MAX_FAILURES: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Stage {
    #[default]
    Waiting,
    /// Its tasks fail again and again, perhaps for want of another service.
    Looping,
    /// All tasks run and are healthy, but not yet for long.
    Running,
    Stable,
    /// All tasks have ended well, or they run on a schedule.
    Completed,
    Failed,
}

#[derive(Default)]
pub(super) struct Standing {
    pub(super) stage: Stage,
    /// The same for people.
    pub(super) text: String,
    /// Tasks that run or have ended well.
    pub(super) good: usize,
    has_to_end: bool,
    has_started: bool,
    /// Since when all tasks of a service that is not being updated have had a running container.
    starting_since: Option<Instant>,
    running_since: Option<Instant>,
    /// Failed tasks that were seen, and how many of them count in each slot.
    seen: BTreeSet<String>,
    failures: BTreeMap<String, usize>,
    first_nodes: Option<BTreeSet<String>>,
}

impl Standing {
    /// That of a service that was just sent. One that `has_to_end` is not done while it runs.
    pub(super) fn new(has_to_end: bool) -> Standing {
        Standing { has_to_end, ..Standing::default() }
    }

    /// A service whose tasks cannot start until the user acts, so that waiting is pointless.
    pub(super) fn blocked(reason: &str) -> Standing {
        Standing { stage: Stage::Failed, text: reason.to_owned(), ..Standing::default() }
    }

    pub(super) fn is_settled(&self) -> bool {
        matches!(self.stage, Stage::Stable | Stage::Completed | Stage::Failed)
    }

    /// Whether `docker compose up -d` would have returned. It waits for no health check.
    pub(super) fn is_started(&self, now: Instant) -> bool {
        match self.stage {
            Stage::Running | Stage::Stable | Stage::Completed => true,
            Stage::Failed | Stage::Looping => false,
            Stage::Waiting => {
                self.has_started && self.running_since.is_some()
                    || self.starting_since.is_some_and(|since| now - since >= START_TIME)
            }
        }
    }

    pub(super) fn meets(&self, condition: Condition) -> bool {
        match (self.stage, condition) {
            (Stage::Completed, _) | (_, Condition::Created) => true,
            (Stage::Failed, _) | (_, Condition::Completed) => false,
            (Stage::Running | Stage::Stable, _) => true,
            _ => condition == Condition::Started && self.has_started,
        }
    }

    /// Another service has come up, so this one gets its attempts anew.
    pub(super) fn forgive(&mut self) {
        self.failures.clear();
        if self.stage == Stage::Looping {
            self.stage = Stage::Waiting;
        }
    }

    /// `tasks` are those of the service's present specification. `earlier` has the states of tasks
    /// before the deployment, by their ids.
    pub(super) fn observe(
        &mut self,
        service: &Value,
        tasks: &[Value],
        nodes: &[Value],
        earlier: &BTreeMap<String, String>,
        now: Instant,
    ) -> CliResult<()> {
        if let Some(failure) = update_failure(service, false) {
            (self.stage, self.text) = (Stage::Failed, failure);
            return Ok(());
        }
        if is_scheduled(service) {
            (self.stage, self.text) = (Stage::Completed, "runs on its schedule".to_owned());
            return Ok(());
        }
        let progress = ServiceProgress::of(service, tasks, nodes, &mut self.first_nodes)?;
        let iteration = service.pointer("/JobStatus/JobIteration/Index");
        let mut tasks: Vec<&Value> =
            tasks.iter().filter(|task| task.pointer("/JobIteration/Index") == iteration).collect();
        tasks.sort_by_key(|task| at(task, "/CreatedAt"));
        let is_news = |task: &Value| earlier.get(at(task, "/ID")).is_none_or(|s| s != state(task));
        let policy = &service["Spec"]["TaskTemplate"]["RestartPolicy"];
        let may_finish = at(service, concat!("/Spec/Labels/", shoal_labels::name!(MAY_FINISH)));
        let may_end = iteration.is_some()
            || shoal_labels::is_true(may_finish)
            || ["none", "on-failure"].contains(&at(policy, "/Condition"));
        let has_failed = |task: &Value| match state(task) {
            "complete" => !may_end,
            state => ["failed", "rejected"].contains(&state),
        };
        for task in tasks.iter().filter(|task| has_failed(task) && is_news(task)) {
            if self.seen.insert(at(task, "/ID").to_owned()) {
                *self.failures.entry(slot(service, task)).or_default() += 1;
                self.running_since = None;
            }
        }
        // The orchestrator gives up a task and makes its successor in one step.
        let newest: BTreeMap<String, &Value> =
            tasks.iter().map(|t| (slot(service, t), *t)).collect();
        let is_last = |task: &&Value| {
            at(task, "/DesiredState") == "shutdown" || at(policy, "/Condition") == "none"
        };
        let is_over = !newest.is_empty()
            && newest.values().all(|task| ENDED.contains(&state(task)))
            && newest.values().any(|task| has_failed(task) && is_last(task));
        let count =
            |states: &[&str]| newest.values().filter(|t| states.contains(&state(t))).count();
        let has_ended = may_end && count(&["complete"]) == newest.len().max(1);
        let started = newest.values().filter(|task| has_started(task)).count();
        self.good = count(&["running", "complete"]);
        self.running_since = progress.converged.then(|| self.running_since.unwrap_or(now));
        let update = at(service, "/UpdateStatus/State");
        // In a rollback the tasks that run are those of the earlier release.
        self.has_started = update != "rollback_started" && (self.has_started || started > 0);
        // A migration may be given many attempts, to wait for its database.
        let retries = usize::try_from(number(policy, "/MaxAttempts")).ok();
        let attempts = iteration.and(retries).map_or(MAX_FAILURES, |n| MAX_FAILURES.max(n + 1));
        let is_proven = update == "completed"
            || self.running_since.is_some_and(|since| now - since >= monitor(service))
            || !newest.values().any(|task| is_news(task));
        let is_updating = ["updating", "rollback_started"].contains(&update);
        let is_starting = !is_updating && started == newest.len().max(1);
        self.starting_since = is_starting.then(|| self.starting_since.unwrap_or(now));
        // An update that tolerates failures keeps the old task, and retries its successor for ever.
        let is_stuck = update == "updating"
            && newest.iter().any(|(slot, task)| {
                state(task) == "rejected" && self.failures.get(slot) >= Some(&attempts)
            });
        self.stage = match progress.converged {
            _ if is_stuck => Stage::Looping,
            _ if is_updating => Stage::Waiting,
            true if iteration.is_some() => Stage::Completed,
            true if self.has_to_end && newest.is_empty() => Stage::Completed,
            true if is_proven && !self.has_to_end => Stage::Stable,
            true => Stage::Running,
            false if has_ended && iteration.is_none() => Stage::Completed,
            false if is_over => Stage::Failed,
            false if self.failures.values().any(|count| *count >= attempts) => Stage::Looping,
            false => Stage::Waiting,
        };
        let recent = tasks.iter().rev().filter(|t| is_news(t) || is_over || state(t) == "pending");
        let mut causes = recent.filter_map(|task| match at(task, "/Status/Err") {
            "" => has_failed(task).then_some("its tasks keep exiting and restarting"),
            error => Some(error),
        });
        let fetching = tasks.iter().copied().find_map(image_progress);
        let remark = match self.stage {
            Stage::Running => Some("verifying that they are stable"),
            Stage::Stable => Some("converged"),
            Stage::Completed => Some("ended well"),
            _ => fetching
                .or(causes.next())
                .or(is_updating.then(|| at(service, "/UpdateStatus/Message"))),
        };
        let counts = progress.lines.first().map(|(_, text)| text.as_str());
        self.text = Vec::from_iter(counts.into_iter().chain(remark)).join(": ");
        Ok(())
    }
}

/// Compose waits for a container's hooks, but not for its health check.
fn has_started(task: &Value) -> bool {
    match state(task) {
        "starting" => !at(task, "/Status/Message").contains(HookPoint::PostStart.key()),
        other => ["running", "complete"].contains(&other),
    }
}

fn state(task: &Value) -> &str {
    at(task, "/Status/State")
}

/// What a task shares with its successors. The first slot of a job is 0.
fn slot(service: &Value, task: &Value) -> String {
    match ["Global", "GlobalJob"].iter().any(|mode| service["Spec"]["Mode"].get(mode).is_some()) {
        true => at(task, "/NodeID").to_owned(),
        false => number(task, "/Slot").to_string(),
    }
}

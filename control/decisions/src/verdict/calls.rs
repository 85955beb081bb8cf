//! Compares the lookups and connections of new and old tasks, target by target
//! (`docs/design/orchestration.md`).
mod log;
#[cfg(test)]
mod tests;

use super::figures;
use crate::serving::is_backend;
pub(super) use log::CallLog;
use log::{TaskLog, Usage};
use shoal_model::{
    CallCounts, CallTarget, MAX_CALL_TARGETS, OutgoingCalls, Service, State, Task, Timestamp,
};
use std::{collections::BTreeMap, time::Duration};

/// New tasks may fail this many times as often as old ones,
const FACTOR: f64 = 2.0;
/// and beyond that in this share of their calls, unless the service tolerates more.
const MARGIN: f64 = 0.25;
/// A task must fail at a target in this many reports,
const STRIKES: u32 = 4;
/// and for this long. Libraries probe for optional servers when they start, and nodes report a
/// failed connection three seconds late.
pub(super) const PERSISTENCE: Duration = Duration::from_secs(5);
/// How long a failure delays a step, so that a task that retries every ten seconds is caught.
const DOUBT: Duration = Duration::from_secs(12);

/// What the calls say about the new tasks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum CallOutcome {
    NoWorse,
    /// Some have just failed, but too briefly, or perhaps because of an outage.
    InDoubt,
    /// With the cause, as users read it.
    Worse(String),
}

/// The calls during one update.
#[derive(Debug, Default)]
pub(super) struct CallTrial {
    /// By task id. They stay when their tasks are replaced.
    old: BTreeMap<String, TaskLog>,
    /// By the id of the new task.
    streaks: BTreeMap<String, BTreeMap<CallTarget, Streak>>,
    /// All calls of new tasks.
    new: CallCounts,
}

/// One new task's calls to a target, since they began to fail more often than is tolerated.
#[derive(Debug)]
struct Streak {
    counts: CallCounts,
    /// Reports with failures.
    strikes: u32,
    first_failure: Timestamp,
    last_failure: Timestamp,
    /// Whether the latest report had failures.
    is_failing: bool,
    /// Since when an outage does not explain the failures.
    unexplained_since: Option<Timestamp>,
}

impl CallTrial {
    /// Takes over what is known of the old tasks by now.
    pub(super) fn follow(&mut self, state: &State, service: &Service, log: &CallLog) {
        for task in state.tasks_of_service(&service.id) {
            if task.spec_version != service.spec_version
                && let Some(calls) = log.of(task).filter(|calls| !calls.is_condemned)
            {
                self.old.insert(task.id.clone(), calls.clone());
            }
        }
        self.streaks.retain(|task, _| state.tasks.get(task).is_some_and(Task::is_wanted));
    }

    /// Counts a new task's calls. `tolerance` is the service's tolerated share of errors.
    pub(super) fn add(
        &mut self,
        task: &Task,
        calls: &OutgoingCalls,
        tolerance: f64,
        now: Timestamp,
    ) {
        let OutgoingCalls { target, counts } = calls;
        self.new.add(*counts);
        let is_failing = counts.unsuccessful() > 0;
        let streaks = self.streaks.entry(task.id.clone()).or_default();
        let mut streak = match streaks.remove(target) {
            Some(streak) => streak,
            None if is_failing => Streak::new(now),
            None => return,
        };
        streak.counts.add(*counts);
        streak.is_failing = is_failing;
        if is_failing {
            streak.strikes = streak.strikes.saturating_add(1);
            streak.last_failure = now;
        }
        let old = Usage::of(self.old.values(), target, now);
        let share = streak.counts.failure_share();
        let is_explained_by = |old_share: f64| share <= FACTOR * old_share + tolerance.max(MARGIN);
        if is_explained_by(old.counts.failure_share()) {
            return;
        }
        // Old tasks with idle connections do not notice that their server is down.
        let may_be_outage = streak.is_about_reachability(target)
            && old.last_success.is_some_and(|success| success <= streak.first_failure);
        if may_be_outage || is_explained_by(old.worst_share) {
            streak.unexplained_since = None;
        } else {
            streak.unexplained_since.get_or_insert(now);
        }
        tracing::debug!(task = task.id, ?target, ?streak, "a new task's calls fail");
        if streaks.len() >= MAX_CALL_TARGETS {
            streaks.retain(|_, other| other.strikes > 1 && now.since(other.last_failure) < DOUBT);
        }
        if streaks.len() < MAX_CALL_TARGETS {
            streaks.insert(target.clone(), streak);
        }
    }

    /// Failed connections count only once the step `has_waited`, because their server may be starting.
    pub(super) fn outcome(
        &self,
        state: &State,
        log: &CallLog,
        has_waited: bool,
        now: Timestamp,
    ) -> CallOutcome {
        let mut outcome = CallOutcome::NoWorse;
        for (task, streaks) in &self.streaks {
            let own = state.tasks.get(task).and_then(|task| log.of(task));
            for (target, streak) in streaks {
                let is_current = now.since(streak.last_failure) < DOUBT;
                if !is_current || own.is_some_and(|own| own.found_by_search(target)) {
                    continue;
                }
                let is_decidable =
                    !streak.is_about_reachability(target) || has_waited && !is_down(state, target);
                if is_decidable && streak.persists() && self.knows_old_tasks(target) {
                    let old = Usage::of(self.old.values(), target, now).counts;
                    return CallOutcome::Worse(figures::cause(target, streak.counts, old));
                }
                outcome = CallOutcome::InDoubt;
            }
        }
        outcome
    }

    /// The totals of both versions.
    pub(super) fn figures(&self) -> String {
        let mut old = CallCounts::default();
        self.old.values().for_each(|calls| old.add(calls.total()));
        figures::calls(self.new, old)
    }

    /// Whether it would be known if the old tasks had always failed at this target. Nodes record
    /// lookups from a task's start, but connections only while its service has the label.
    fn knows_old_tasks(&self, target: &CallTarget) -> bool {
        let is_lookup = matches!(target, CallTarget::Name(_));
        self.old.values().any(|calls| is_lookup || calls.observed_for >= PERSISTENCE)
    }
}

impl Streak {
    fn new(now: Timestamp) -> Streak {
        Streak {
            counts: CallCounts::default(),
            strikes: 0,
            first_failure: now,
            last_failure: now,
            is_failing: true,
            unexplained_since: None,
        }
    }

    fn persists(&self) -> bool {
        let lasted = self.unexplained_since.map(|since| self.last_failure.since(since));
        self.is_failing
            && self.strikes >= STRIKES
            && lasted.is_some_and(|lasted| lasted >= PERSISTENCE)
    }

    /// Unknown names and policies do not depend on whether a server is up.
    fn is_about_reachability(&self, target: &CallTarget) -> bool {
        !matches!(target, CallTarget::Name(_)) && self.counts.failed > self.counts.denied
    }
}

/// Whether the target is a service without a running task.
fn is_down(state: &State, target: &CallTarget) -> bool {
    let CallTarget::Service { name, .. } = target else { return false };
    let Some(service) = state.service_named(name) else { return false };
    !state.tasks_of_service(&service.id).any(|task| is_backend(state, task))
}

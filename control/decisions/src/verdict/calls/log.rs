//! The calls of each observed task, which a later update is compared with.
use shoal_model::{
    CallCounts, CallTarget, MAX_CALL_TARGETS, OutgoingCalls, Service, State, Task, Timestamp,
};
use std::{collections::BTreeMap, time::Duration};

/// How long a bad report of an old task counts as what happens at present.
const RECENT: Duration = Duration::from_secs(15);
/// Longest name in DNS (RFC 1035, 2.3.4).
const MAX_NAME: usize = 255;

/// The tasks that are wanted, by id.
#[derive(Debug, Default)]
pub(crate) struct CallLog(BTreeMap<String, TaskLog>);

#[derive(Clone, Debug, Default)]
pub(super) struct TaskLog {
    first_report: Timestamp,
    pub(super) observed_for: Duration,
    /// Whether its version was found worse. Its failures then excuse no later release.
    pub(super) is_condemned: bool,
    targets: BTreeMap<CallTarget, TargetLog>,
}

#[derive(Clone, Debug, Default)]
struct TargetLog {
    counts: CallCounts,
    last_call: Timestamp,
    last_success: Option<Timestamp>,
    /// The highest share of failures in a recent report, and that report's time.
    peak_share: f64,
    peak_at: Timestamp,
}

/// The calls of several tasks to one target.
#[derive(Debug, Default)]
pub(super) struct Usage {
    pub(super) counts: CallCounts,
    pub(super) last_success: Option<Timestamp>,
    /// Their share of failures overall or in a recent report, whichever is higher.
    pub(super) worst_share: f64,
}

impl CallLog {
    /// Records a report, and returns the part of it that is within the limits.
    pub(crate) fn add<'a>(
        &mut self,
        task: &Task,
        calls: &'a [OutgoingCalls],
        now: Timestamp,
    ) -> Vec<&'a OutgoingCalls> {
        let log = self.0.entry(task.id.clone());
        let log = log.or_insert_with(|| TaskLog { first_report: now, ..TaskLog::default() });
        let accepted = calls.iter().take(MAX_CALL_TARGETS).filter(|calls| match &calls.target {
            CallTarget::Name(name) | CallTarget::Service { name, .. } => name.len() <= MAX_NAME,
            _ => true,
        });
        accepted.inspect(|calls| log.add(calls, now)).collect()
    }

    /// Forgets the tasks that are no longer observed, and updates the others.
    pub(crate) fn follow(&mut self, state: &State, now: Timestamp) {
        self.0.retain(|id, log| {
            let Some(task) = state.tasks.get(id) else { return false };
            let Some(service) = state.services.get(&task.service_id) else { return false };
            log.observed_for = now.since(log.first_report);
            if task.spec_version == service.spec_version {
                log.is_condemned = service.verdict_against(task).is_some();
            }
            task.is_wanted() && service.verifies()
        });
    }

    /// Whether a task of the present step has established a connection. Finding a name proves little.
    pub(crate) fn step_has_connected(&self, state: &State, service: &Service) -> bool {
        let step = state.tasks_of_service(&service.id).filter(|task| service.awaits_verdict(task));
        let mut targets = step.filter_map(|task| self.of(task)).flat_map(|log| &log.targets);
        targets.any(|(target, log)| log.has_connected(target))
    }

    pub(super) fn of(&self, task: &Task) -> Option<&TaskLog> {
        self.0.get(&task.id)
    }
}

impl TaskLog {
    pub(super) fn total(&self) -> CallCounts {
        let mut total = CallCounts::default();
        self.targets.values().for_each(|target| total.add(target.counts));
        total
    }

    /// Whether the task has found this name with or without a search domain.
    pub(super) fn found_by_search(&self, target: &CallTarget) -> bool {
        let CallTarget::Name(missing) = target else { return false };
        let extends = |long: &str, short: &str| {
            long.strip_prefix(short).is_some_and(|domain| domain.starts_with('.'))
        };
        self.targets.iter().any(|(other, log)| {
            let CallTarget::Name(found) = other else { return false };
            log.counts.succeeded > 0 && (extends(found, missing) || extends(missing, found))
        })
    }

    fn add(&mut self, calls: &OutgoingCalls, now: Timestamp) {
        if self.targets.len() >= MAX_CALL_TARGETS && !self.targets.contains_key(&calls.target) {
            self.evict();
        }
        let log = self.targets.entry(calls.target.clone()).or_default();
        log.counts.add(calls.counts);
        log.last_call = now;
        if calls.counts.succeeded > 0 {
            log.last_success = Some(now);
        }
        let share = calls.counts.failure_share();
        if share >= log.recent_share(now) {
            log.peak_share = share;
            log.peak_at = now;
        }
    }

    /// Connections go last, because they may still be open.
    fn evict(&mut self) {
        let targets = self.targets.iter();
        let oldest = targets.min_by_key(|(target, log)| (log.has_connected(target), log.last_call));
        if let Some(target) = oldest.map(|(target, _)| target.clone()) {
            self.targets.remove(&target);
        }
    }
}

impl TargetLog {
    fn recent_share(&self, now: Timestamp) -> f64 {
        if now.since(self.peak_at) < RECENT { self.peak_share } else { 0.0 }
    }

    fn has_connected(&self, target: &CallTarget) -> bool {
        self.counts.succeeded > 0 && !matches!(target, CallTarget::Name(_))
    }
}

impl Usage {
    pub(super) fn of<'a>(
        tasks: impl Iterator<Item = &'a TaskLog>,
        target: &CallTarget,
        now: Timestamp,
    ) -> Usage {
        let mut usage = Usage::default();
        for task in tasks {
            let Some(log) = task.targets.get(target) else { continue };
            usage.counts.add(log.counts);
            usage.last_success = usage.last_success.max(log.last_success);
            // What failed when the task stopped may still fail.
            let last_seen = now.min(task.first_report.after(task.observed_for));
            let is_unresolved = log.last_success.is_none_or(|success| success < log.peak_at);
            let share = log.recent_share(if is_unresolved { last_seen } else { now });
            usage.worst_share = usage.worst_share.max(share);
        }
        usage.worst_share = usage.worst_share.max(usage.counts.failure_share());
        usage
    }
}

//! Failures of an update are counted independently. Too many stop the replacement of tasks and
//! cause the configured action, unless that is `continue`. Without too many, the update neither
//! pauses nor rolls back. A rollback is never reversed.
use super::{Invariant, Rest, Step, Verdict};
use crate::log::Author;
use shoal_model::{
    Change, MadeBy, Object, ObjectKind, Service, Task, TaskState, Timestamp, UpdateState,
    UpdateStatus, docker,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Docker's default.
const DEFAULT_MONITOR: Duration = Duration::from_secs(5);

/// Failures of the present update or rollback of a service.
#[derive(Default)]
pub(super) struct Failures {
    of: BTreeMap<String, UpdateAttempt>,
}

#[derive(Default)]
struct UpdateAttempt {
    /// Version of the specification, and start of the update.
    key: (u64, Option<Timestamp>),
    /// Failed tasks.
    failed: BTreeMap<String, Failed>,
}

/// Versions between which a failure is in the state. A decision counts the failures in the version
/// that it read.
struct Failed {
    known_from: u64,
    gone: Option<u64>,
}

impl UpdateAttempt {
    fn forget(&mut self, task: &str, version: u64) {
        if let Some(failed) = self.failed.get_mut(task) {
            failed.gone.get_or_insert(version);
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Action {
    Pause,
    Continue,
    Rollback,
}

struct Asked {
    action: Action,
    monitor: Duration,
    ratio: f32,
}

impl Asked {
    fn of(service: &Service) -> Asked {
        use docker::{
            ServiceSpecRollbackConfigFailureActionEnum as Back,
            ServiceSpecUpdateConfigFailureActionEnum as Forth,
        };
        let spec = &service.spec;
        let (action, monitor, ratio) = if is_back(service) {
            let config = spec.rollback_config.as_ref();
            let continues = config.and_then(|c| c.failure_action) == Some(Back::CONTINUE);
            (
                if continues { Action::Continue } else { Action::Pause },
                config.and_then(|c| c.monitor),
                config.and_then(|c| c.max_failure_ratio),
            )
        } else {
            let config = spec.update_config.as_ref();
            let action = match config.and_then(|c| c.failure_action) {
                Some(Forth::CONTINUE) => Action::Continue,
                Some(Forth::ROLLBACK) => Action::Rollback,
                _ => Action::Pause,
            };
            (action, config.and_then(|c| c.monitor), config.and_then(|c| c.max_failure_ratio))
        };
        let monitor = u64::try_from(monitor.unwrap_or(0)).unwrap_or(0);
        let monitor = if monitor == 0 { DEFAULT_MONITOR } else { Duration::from_nanos(monitor) };
        // Docker compares single-precision floats.
        #[expect(clippy::cast_possible_truncation, reason = "as Docker does")]
        let ratio = ratio.unwrap_or(0.0) as f32;
        Asked { action, monitor, ratio }
    }
}

fn is_back(service: &Service) -> bool {
    service.update_status.as_ref().is_some_and(UpdateStatus::is_rollback)
}

fn key(service: &Service) -> (u64, Option<Timestamp>) {
    (service.spec_version, service.update_status.as_ref().map(|u| u.began))
}

impl Invariant for Failures {
    fn name(&self) -> &'static str {
        "failures"
    }

    fn applied(&mut self, step: &Step<'_>) -> Verdict {
        if step.txn.author == Author::Orchestrator {
            self.is_as_asked(step)?;
        }
        for change in &step.txn.changes {
            match change {
                Change::Delete(ObjectKind::Service, id) => drop(self.of.remove(id)),
                Change::Delete(ObjectKind::Task, id) => {
                    self.of.values_mut().for_each(|way| way.forget(id, step.state.version));
                }
                _ => {}
            }
        }
        for (_, task) in step.tasks_put() {
            let Some(service) = step.state.services.get(&task.service_id) else { continue };
            let way = self.of.entry(service.id.clone()).or_default();
            if way.key != key(service) {
                *way = UpdateAttempt { key: key(service), failed: BTreeMap::new() };
            }
            if task.desired == TaskState::Remove {
                way.forget(&task.id, step.state.version);
            } else if has_failed(service, task) {
                let failed = Failed { known_from: step.state.version, gone: None };
                way.failed.entry(task.id.clone()).or_insert(failed);
            }
        }
        Ok(())
    }

    fn at_rest(&mut self, rest: &Rest<'_>) -> Verdict {
        for service in rest.state.services.values() {
            let Some(status) = service.update_status.as_ref().filter(|u| u.in_progress()) else {
                continue;
            };
            let failed = self.failed(service, rest.state.version);
            if are_too_many(status, failed, &Asked::of(service)) {
                return Err(format!("{} goes on with {failed} failures", service.name()));
            }
        }
        Ok(())
    }
}

/// Whether the update made the task, and it ended before it ran or within the monitoring time.
fn has_failed(service: &Service, task: &Task) -> bool {
    let began = service.update_status.as_ref().map(|u| u.began);
    let own = task.made_by == MadeBy::Update
        && task.spec_version == service.spec_version
        && began.is_some_and(|began| task.meta.created >= began);
    let Some(ended) = task.times.ended.filter(|_| own) else { return false };
    let monitor = Asked::of(service).monitor;
    task.times.running.is_none_or(|ran| ended.since(ran) <= monitor)
}

fn are_too_many(status: &UpdateStatus, failed: usize, asked: &Asked) -> bool {
    let all = status.slots.unwrap_or(0).max(1) as f32;
    asked.action != Action::Continue && failed > 0 && failed as f32 / all > asked.ratio
}

impl Failures {
    /// Number of failures that were in version `read`.
    fn failed(&self, service: &Service, read: u64) -> usize {
        self.left(service, read, &BTreeSet::new())
    }

    /// The same without removed tasks.
    fn left(&self, service: &Service, read: u64, removed: &BTreeSet<&str>) -> usize {
        let way = self.of.get(&service.id).filter(|way| way.key == key(service));
        let there = |(task, f): &(&String, &Failed)| {
            let gone = f.gone.is_some_and(|gone| gone <= read) || removed.contains(task.as_str());
            f.known_from <= read && !gone
        };
        way.map_or(0, |way| way.failed.iter().filter(there).count())
    }

    fn is_as_asked(&self, step: &Step<'_>) -> Verdict {
        let read = step.txn.read;
        // A failure disappears with its task, also if the same transaction removes it and continues
        // the update.
        let removed = step.txn.changes.iter().filter_map(|change| match change {
            Change::Delete(ObjectKind::Task, id) => Some(id.as_str()),
            _ => None,
        });
        let removed: BTreeSet<&str> = removed.collect();
        for (change, old) in step.txn.changes.iter().zip(step.old) {
            if let (Change::Put(Object::Service(new)), Some(Object::Service(old))) = (change, old) {
                self.decided(old, new, read, &removed)?;
            }
        }
        for (old, task) in step.tasks_put() {
            let service = step.state.services.get(&task.service_id);
            // The orchestrator could not know changes that are newer than its state.
            let Some(service) = service.filter(|s| s.meta.version <= read) else { continue };
            let replaces = old.is_none() && task.made_by == MadeBy::Update;
            let status = service.update_status.as_ref().filter(|u| u.in_progress());
            let failed = self.left(service, read, &removed);
            if let Some(status) = status.filter(|_| replaces)
                && are_too_many(status, failed, &Asked::of(service))
            {
                return Err(format!("{} goes on with {failed} failures", service.name()));
            }
        }
        Ok(())
    }

    /// Checks the orchestrator's new state of an update.
    fn decided(
        &self,
        old: &Service,
        new: &Service,
        read: u64,
        removed: &BTreeSet<&str>,
    ) -> Verdict {
        use UpdateState as S;
        let state = |s: &Service| s.update_status.as_ref().map(|u| u.state);
        let (from, to) = (state(old), state(new));
        if from == to {
            return Ok(());
        }
        let asked = Asked::of(old);
        let failed = self.failed(old, read);
        let status = old.update_status.as_ref();
        let are_too_many =
            |failed| status.is_some_and(|status| are_too_many(status, failed, &asked));
        let (too_many, still) = (are_too_many(failed), are_too_many(self.left(old, read, removed)));
        let is_worse = old.verification().is_some_and(|verification| verification.is_worse);
        let stops = from == Some(S::Updating) && is_worse && asked.action != Action::Continue;
        let (too_many, still) = (too_many || stops, still || stops);
        let good = match (from, to) {
            (None, Some(S::Updating)) => true,
            // The service was updated before it had tasks, so there was nothing to replace.
            (None, Some(S::Completed)) => {
                ![0, old.spec_version].contains(&old.previous_spec_version)
            }
            (Some(S::Updating), Some(S::Completed))
            | (Some(S::RollbackStarted), Some(S::RollbackCompleted)) => !still,
            (Some(S::Updating), Some(S::Paused)) => {
                // There may be no previous specification.
                too_many && (asked.action == Action::Pause || old.previous_spec.is_none())
            }
            (Some(S::Updating), Some(S::RollbackStarted)) => {
                too_many
                    && asked.action == Action::Rollback
                    && old.previous_spec.as_ref() == Some(&new.spec)
                    && new.previous_spec.is_none()
                    && old.previous_spec_version == new.spec_version
            }
            (Some(S::RollbackStarted), Some(S::RollbackPaused)) => too_many,
            _ => false,
        };
        match good {
            true => Ok(()),
            false => Err(format!(
                "{} went from {from:?} to {to:?} with {failed} failures, asked to {:?}",
                old.name(),
                asked.action
            )),
        }
    }
}

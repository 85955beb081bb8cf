//! Judges the steps of updates by the proxies' attempts and the tasks' own calls (`docs/design/orchestration.md`).
//!
//! ```text
//! update begins ─▶ opened ─▶ the updater replaces slots ─▶ step ─┬─ no worse ────────────────┬─▶ next step
//!                                                                ├─ the wait is over ────────┘
//!                                                                └─ worse ─▶ the updater's failure action
//! ```
//! The judge writes only a service's [`Verification`] and its update's message. All counts are in its memory: a
//! new leader begins the present step again.
mod calls;
mod evidence;
mod figures;
mod history;
#[cfg(test)]
mod tests;
mod trial;

use calls::CallLog;
use history::History;
use shoal_model::{
    CallReport, Change, Node, Object, Service, State, Task, Timestamp, UpdateState, Verification,
};
use shoal_routes::{Tally, Traffic};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use trial::{Outcome, Trial};

/// Time between two changes of a message that only shows new figures. Each is a transaction and an event.
const SHOW_INTERVAL: Duration = Duration::from_secs(2);

/// The judge of one term. [`Judge::handle_traffic`] takes the reports, and [`Judge::poll_changes`] is called every
/// [`Judge::INTERVAL`] after a report or a change of the state, and while it [`Judge::is_busy`]. Times are those of a
/// monotonic clock.
#[derive(Debug, Default)]
pub struct Judge {
    /// By the ids of all services with traffic, since an update may bring the label with it.
    histories: BTreeMap<String, History>,
    /// By the ids of the services on probation.
    trials: BTreeMap<String, Trial>,
    calls: CallLog,
}

impl Judge {
    /// Time between two decisions.
    pub const INTERVAL: Duration = Duration::from_millis(250);

    /// Whether a decision may come without a report or a change of the state.
    pub fn is_busy(&self) -> bool {
        !self.trials.is_empty()
    }

    /// Counts a node's report.
    pub fn handle_traffic(&mut self, state: &State, traffic: &Traffic, now: Timestamp) {
        for (id, reported) in &traffic.services {
            let Some(service) = state.services.get(id) else { continue };
            let history = self.histories.entry(id.clone()).or_default();
            let mut trial = self.trials.get_mut(id).filter(|trial| trial.is_about(service));
            for (task, tally) in &reported.tasks {
                let task = state.tasks.get(task).filter(|task| task.service_id == *id);
                let Some(task) = task.filter(|task| is_reachable(state, task)) else { continue };
                let (answered, refused) = split(tally);
                if is_old(service, task) {
                    history.add(&answered);
                }
                if let Some(trial) = &mut trial {
                    trial.add(task, &answered, refused, now);
                }
            }
        }
    }

    /// Counts a node's report of its tasks' calls.
    pub fn handle_calls(&mut self, state: &State, report: &CallReport, now: Timestamp) {
        for (task, calls) in report {
            let Some(task) = state.tasks.get(task) else { continue };
            let Some(service) = state.services.get(&task.service_id) else { continue };
            let accepted = self.calls.add(task, calls, now);
            let trial = self.trials.get_mut(&service.id).filter(|trial| trial.is_about(service));
            if let Some(trial) = trial
                && task.spec_version == service.spec_version
            {
                trial.add_calls(state, service, task, &accepted, now);
            }
        }
    }

    /// The services whose verification has changed. A change that the state refuses comes again.
    pub fn poll_changes(&mut self, state: &State, now: Timestamp) -> Vec<Change> {
        self.histories.retain(|id, _| state.services.get(id).is_some());
        self.trials.retain(|id, trial| state.services.get(id).is_some_and(|s| trial.is_about(s)));
        self.calls.follow(state, now);
        let on_probation = state.services.values().filter(|service| service.is_on_probation());
        let changed = on_probation.filter_map(|service| self.judge(state, service, now));
        let changes = changed.map(|service| Change::Put(Object::Service(Arc::new(service))));
        let changes = changes.collect();
        // A trial ends the periods of its service's history itself.
        let others = self.histories.iter_mut().filter(|(id, _)| !self.trials.contains_key(*id));
        others.for_each(|(_, history)| history.follow(now));
        changes
    }

    fn judge(&mut self, state: &State, service: &Service, now: Timestamp) -> Option<Service> {
        let history = self.histories.entry(service.id.clone()).or_default();
        let trial = self.trials.entry(service.id.clone());
        let trial = trial.or_insert_with(|| Trial::new(service, history, now));
        let mut next = service.verification().cloned().unwrap_or_default();
        next.version = service.spec_version;
        let outcome = trial.follow(state, service, history, &self.calls, now);
        let step = next.passed + next.undecided + 1;
        let progress = match outcome {
            _ if service.verification().is_none() => String::new(),
            Outcome::Waiting => return None,
            Outcome::Open => format!(": step {step}"),
            Outcome::Passed => format!(": step {step} passed"),
            Outcome::Undecided => format!(": step {step} not verified"),
            Outcome::Worse(_) => format!(": step {step} failed"),
        };
        let mut message = format!("update in progress{progress}");
        let status = service.update_status.as_ref()?;
        if !progress.is_empty() {
            next.figures = trial.figures(service, outcome, history);
            let note = crate::orchestrator::room::note_in(&status.message);
            message = format!("{message}: {}{note}", next.figures);
            match outcome {
                Outcome::Passed => next.passed += 1,
                Outcome::Undecided => next.undecided += 1,
                Outcome::Worse(_) => next.is_worse = true,
                _ if message == status.message || now.since(trial.shown) < SHOW_INTERVAL => {
                    return None;
                }
                _ => {}
            }
            if outcome != Outcome::Open {
                let created = state.tasks_of_service(&service.id).map(|task| task.meta.created);
                next.through = created.fold(next.through, Timestamp::max);
            }
        }
        trial.shown = now;
        let Tally { count, errors, rejected, classes, .. } = history.sum();
        let next = Verification {
            old_count: count,
            old_errors: errors,
            old_rejected: rejected,
            old_classes: classes,
            ..next
        };
        let mut status = status.clone();
        (status.message, status.verification) = (message, Some(next));
        Some(Service { update_status: Some(status), ..service.clone() })
    }
}

/// Whether the task is one that a new version is, or would be, compared with.
fn is_old(service: &Service, task: &Task) -> bool {
    let state = service.update_status.as_ref().map(|status| status.state);
    let is_unproven = matches!(state, Some(UpdateState::Updating | UpdateState::Paused));
    (task.spec_version == service.spec_version) != is_unproven
}

/// What fails with a node says nothing about a version.
fn is_reachable(state: &State, task: &Task) -> bool {
    task.node_id.as_ref().and_then(|id| state.nodes.get(id)).is_some_and(Node::is_alive)
}

/// The attempts that got a connection, and the number of the others.
fn split(reported: &Tally) -> (Tally, u64) {
    // The sum makes the numbers of a node that lies consistent.
    let mut tally = Tally::default();
    tally.add(reported);
    let refused = std::mem::take(&mut tally.refused);
    tally.count -= refused;
    tally.errors -= refused;
    if tally.count == 0 {
        tally = Tally::default();
    }
    (tally, refused)
}

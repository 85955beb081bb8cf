//! Replaces outdated tasks, a limited number of slots at a time, and monitors the new ones.
//!
//! ```text
//! (none) ──something outdated──▶ Updating ──all replaced and monitored──▶ Completed
//!                                   ├── too many failures, pause ─────▶ Paused
//!                                   └── too many failures, rollback ──▶ RollbackStarted ─▶ RollbackCompleted
//! requested by the user ───────────────────────────────────────────────────┘  └─────────▶ RollbackPaused
//! ```
//! A slot is in progress from the creation of its new task until that runs or has ended, and for
//! the update's delay after that. A new task has failed if it ends before it runs, or within the
//! monitoring time after. Until one new task has run for that time, the first slots hold back all
//! others that have a running task. All of this is read from the tasks that the update made. Only the
//! number of slots at its start, the end of monitoring and the failure are stored with the service.
//!
//! A slot in which nothing runs is not in progress while its new task waits for room on a node.
//!
//! A verified update replaces slots in steps, and waits after each for the verdict of [`crate::Judge`].
use super::{
    handover,
    plan::{NewTask, Plan, SlotId},
    probation,
    reconcile_slot::{Outdated, waiting_task},
    revision, room, shared_network,
    slots::{Slots, live, serving},
};
use crate::{port_swaps, spec::nanos, stale_nodes::with_reason};
use shoal_model::{
    MadeBy, Service, Task, TaskState, Timestamp, UpdateFailure, UpdateState, UpdateStatus,
    bugs::{self, Bug},
    docker,
};
use std::time::Duration;

/// Docker's default for the monitoring time of a replaced task.
const MONITOR: Duration = Duration::from_secs(5);

/// If the delay is not shorter than the monitoring time, the last slots are monitored for this long
/// after the delay (swarmkit's rule).
const BEYOND_DELAY: Duration = Duration::from_secs(1);

/// Action after too many failures.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Action {
    Pause,
    Continue,
    Rollback,
}

/// Settings of an update or a rollback.
pub(super) struct Settings {
    /// Maximum number of slots that are replaced at a time.
    pub(super) parallelism: usize,
    /// Time between the start of a new task and the end of its slot's replacement.
    delay: Duration,
    monitor: Duration,
    pub(super) start_first: bool,
    action: Action,
    /// If the ratio of failed slots exceeds this, the action follows.
    max_failure_ratio: f32,
}

impl Settings {
    /// Settings of the service's present update or rollback.
    pub(super) fn of(service: &Service) -> Settings {
        match service.update_status.as_ref().is_some_and(UpdateStatus::is_rollback) {
            true => Settings::of_rollback(service.spec.rollback_config.as_ref()),
            false => Settings::of_update(service.spec.update_config.as_ref()),
        }
    }

    fn of_update(config: Option<&docker::ServiceSpecUpdateConfig>) -> Settings {
        use docker::{
            ServiceSpecUpdateConfigFailureActionEnum as Asked,
            ServiceSpecUpdateConfigOrderEnum as Order,
        };
        let action = match config.and_then(|c| c.failure_action) {
            Some(Asked::CONTINUE) => Action::Continue,
            Some(Asked::ROLLBACK) => Action::Rollback,
            _ => Action::Pause,
        };
        Settings {
            parallelism: parallelism(config.and_then(|c| c.parallelism)),
            delay: config.and_then(|c| c.delay).map_or(Duration::ZERO, nanos),
            monitor: monitor(config.and_then(|c| c.monitor)),
            start_first: config.and_then(|c| c.order) == Some(Order::START_FIRST),
            action,
            max_failure_ratio: ratio(config.and_then(|c| c.max_failure_ratio)),
        }
    }

    fn of_rollback(config: Option<&docker::ServiceSpecRollbackConfig>) -> Settings {
        use docker::{
            ServiceSpecRollbackConfigFailureActionEnum as Asked,
            ServiceSpecRollbackConfigOrderEnum as Order,
        };
        let continues = config.and_then(|c| c.failure_action) == Some(Asked::CONTINUE);
        Settings {
            parallelism: parallelism(config.and_then(|c| c.parallelism)),
            delay: config.and_then(|c| c.delay).map_or(Duration::ZERO, nanos),
            monitor: monitor(config.and_then(|c| c.monitor)),
            start_first: config.and_then(|c| c.order) == Some(Order::START_FIRST),
            action: if continues { Action::Continue } else { Action::Pause },
            max_failure_ratio: ratio(config.and_then(|c| c.max_failure_ratio)),
        }
    }
}

fn parallelism(asked: Option<i64>) -> usize {
    match asked {
        Some(0) => usize::MAX,
        Some(n) => usize::try_from(n).unwrap_or(1),
        None => 1,
    }
}

/// Docker's clients send 0 for a missing value.
pub(crate) fn monitor(asked: Option<i64>) -> Duration {
    asked.map(nanos).filter(|m| !m.is_zero()).unwrap_or(MONITOR)
}

#[expect(clippy::cast_possible_truncation, reason = "Docker compares single floats")]
fn ratio(asked: Option<f64>) -> f32 {
    asked.unwrap_or(0.0) as f32
}

/// Whether the present update made the task, so that its failure counts.
pub(super) fn is_of_update(service: &Service, task: &Task) -> bool {
    task.made_by == MadeBy::Update
        && task.spec_version == service.spec_version
        && service.update_status.as_ref().is_some_and(|u| task.meta.created >= u.began)
}

/// Continues the update of a service. `outdated` are the remaining slots.
pub(super) fn update<'a>(
    plan: &mut Plan<'a>,
    service: &'a Service,
    slots: &Slots<'a>,
    outdated: Vec<Outdated<'a>>,
) {
    let slot_ids: Vec<SlotId<'_>> =
        outdated.iter().filter(|o| !o.overlaps).map(|o| o.slot_id).collect();
    continue_update(plan, service, slots, outdated);
    slot_ids.iter().for_each(|slot_id| start_waiting_task(plan, &slots[slot_id]));
    handover::stop_predecessors(plan, service, slots);
}

/// Starts an outdated task whose delay is over. The update may be paused or wait for another slot
/// for a long time, and the task must run until then. Tasks that this call replaces are stopped,
/// and stay so.
fn start_waiting_task(plan: &mut Plan<'_>, slot: &[&Task]) {
    let waits = live(slot).next().filter(|t| t.desired == TaskState::Ready);
    if let Some(task) = waits
        && !task.status.state.is_terminal()
    {
        plan.start_when_due(task, slot);
    }
}

fn continue_update<'a>(
    plan: &mut Plan<'a>,
    service: &'a Service,
    slots: &Slots<'a>,
    outdated: Vec<Outdated<'a>>,
) {
    let Some(status) = &service.update_status else {
        if !outdated.is_empty() {
            let mut status =
                UpdateStatus::begin(UpdateState::Updating, "update in progress", plan.now);
            status.slots = Some(count(&outdated));
            set_status(plan, service, status);
        } else if was_updated_before_start(service, slots) {
            let mut status =
                UpdateStatus::begin(UpdateState::Completed, "update completed", plan.now);
            (status.slots, status.completed) = (Some(0), Some(plan.now));
            set_status(plan, service, status);
        }
        return;
    };
    if status.is_paused() || !status.in_progress() && outdated.is_empty() {
        return;
    }
    if status.in_progress() && status.slots.is_none() {
        return set_status(
            plan,
            service,
            UpdateStatus { slots: Some(count(&outdated)), ..status.clone() },
        );
    }
    let settings = Settings::of(service);
    let mine: Vec<&Task> =
        slots.values().flatten().copied().filter(|t| is_of_update(service, t)).collect();
    if status.in_progress()
        && let Some(failed) = too_many_failures(service, &settings, status, &mine)
    {
        let because = format!("due to failure or early termination of task {}", failed.id);
        let failure = UpdateFailure {
            task: failed.name.clone(),
            err: failed.status.err.clone(),
            ended: failed.times.ended.unwrap_or(failed.meta.updated),
        };
        return fail(plan, service, status, &settings, &because, failure);
    }
    if let Some(verdict) = service.verification().filter(|verification| verification.is_worse)
        && status.state == UpdateState::Updating
        && settings.action != Action::Continue
    {
        let because = format!("because the new tasks are worse: {}", verdict.figures);
        let (task, err) = (String::new(), verdict.figures.clone());
        let failure = UpdateFailure { task, err, ended: plan.now };
        return fail(plan, service, status, &settings, &because, failure);
    }
    if status.in_progress()
        && settings.start_first
        && room::make(plan, service, status, slots, &outdated)
    {
        return;
    }
    let surplus = room::surplus(plan.state, service);
    let is_awaited = |task: &Task| !surplus.contains(task.id.as_str());
    // The first step waits until the judge has stored the old tasks' past.
    if service.is_on_probation()
        && (status.verification.is_none()
            || slots
                .values()
                .flatten()
                .any(|task| service.awaits_verdict(task) && is_awaited(task)))
    {
        return;
    }
    let is_attempt = |task: &&Task| is_of_update(service, task) && !was_called_off(task);
    let begun = |o: &Outdated<'_>| slots[&o.slot_id].iter().any(is_attempt);
    // These slots belong to an update from before the service was scaled.
    let before = outdated.iter().filter(|o| o.overlaps && !begun(o)).count();
    if !surplus.is_empty() {
        tracing::debug!(
            service = service.name(),
            tasks = surplus.len(),
            "the update does not wait for replicas that have no room"
        );
    }
    let awaited = mine.iter().filter(|task| is_awaited(task));
    let under_way = awaited.filter(|task| plan.is_under_way(task, settings.delay)).count() + before;
    let overlap = outdated.iter().any(|o| o.overlaps);
    // The orchestrator looks at a service again after each change only if its message has the reason.
    let held = outdated.iter().filter(|o| o.overlaps).find_map(|o| {
        let slot = &slots[&o.slot_id];
        let state = plan.state;
        let awaited = live(slot).filter_map(|task| state.predecessor(task));
        running(slot).skip(1).chain(awaited).find_map(|old| plan.holds_update(service, old))
    });
    let is_started = |o: &Outdated<'_>| o.overlaps || begun(o);
    let mut left: Vec<Outdated<'_>> = outdated.into_iter().filter(|o| !is_started(o)).collect();
    if left.is_empty() && under_way == 0 {
        if let Some(status) = with_reason(status, held.as_deref()) {
            return set_status(plan, service, status);
        }
        // The successor of a lost task does not belong to the update, and may wait for long.
        if status.in_progress() && !overlap {
            monitor_replaced(plan, service, status, &settings, &mine, surplus.len());
        }
        return;
    }
    // Idle slots come first, because no client uses them, and a primary comes last. Services that
    // swap ports go through the nodes in the same order, or each could wait for the other on a
    // different node.
    left.sort_by_cached_key(|slot| {
        let swapping =
            live(&slots[&slot.slot_id]).find(|old| port_swaps::gives_up_port(plan.state, old));
        let serving = serving(plan.state, &slots[&slot.slot_id]);
        (slot.running, swapping.and_then(Task::occupied_node), serving, slot.slot_id)
    });
    let more = usize::from(bugs::active(Bug::ExceedParallelism));
    let room = settings.parallelism.saturating_sub(under_way).saturating_add(more);
    let on_trial = match status.state {
        // A rollback returns to what has run before, and is urgent.
        UpdateState::Updating if !left.is_empty() => on_trial(plan, &settings, &mine),
        _ => 0,
    };
    let mut reason = None;
    for (n, outdated) in left.into_iter().take(room).enumerate() {
        if plan.is_full() || outdated.running && n + on_trial >= room {
            break;
        }
        let slot = &slots[&outdated.slot_id];
        reason = running(slot).find_map(|old| plan.holds_update(service, old));
        if reason.is_some() {
            break;
        }
        replace(plan, service, &settings, outdated, slot);
    }
    if let Some(status) = with_reason(status, reason.or(held).as_deref()) {
        set_status(plan, service, status);
    }
}

/// Whether a successor was stopped before its turn, for example because its node was lost. Its slot
/// then needs another one.
fn was_called_off(task: &Task) -> bool {
    task.replaces.is_some() && task.times.stop_requested.is_some() && task.times.running.is_none()
}

/// The live tasks of a slot that run, the newest first.
fn running<'a>(slot: &[&'a Task]) -> impl Iterator<Item = &'a Task> {
    live(slot).filter(|task| task.status.state == TaskState::Running)
}

/// Number of new tasks that run and are past their delay, but hold back further slots, because no
/// task of the update has outlived the monitoring time yet.
fn on_trial(plan: &mut Plan<'_>, settings: &Settings, mine: &[&Task]) -> usize {
    if settings.action == Action::Continue {
        return 0;
    }
    let mut count = 0;
    for task in mine {
        let Some(started) = task.times.running else { continue };
        let until = started.after(settings.monitor);
        if task.times.ended.map_or_else(|| plan.is_due(until), |ended| ended > until) {
            return 0;
        }
        count +=
            usize::from(task.times.ended.is_none() && !plan.is_under_way(task, settings.delay));
    }
    count
}

/// Whether the service was updated before it had tasks, and all of its first ones run. Clients wait
/// for the end of an update, even if it had nothing to replace.
fn was_updated_before_start(service: &Service, slots: &Slots<'_>) -> bool {
    let runs =
        |t: &Task| t.spec_version == service.spec_version && t.status.state == TaskState::Running;
    ![0, service.spec_version].contains(&service.previous_spec_version)
        && !slots.is_empty()
        && slots.values().all(|slot| live(slot).any(runs))
}

fn count(outdated: &[Outdated<'_>]) -> u64 {
    u64::try_from(outdated.len()).unwrap_or(u64::MAX)
}

fn set_status(plan: &mut Plan<'_>, service: &Service, status: UpdateStatus) {
    tracing::debug!(
        service = service.name(),
        state = ?status.state,
        slots = status.slots,
        monitoring = status.monitored_until.is_some(),
        reason = status.message,
        "changing an update's status"
    );
    plan.put_service(Service { update_status: Some(status), ..service.clone() });
    // The next call continues with the new status.
}

fn replace<'a>(
    plan: &mut Plan<'a>,
    service: &Service,
    settings: &Settings,
    outdated: Outdated<'a>,
    slot: &[&'a Task],
) {
    let new = waiting_task(outdated.slot_id, plan.now, MadeBy::Update);
    let state = plan.state;
    let has_data = |task: &Task| crate::volumes::has_data(state, service, task);
    // A lone task with data may be migrating them. To stop it helps only if the old release then comes back.
    let is_spared =
        settings.action != Action::Rollback && service.is_single() && live(slot).any(has_data);
    let new = new.succeeding(live(slot), !is_spared);
    let awaits_owner = running(slot).any(|old| shared_network::awaits_owner(plan, service, old));
    tracing::debug!(
        task = live(slot).next().map(|task| task.id.as_str()),
        service = service.name(),
        order = if !settings.start_first {
            "stop-first"
        } else if live(slot).any(has_data) {
            "stop-first, because both tasks would write to one volume"
        } else if awaits_owner {
            "stop-first, because the old task ends with the owner of its network"
        } else {
            "start-first"
        },
        "replacing an outdated task"
    );
    if settings.start_first
        && !awaits_owner
        && !live(slot).any(|old| handover::stops_first(plan, service, old))
    {
        // Tasks that do not run yet can stop at once.
        live(slot)
            .filter(|t| t.status.state < TaskState::Running)
            .for_each(|t| plan.retire(t, "it is outdated"));
        plan.create(service, NewTask { desired: TaskState::Running, ..new });
    } else {
        let replaces = live(slot).find(|old| handover::can_wait(plan, old));
        for task in live(slot).filter(|task| replaces.is_none_or(|old| old.id != task.id)) {
            plan.retire(task, "it is outdated");
        }
        plan.create(service, NewTask { replaces, ..new });
    }
}

impl Plan<'_> {
    fn is_under_way(&mut self, task: &Task, delay: Duration) -> bool {
        match task.times.running.or(task.times.ended) {
            Some(at) => !self.is_due(at.after(delay)),
            // A task that was stopped before it ran, because its node was lost, is not waited for.
            None => task.desired <= TaskState::Running,
        }
    }
}

/// The failed task that exceeded the failure ratio, if there is one.
fn too_many_failures<'a>(
    service: &Service,
    settings: &Settings,
    status: &UpdateStatus,
    mine: &[&'a Task],
) -> Option<&'a Task> {
    if settings.action == Action::Continue || bugs::active(Bug::IgnoreFailures) {
        return None;
    }
    let failed = |t: &&Task| {
        let ended = t.times.ended.filter(|_| !super::restart::is_blameless(service, t))?;
        let lived = t.times.running.map(|at| ended.since(at));
        lived.is_none_or(|lived| lived <= settings.monitor).then_some(ended)
    };
    let mut failures: Vec<(Timestamp, &Task)> =
        mine.iter().filter_map(|t| failed(t).map(|at| (at, *t))).collect();
    failures.sort_by(|(a, s), (b, t)| (a, &s.id).cmp(&(b, &t.id)));
    let all = status.slots.unwrap_or(0).max(1) as f32;
    let too_many = |n: usize| n as f32 / all > settings.max_failure_ratio;
    (1..).zip(failures).find(|(n, _)| too_many(*n)).map(|(_, (_, task))| task)
}

fn fail(
    plan: &mut Plan<'_>,
    service: &Service,
    status: &UpdateStatus,
    settings: &Settings,
    because: &str,
    failure: UpdateFailure,
) {
    tracing::debug!(
        service = service.name(),
        action = ?settings.action,
        reason = because,
        "an update failed"
    );
    let pause = |state, message| UpdateStatus {
        state,
        message,
        failure: Some(failure.clone()),
        ..status.clone()
    };
    let again = bugs::active(Bug::RollBackTwice);
    if status.is_rollback() && !again {
        let message = format!("rollback paused {because}");
        return set_status(plan, service, pause(UpdateState::RollbackPaused, message));
    }
    let message = format!("update rolled back {because}");
    let back = (settings.action == Action::Rollback || again)
        .then(|| revision::roll_back_failed_update(service, message, failure.clone(), plan.now))
        .flatten();
    match back {
        Some(service) => plan.put_service(service),
        None => {
            let message = format!("update paused {because}");
            set_status(plan, service, pause(UpdateState::Paused, message));
        }
    }
}

/// Monitors the last slots after all are replaced, then completes the update. `surplus` is the
/// number of replicas that have no room.
fn monitor_replaced(
    plan: &mut Plan<'_>,
    service: &Service,
    status: &UpdateStatus,
    settings: &Settings,
    mine: &[&Task],
    surplus: usize,
) {
    let done = mine.iter().filter_map(|t| t.times.running.or(t.times.ended)).max();
    let nothing_to_watch = status.slots == Some(0);
    let until = status.monitored_until.unwrap_or_else(|| {
        let longer = if settings.delay >= settings.monitor {
            settings.delay + BEYOND_DELAY
        } else {
            settings.monitor
        };
        done.map_or(plan.now, |at| at.after(settings.delay)).after(longer)
    });
    if nothing_to_watch || plan.is_due(until) {
        let (state, message) = match status.is_rollback() {
            true => (UpdateState::RollbackCompleted, "rollback completed"),
            false => (UpdateState::Completed, "update completed"),
        };
        let verdicts = status.verification.as_ref().map(|verification| match state {
            UpdateState::Completed => probation::conclusion(verification),
            _ if verification.is_worse => {
                format!("; the new tasks were worse: {}", verification.figures)
            }
            _ => String::new(),
        });
        let note = room::note_in(&status.message);
        let waiting = match surplus {
            0 => String::new(),
            1 => "; 1 replica still waits for a node".to_owned(),
            count => format!("; {count} replicas still wait for a node"),
        };
        let message = format!("{message}{note}{}{waiting}", verdicts.unwrap_or_default());
        let completed = Some(plan.now);
        set_status(plan, service, UpdateStatus { state, message, completed, ..status.clone() });
    } else if status.monitored_until.is_none() {
        set_status(plan, service, UpdateStatus { monitored_until: Some(until), ..status.clone() });
    }
}

#[cfg(test)]
mod tests;

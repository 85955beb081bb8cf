//! Keeps one live task in a slot.
//!
//! ```text
//! no live task                         ──▶ restart policy ──▶ successor, or given up
//! ended by itself, or node lost        ──▶ stopped ──▶ restart policy
//! older specification                  ──▶ left to the updater, which starts it if it is not replaced
//! waits (`Ready`), its delay over and its predecessor stopped, or timed out ──▶ `Running`
//! ```
use super::{
    handover, paused,
    plan::{NewTask, Plan, SlotId},
    primary,
    probation::is_unproven,
    restart, slots, stop_wait,
    updater::Settings,
};
use crate::{
    port_swaps,
    volumes::{is_apart_from_data, sole_writers},
};
use shoal_model::{
    MadeBy, NodeState, Service, Task, TaskState, Timestamp, UpdateState, UpdateStatus,
    bugs::{self, Bug},
};
use std::time::Duration;

/// A move is cancelled if its task has no node after this time.
const MAX_MOVE_WAIT: Duration = Duration::from_secs(60);

/// Accepted difference between managers' clocks.
const MAX_CLOCK_DIFFERENCE: Duration = Duration::from_secs(1);

/// A slot whose task does not match the present specification.
#[derive(Clone, Copy)]
pub(super) struct Outdated<'a> {
    pub(super) slot_id: SlotId<'a>,
    /// Whether it has a running task.
    pub(super) running: bool,
    /// Whether its new task exists and the old one runs until that does, or until that is
    /// prepared. Then the updater has only to wait, and the update is not complete.
    pub(super) overlaps: bool,
}

/// Reconciles a slot that has tasks. Returns it if the updater must replace its task.
pub(super) fn reconcile_slot<'a>(
    plan: &mut Plan<'a>,
    service: &'a Service,
    slot_id: SlotId<'a>,
    slot: &[&'a Task],
) -> Option<Outdated<'a>> {
    if paused::restart_old_task(plan, service, slot_id, slot) {
        return None;
    }
    let mut live: Vec<&Task> = slots::live(slot).collect();
    if live.len() > 1 && plan.move_failed(live[0]) {
        plan.cancel_move(live.remove(0));
    }
    drop_outdated_successor(plan, service, &mut live);
    if live.is_empty() {
        return restart_ended(plan, service, slot_id, slot);
    }
    let (chosen, current) = choose(plan, service, &live);
    let (task, is_current) = (live[chosen], current[chosen]);
    let overlaps = retire_others(plan, service, &live, &current, chosen);
    if task.status.state.is_terminal() {
        // The task was rejected before its own delay was over. Without the rest of the delay, a
        // service with a missing image would retry as fast as nodes answer.
        let waits = is_current && restart::ended_by_itself(task) && plan.is_delayed(task, slot);
        if !waits {
            plan.retire(task, "it has ended");
            restart(plan, service, slot_id, task, slot);
        }
    } else if plan.is_lost(task) {
        if !primary::waits_for_replicas(plan, service, task) {
            plan.retire(task, "its node is down, drained or removed");
            restart(plan, service, slot_id, task, slot);
        }
    } else if task.desired == TaskState::Ready && is_apart_from_data(plan.state, service, task) {
        tracing::debug!(task = task.id, "a waiting task is placed again, beside its slot's data");
        plan.stop_for_move(task);
    } else if let Some(reason) = handover::dead_end(plan, task) {
        plan.retire(task, reason);
        restart(plan, service, slot_id, task, slot);
    } else if !is_current {
        let running = live.iter().any(|t| t.status.state == TaskState::Running);
        return Some(Outdated { slot_id, running, overlaps: false });
    } else if task.desired == TaskState::Ready {
        plan.start_when_due(task, slot);
    }
    overlaps.then_some(Outdated { slot_id, running: true, overlaps })
}

/// Stops the new task of a superseded update if it does not run and an older task still serves.
fn drop_outdated_successor<'a>(plan: &mut Plan<'a>, service: &'a Service, live: &mut Vec<&Task>) {
    if let [newest, older @ ..] = &live[..]
        && newest.status.state != TaskState::Running
        && older
            .iter()
            .any(|old| handover::can_wait(plan, old) || handover::is_successor(newest, old))
        && !plan.is_current(service, newest)
    {
        plan.retire(live.remove(0), "its update was superseded");
    }
}

/// Index of the task that stays, and which tasks are current.
///
/// Several tasks are current if their update was rolled back or replaced by another. Then the
/// running one stays, so that a failing successor is not replaced again. The new task of a move is
/// preferred to the one that it replaces.
fn choose<'a>(plan: &mut Plan<'a>, service: &'a Service, live: &[&Task]) -> (usize, Vec<bool>) {
    let current: Vec<bool> = live.iter().map(|t| plan.is_current(service, t)).collect();
    let stays = |t: &Task| !t.status.state.is_terminal() && !plan.is_lost(t);
    let is_preferred =
        |t: &Task| t.status.state == TaskState::Running || t.made_by == MadeBy::Rebalance;
    let first = |suits: &dyn Fn(&Task) -> bool| {
        live.iter().zip(&current).position(|(task, current)| *current && suits(task))
    };
    let chosen = first(&|t| stays(t) && is_preferred(t))
        .or_else(|| first(&stays))
        .or_else(|| first(&|_| true));
    // If a verified update is replaced by another, the task that it has kept is the proven one.
    let kept = || {
        let runs = |t: &&Task| stays(t) && t.status.state == TaskState::Running;
        live.iter().rposition(runs).filter(|_| service.verifies() && runs(&live[0]))
    };
    (chosen.or_else(kept).unwrap_or(0), current)
}

/// On a paused node: stops tasks whose successor runs.
pub(super) fn retire_replaced<'a>(plan: &mut Plan<'a>, service: &'a Service, slot: &[&'a Task]) {
    let mut live: Vec<&Task> = slots::live(slot).collect();
    drop_outdated_successor(plan, service, &mut live);
    let (chosen, current) = choose(plan, service, &live);
    if live.get(chosen).is_some_and(|task| task.status.state == TaskState::Running) {
        retire_others(plan, service, &live, &current, chosen);
    }
}

/// Restarts a slot without a live task, according to the restart policy.
fn restart_ended<'a>(
    plan: &mut Plan<'a>,
    service: &'a Service,
    slot_id: SlotId<'a>,
    slot: &[&'a Task],
) -> Option<Outdated<'a>> {
    let last = slot.first()?;
    let by_rollback = restarted_by_rollback(service, last);
    if by_rollback
        || restart::should_restart(plan, service, last, slot) && !bugs::active(Bug::LoseTask)
    {
        let not_before = if by_rollback { plan.now } else { restart_at(plan, last) };
        let new = restart::successor(service, last, slot_id, not_before);
        plan.create(service, new.succeeding([*last], false));
        return None;
    }
    // The slot is given up until its specification changes.
    (!plan.is_current(service, last)).then_some(Outdated {
        slot_id,
        running: false,
        overlaps: false,
    })
}

/// Whether a rollback restarts the slot. It does so even if the slot was given up before.
fn restarted_by_rollback(service: &Service, last: &Task) -> bool {
    let back = service.update_status.as_ref().filter(|u| u.state == UpdateState::RollbackStarted);
    back.is_some_and(|u| last.meta.created < u.began)
}

fn restart<'a>(
    plan: &mut Plan<'a>,
    service: &'a Service,
    slot_id: SlotId<'a>,
    task: &Task,
    slot: &[&'a Task],
) {
    if restart::should_restart(plan, service, task, slot) && !bugs::active(Bug::LoseTask) {
        let at = restart_at(plan, task);
        let not_before =
            restart_after_failed_successor(plan, service, slot).map_or(at, |after| after.max(at));
        // After a crash a server may need long to recover, so it is hurried only if it would displace another.
        let displaces = slots::live(slot)
            .any(|other| other.id != task.id && other.status.state == TaskState::Running);
        // A retried pull keeps what the update decided for a task that may migrate data.
        let is_spared = task.replaces.is_some()
            && task.expectation.as_ref().is_some_and(|expected| !expected.is_binding);
        let new = restart::successor(service, task, slot_id, not_before);
        let new = new.succeeding(slots::live(slot), displaces && !is_spared);
        let replaces = slots::live(slot).find(|old| {
            let is_awaited = handover::is_successor(task, old) && !plan.is_touched(old);
            is_awaited || handover::can_wait(plan, old) && handover::stops_first(plan, service, old)
        });
        plan.create(service, NewTask { replaces, ..new });
    } else {
        tracing::debug!(task = task.id, "the restart policy does not replace a task");
    }
}

/// End of the delay after a new task that failed beside its running predecessor. The restart policy
/// may have given up the new task. But if the predecessor is lost, too, the next one must wait for
/// that delay.
fn restart_after_failed_successor(
    plan: &Plan<'_>,
    service: &Service,
    slot: &[&Task],
) -> Option<Timestamp> {
    let newest = slot.first().filter(|t| {
        t.spec_version == service.spec_version
            && restart::ended_by_itself(t)
            // A failed move is no failure of the task.
            && (t.made_by != MadeBy::Rebalance || t.times.running.is_some())
    })?;
    let ended = newest.times.ended.unwrap_or(newest.status.since);
    // The recorded time may be hours ahead of this clock, if a manager's clock was reset.
    Some(ended.min(plan.now).after(restart::delay(newest)))
}

/// Stops all live tasks but the chosen one. With `start-first`, an older one continues until the
/// newer one runs, in a verified update until that has passed, and while a node would not learn of the
/// newer one. In any order it continues until the newer one is prepared. Returns whether an outdated
/// task still runs.
fn retire_others(
    plan: &mut Plan<'_>,
    service: &Service,
    live: &[&Task],
    current: &[bool],
    chosen: usize,
) -> bool {
    let mut overlaps = false;
    let task = live[chosen];
    let first = task.made_by == MadeBy::Rebalance || Settings::of(service).start_first;
    let is_unproven = task.status.state != TaskState::Running || is_unproven(service, task);
    let first = first && !bugs::active(Bug::StopFirstAlways);
    let is_updating = service.update_status.as_ref().is_some_and(UpdateStatus::in_progress);
    for (at, other) in live.iter().enumerate().filter(|(at, _)| *at != chosen) {
        // Tasks that do not run yet belong to an update that was replaced.
        let serves = at > chosen && other.status.state == TaskState::Running;
        let is_replaced = current[chosen] && !current[at];
        let kept = if handover::is_successor(task, other) {
            other.status.state == TaskState::Running
        } else if first {
            serves
                && (is_unproven
                    || is_updating && is_replaced && plan.holds_update(service, other).is_some())
        } else {
            // The order has changed since the task was created.
            let is_prepared = (TaskState::Ready..=TaskState::Running).contains(&task.status.state);
            serves && (!is_prepared || plan.is_lost(task)) && handover::can_wait(plan, other)
        };
        if !kept || plan.is_lost(other) {
            plan.retire(other, "another task has taken its slot");
        } else {
            overlaps |= is_replaced;
        }
    }
    overlaps
}

/// A task that is prepared on its node and waits until `not_before`.
pub(super) fn waiting_task(
    slot_id: SlotId<'_>,
    not_before: Timestamp,
    made_by: MadeBy,
) -> NewTask<'_> {
    NewTask {
        slot_id,
        node: None,
        desired: TaskState::Ready,
        not_before,
        made_by,
        restarts: 0,
        failing_since: None,
        replaces: None,
        expectation: None,
    }
}

/// When a successor may start. The restart delay applies only to tasks that ended by themselves;
/// lost tasks are replaced at once. If a lost task was still waiting, its successor waits for the
/// rest.
pub(super) fn restart_at(plan: &Plan<'_>, last: &Task) -> Timestamp {
    if bugs::active(Bug::RestartAtOnce) {
        plan.now
    } else if restart::ended_by_itself(last) {
        plan.now.after(restart::delay(last))
    } else {
        plan.now.max(last.not_before)
    }
}

impl Plan<'_> {
    /// Starts a waiting task if its delay is over.
    pub(super) fn start_when_due(&mut self, task: &Task, slot: &[&Task]) {
        if let Some(latest) = self.latest_start(task, slot) {
            self.change(task, |t| t.not_before = latest);
        } else if self.may_start(task, slot) {
            self.change(task, |t| t.desired = TaskState::Running);
        }
    }

    /// Whether the task's delay is not over yet.
    pub(super) fn is_delayed(&mut self, task: &Task, slot: &[&Task]) -> bool {
        self.latest_start(task, slot).is_none() && !self.is_due(task.not_before)
    }

    /// The latest valid start, if the task's own is later: then a leader whose clock was ahead made
    /// it.
    fn latest_start(&self, task: &Task, slot: &[&Task]) -> Option<Timestamp> {
        let longest = slot.iter().map(|task| restart::delay(task)).max().unwrap_or_default();
        let latest = self.now.after(longest);
        (task.not_before > latest.after(MAX_CLOCK_DIFFERENCE)).then_some(latest)
    }

    fn may_start(&mut self, task: &Task, slot: &[&Task]) -> bool {
        if self.state.awaits_handover(task)
            || self.claims.concern(&task.service_id)
            || task.lacks_addresses
            || !port_swaps::holders(self.state, task).is_empty()
        {
            return false;
        }
        if self.awaits_sole_writer(task, slot) {
            return false;
        }
        let is_stopping = |t: &Task| {
            // This includes tasks that this call stops.
            (t.desired > TaskState::Running || t.id != task.id && self.is_touched(t))
                && !t.status.state.is_terminal()
                && self.node_of(t).is_some_and(|n| n.status.state != NodeState::Down)
                && !bugs::active(Bug::StartBeforeStop)
        };
        let stopping = slot.iter().filter(|other| is_stopping(other));
        let wait = stopping.map(|other| stop_wait::longest(self.state, other)).max();
        let predecessor = self.state.predecessor(task).filter(|old| is_stopping(old));
        if predecessor.is_some_and(|old| handover::shares_room(task, old)) {
            return false;
        }
        // The time of a long pull does not count.
        let stop_requested = predecessor.and_then(|old| old.times.stop_requested);
        let waits_since = stop_requested.unwrap_or_default().max(task.meta.created);
        self.is_due(task.not_before) && wait.is_none_or(|wait| self.is_due(waits_since.after(wait)))
    }

    /// Whether an earlier task of the slot may still write its shared storage. No time ends that wait,
    /// unless that task's node has said that it stops it.
    fn awaits_sole_writer(&mut self, task: &Task, slot: &[&Task]) -> bool {
        let state = self.state;
        let Some(service) = state.services.get(&task.service_id) else { return false };
        // The slot also has the tasks that this call stops, but lacks those that are being removed.
        let others = slot.iter().copied().filter(|other| other.id != task.id);
        let others = others.filter(|other| sole_writers::is_sole_writer(state, service, other));
        others.chain(sole_writers::stopping(state, service)).any(|old| {
            let has_signed_off = self.node_of(old).is_some_and(sole_writers::has_signed_off);
            let ends = task.meta.created.after(stop_wait::longest(state, old));
            old.slot == task.slot && !(has_signed_off && self.is_due(ends))
        })
    }

    /// Cancels a failed move. Its task stays in the history, so that the move is not repeated at
    /// once.
    fn cancel_move(&mut self, task: &Task) {
        if task.is_assigned() {
            return self.retire(task, "rebalancing to its node failed");
        }
        let now = self.now;
        self.change(task, |t| {
            t.desired = TaskState::Shutdown;
            t.status.state = TaskState::Rejected;
            t.status.since = now;
            t.status.message = "its node did not take the task that was to be moved".to_owned();
        });
    }

    /// Whether the new task of a move failed while the old one still runs, even if it ran for a
    /// moment.
    fn move_failed(&mut self, task: &Task) -> bool {
        task.made_by == MadeBy::Rebalance
            && (task.status.state.is_terminal()
                || self.is_lost(task)
                || task.status.state < TaskState::Assigned
                    && self.is_due(task.meta.created.after(MAX_MOVE_WAIT)))
    }
}

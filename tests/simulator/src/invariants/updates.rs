//! An update replaces no more slots at a time than allowed, and stops the old task first or last,
//! as configured, but never before the new one is prepared.
use super::{Invariant, Step, Verdict, global, may_be_current, may_be_lost, slot_of, starts_first};
use crate::{log::Author, volumes::volume_of};
use shoal_model::{
    Change, MadeBy, Mode, Object, ObjectKind, Service, State, Task, TaskState, Timestamp,
    UpdateStatus,
};
use std::collections::{BTreeMap, BTreeSet};

/// Slots of each service whose new task does not run yet.
#[derive(Default)]
pub(super) struct Updates {
    open: BTreeMap<String, Open>,
}

#[derive(Default)]
struct Open {
    /// Version of the specification and start of its update. Every change cancels an update, and
    /// the next one does not count its slots.
    update: (u64, Option<Timestamp>),
    /// Slots with their new task.
    slots: BTreeMap<String, String>,
}

impl Invariant for Updates {
    fn name(&self) -> &'static str {
        "updates"
    }

    fn applied(&mut self, step: &Step<'_>) -> Verdict {
        // Ends are processed first, because they make room for new tasks in the same transaction.
        for (change, old) in step.txn.changes.iter().zip(step.old) {
            if let (Change::Delete(ObjectKind::Task, id), Some(Object::Task(task))) = (change, old)
            {
                self.over(&task.service_id, id);
            }
        }
        for (_, task) in step.tasks_put() {
            if task.status.state >= TaskState::Running || task.desired > TaskState::Running {
                self.over(&task.service_id, &task.id);
            }
            if let Some(refused) = refused_in_idle_slot(step, task) {
                self.over(&task.service_id, &refused);
            }
        }
        if step.txn.author != Author::Orchestrator {
            return Ok(());
        }
        for (old, task) in step.tasks_put() {
            // The orchestrator could not know changes that are newer than its state.
            let known = |s: &&Service| s.meta.version <= step.txn.read;
            let service = step.state.services.get(&task.service_id).filter(known);
            match (old, service) {
                // An update of a job begins another iteration.
                (_, Some(service)) if service.mode().is_job() => {}
                (None, Some(service)) => {
                    stops_first_for_a_reason(step, service, task)?;
                    self.begun(step, service, task)?;
                }
                (Some(old), Some(service)) => stopped(step, service, old, task)?,
                (_, None) => {}
            }
        }
        Ok(())
    }
}

impl Updates {
    fn begun(&mut self, step: &Step<'_>, service: &Service, task: &Task) -> Verdict {
        let open = self.open.entry(service.id.clone()).or_default();
        let began = service.update_status.as_ref().map(|u| u.began);
        if open.update != (service.spec_version, began) {
            *open = Open { update: (service.spec_version, began), slots: BTreeMap::new() };
        }
        let put: BTreeMap<&str, &Task> =
            step.tasks_put().filter_map(|(old, new)| Some((new.id.as_str(), old?))).collect();
        // Whether the task replaces a healthy one of another version. Successors of lost tasks do
        // not count as updates.
        let replaces = step.others_of_slot(task).last().is_some_and(|other| {
            let before = put.get(other.id.as_str()).copied().unwrap_or(other);
            before.desired <= TaskState::Running
                && !before.status.state.is_terminal()
                && !may_be_current(service, before)
                && !may_be_lost(step.state, before, step.txn.read)
        });
        if task.spec_version != service.spec_version || !replaces {
            return Ok(());
        }
        open.slots.insert(slot_of(task).to_owned(), task.id.clone());
        let most = parallelism(service);
        match most {
            Some(most) if open.slots.len() as u64 > most => Err(format!(
                "slots {:?} of {} are updated at a time, not {most}",
                open.slots.keys().collect::<BTreeSet<_>>(),
                service.name()
            )),
            _ => Ok(()),
        }
    }

    fn over(&mut self, service: &str, task: &str) {
        if let Some(open) = self.open.get_mut(service) {
            open.slots.retain(|_, id| id != task);
        }
    }
}

/// The ID of a task that the scheduler has rejected, if nothing runs in this task's slot. An update
/// need not wait for it.
fn refused_in_idle_slot(step: &Step<'_>, task: &Task) -> Option<String> {
    let others = step.others_of_slot(task);
    let mut wanted = others.iter().copied().chain([task]).filter(|task| task.is_wanted());
    if wanted.clone().any(|task| task.status.state == TaskState::Running) {
        return None;
    }
    let refused =
        wanted.find(|task| task.status.state == TaskState::Pending && !task.status.err.is_empty());
    refused.map(|task| task.id.clone())
}

/// A `start-first` update has an old task stop first only for its volume, or if it says that it lacks
/// room and the scheduler has rejected the slot's new task.
fn stops_first_for_a_reason(step: &Step<'_>, service: &Service, task: &Task) -> Verdict {
    let is_exception =
        starts_first(service) && task.replaces.is_some() && task.made_by == MadeBy::Update;
    if !is_exception || volume_of(task).is_some() {
        return Ok(());
    }
    if makes_room(step, service, task) {
        return Ok(());
    }
    Err(format!("{} waits for the old task to stop, although it is to start first", task.id))
}

/// `None` for no limit.
fn parallelism(service: &Service) -> Option<u64> {
    let back = service.update_status.as_ref().is_some_and(UpdateStatus::is_rollback);
    let asked = match back {
        true => service.spec.rollback_config.as_ref().and_then(|c| c.parallelism),
        false => service.spec.update_config.as_ref().and_then(|c| c.parallelism),
    };
    let asked = asked.unwrap_or(1);
    u64::try_from(asked).ok().filter(|n| *n > 0)
}

/// Whether a global service gives up the task's node.
fn leaves(state: &State, service: &Service, task: &Task) -> bool {
    let node = task.node_id.as_ref().and_then(|id| state.nodes.get(id));
    service.mode() == Mode::Global && node.is_none_or(|node| !global::suits(service, node))
}

/// With `start-first` a healthy task is stopped only when a new one runs in its slot, unless it has
/// a volume, or the new one needs its room.
fn stopped(step: &Step<'_>, service: &Service, old: &Task, new: &Task) -> Verdict {
    let by_update = old.desired <= TaskState::Running
        && new.desired == TaskState::Shutdown
        && old.status.state == TaskState::Running
        && !may_be_current(service, old)
        && !may_be_lost(step.state, old, step.txn.read)
        && !leaves(step.state, service, old);
    if !by_update {
        return Ok(());
    }
    if !starts_first(service)
        || volume_of(old).is_some()
        || is_awaited(step, new)
        || makes_room(step, service, new)
    {
        return has_prepared_successor(step, new);
    }
    let order = |t: &Task| step.tasks.get(&t.id).map(|f| f.order);
    // The task may have ended after the orchestrator's state.
    let runs = |t: &&Task| {
        let since = t.status.state > TaskState::Running && t.meta.version > step.txn.read;
        (t.status.state == TaskState::Running || since)
            && (may_be_current(service, t) || order(t) > order(old))
    };
    match step.others_of_slot(new).iter().any(runs) {
        true => Ok(()),
        false => Err(format!("{} is stopped before a new task of its slot runs", old.id)),
    }
}

/// Whether the slot's new task waits for this one's end. The update decided that when it lacked room
/// or had another order.
fn is_awaited(step: &Step<'_>, stopped: &Task) -> bool {
    step.others_of_slot(stopped).iter().any(|task| task.replaces.as_deref() == Some(&stopped.id))
}

/// Another task of the slot is prepared.
fn has_prepared_successor(step: &Step<'_>, stopped: &Task) -> Verdict {
    let is_prepared = |task: &&Task| {
        // The task may have changed after the orchestrator's state.
        let is_newer = task.meta.version > step.txn.read && task.meta.version < step.state.version;
        let is_ready = (TaskState::Ready..=TaskState::Running).contains(&task.status.state);
        is_newer || task.is_wanted() && is_ready
    };
    if step.others_of_slot(stopped).iter().any(is_prepared) {
        return Ok(());
    }
    Err(format!("{} is stopped before a new task of its slot is prepared", stopped.id))
}

/// Whether the update says that it lacks room, and the scheduler has rejected the slot's new task.
fn makes_room(step: &Step<'_>, service: &Service, stopped: &Task) -> bool {
    let was_rejected = |task: &Task| {
        task.service_id == service.id
            && task.id != stopped.id
            && slot_of(task) == slot_of(stopped)
            && (task.status.state == TaskState::Pending && !task.status.err.is_empty()
                // It may have found a node after the orchestrator's state.
                || task.status.state > TaskState::Pending && task.meta.version > step.txn.read)
    };
    service.update_status.as_ref().is_some_and(|status| status.message.contains("(stop-first"))
        && (step.others_of_slot(stopped).iter().any(|task| was_rejected(task))
            || step.old.iter().any(|old| matches!(old, Some(Object::Task(t)) if was_rejected(t))))
}

//! A verified update makes no further task, and is not completed, while one of its tasks has no verdict.
use super::{Invariant, Step, Verdict};
use shoal_model::{Change, MadeBy, Object, Service, Task, UpdateState};

pub(super) struct Verdicts;

impl Invariant for Verdicts {
    fn name(&self) -> &'static str {
        "verdicts"
    }

    fn applied(&mut self, step: &Step<'_>) -> Verdict {
        let made = step.tasks_put().filter(|(old, t)| old.is_none() && t.made_by == MadeBy::Update);
        let continued = made.map(|(_, task)| &task.service_id);
        let changed = step.txn.changes.iter().filter_map(|change| match change {
            Change::Put(Object::Service(service)) => Some(&service.id),
            _ => None,
        });
        let in_state = |id: &String, state| {
            let service = step.state.services.get(id)?;
            (service.update_status.as_ref()?.state == state && service.verifies())
                .then_some(service)
        };
        let continued = continued.filter_map(|id| in_state(id, UpdateState::Updating));
        let completed = changed.filter_map(|id| in_state(id, UpdateState::Completed));
        continued.chain(completed).try_for_each(|service| all_are_judged(step, service))
    }
}

fn all_are_judged(step: &Step<'_>, service: &Service) -> Verdict {
    let Some(judged) = service.verification().filter(|judged| !judged.is_worse) else {
        return Ok(());
    };
    // Only a task that has run can be from an earlier step.
    let is_open = |task: &&Task| {
        task.made_by == MadeBy::Update
            && task.spec_version == service.spec_version
            && task.times.running.is_some()
            && task.meta.created > judged.through
    };
    match step.state.tasks_of_service(&service.id).find(is_open) {
        Some(task) => Err(format!("{} goes on without a verdict on {}", service.name(), task.id)),
        None => Ok(()),
    }
}

//! Scaling down removes no ready task while it keeps a slot whose tasks are all withdrawn.
use super::{Invariant, Step, Verdict};
use shoal_model::{Task, TaskState, checks::Readiness};

pub(super) struct ReadyTasksStay;

impl Invariant for ReadyTasksStay {
    fn name(&self) -> &'static str {
        "readiness"
    }

    fn applied(&mut self, step: &Step<'_>) -> Verdict {
        for (old, task) in step.tasks_put() {
            let was_ready = old.and_then(readiness) == Some(Readiness::Ready);
            let is_scaled_down = task.desired == TaskState::Remove
                && step.state.services.contains_key(&task.service_id);
            if !was_ready || !is_scaled_down {
                continue;
            }
            let is_withdrawn_slot = |other: &&Task| {
                let is_ready = |beside: &Task| readiness(beside) == Some(Readiness::Ready);
                readiness(other) == Some(Readiness::Withdrawn)
                    && !step.others_of_slot(other).into_iter().any(is_ready)
            };
            let mut others = step.state.tasks_of_service(&task.service_id);
            if let Some(kept) = others.find(is_withdrawn_slot) {
                return Err(format!(
                    "ready task {} goes, and withdrawn {} stays",
                    task.id, kept.id
                ));
            }
        }
        Ok(())
    }
}

/// `None` unless the task has a check, runs, and is to run.
fn readiness(task: &Task) -> Option<Readiness> {
    let runs = [task.desired, task.status.state] == [TaskState::Running; 2];
    task.status.container.as_ref()?.readiness.filter(|_| runs)
}

//! A service whose end others wait for is a job. Otherwise it would be started again and again.
use crate::{PlanError, Spec as _};
use shoal_model::{
    Mode,
    docker::{
        ServiceSpec, ServiceSpecModeReplicatedJob, ServiceSpecUpdateConfig,
        ServiceSpecUpdateConfigFailureActionEnum as FailureAction, TaskSpecRestartPolicy,
        TaskSpecRestartPolicyConditionEnum as Restart,
    },
};
use std::mem::discriminant;

/// Lets a service run to its end.
pub(crate) fn run_once(spec: &mut ServiceSpec, present: Option<&ServiceSpec>) {
    if Mode::of(spec).is_job() {
        return;
    }
    let never = TaskSpecRestartPolicy { condition: Some(Restart::NONE), ..Default::default() };
    let policy = spec.task_template.get_or_insert_default().restart_policy.get_or_insert(never);
    match present.filter(|present| !Mode::of(present).is_job()) {
        Some(present) if present.is_scheduled() => {}
        // Docker's client has made it, and the mode of a service cannot change.
        Some(_) => {
            if policy.condition != Some(Restart::NONE) {
                policy.condition = Some(Restart::ON_FAILURE);
            }
            // An update takes the early end of a task for a failure.
            spec.update_config = Some(ServiceSpecUpdateConfig {
                parallelism: Some(0),
                failure_action: Some(FailureAction::CONTINUE),
                ..Default::default()
            });
        }
        None => {
            let mode = spec.mode.get_or_insert_default();
            let replicas = mode.replicated.take().and_then(|mode| mode.replicas).or(Some(1));
            mode.global_job = mode.global.take();
            mode.replicated_job =
                mode.global_job.is_none().then_some(ServiceSpecModeReplicatedJob {
                    max_concurrent: replicas,
                    total_completions: replicas,
                });
            // The daemon rejects these for a job, and files often share them among all services.
            spec.update_config = None;
            spec.rollback_config = None;
        }
    }
}

pub(crate) fn check_mode(spec: &ServiceSpec, present: &ServiceSpec) -> Result<(), PlanError> {
    if discriminant(&Mode::of(spec)) != discriminant(&Mode::of(present)) {
        return Err(PlanError::ModeChange { service: spec.name().to_owned() });
    }
    Ok(())
}

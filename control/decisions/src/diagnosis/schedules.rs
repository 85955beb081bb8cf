//! Scheduled jobs whose runs fail or are left out.
use super::{finding, plural};
use crate::schedules::schedule_of;
use shoal_labels::SCHEDULE_OVERLAP;
use shoal_model::{Fault, Finding, Service, Severity, State, TaskState};

pub(super) fn fault(state: &State, service: &Service) -> Option<Finding> {
    let name = service.name();
    let warning = |what: String, remedy: String, since| {
        let found = finding(
            Severity::Warning,
            Fault::ScheduledRun,
            &format!("service {name}"),
            what,
            remedy,
        );
        Some(Finding { since, ..found })
    };
    let Some(status) = service.schedule() else {
        let error = schedule_of(state, service)?.as_ref().err()?;
        let what = format!("the service never runs: {error}");
        return warning(what, "correct the label".to_owned(), None);
    };
    let ended =
        || state.tasks_of_service(&service.id).filter(|task| task.status.state.is_terminal());
    // A run that was overtaken by the next one is known only by its tasks.
    let overtaken = ended().max_by_key(|task| task.times.ended).filter(|task| {
        task.job_iteration != service.iteration() && task.status.state != TaskState::Complete
    });
    if let Some(run) = status.failed.or(overtaken.and_then(|task| task.job_iteration)) {
        let task =
            ended().find(|task| task.job_iteration == Some(run) && !task.status.err.is_empty());
        let why =
            task.map_or("the task was stopped, or its node was lost", |task| &task.status.err);
        let remedy = format!(
            "read `shoal service logs {name}`; `shoal service update --force {name}` runs it now"
        );
        return warning(
            format!("the last run failed: {why}"),
            remedy,
            task.map(|task| task.status.since),
        );
    }
    let what = format!(
        "a run has not finished, and has kept {} from starting",
        plural(status.skipped as usize, "other")
    );
    let remedy = format!("see `shoal service ps {name}`, or set the label {SCHEDULE_OVERLAP}");
    warning(what, remedy, service.job_status.map(|job| job.last_execution))
        .filter(|_| status.skipped > 0)
}

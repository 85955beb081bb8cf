//! Which schedules Shoal runs.
use shoal_labels::LabelMap as _;
use shoal_model::{Schedule, ScheduleError, ScheduleRequest, Service, State, Timestamp, docker};

pub(crate) fn label<'a>(spec: &'a docker::ServiceSpec, key: &str) -> Option<&'a str> {
    spec.labels.text(key)
}

/// While swarm-cronjob itself is a service, its labels are left to it, or every job would run twice.
fn is_left_to_cronjob(state: &State, request: &ScheduleRequest) -> bool {
    let containers = state
        .services
        .values()
        .filter_map(|s| s.spec.task_template.as_ref()?.container_spec.as_ref());
    let mut images = containers.filter_map(|container| container.image.as_deref());
    request.is_foreign && images.any(|image| image.contains("swarm-cronjob"))
}

/// The schedule of a stored service, if Shoal is the one to run it.
pub(crate) fn schedule_of<'a>(
    state: &'a State,
    service: &Service,
) -> Option<&'a Result<Schedule, ScheduleError>> {
    let request = state.service_config(&service.id).schedule.as_ref()?;
    (!is_left_to_cronjob(state, request)).then_some(&request.schedule)
}

/// Checks the schedule of a service, if it has one.
///
/// # Errors
/// If it is not understood, or never comes.
pub fn check_schedule(
    state: &State,
    spec: &docker::ServiceSpec,
    now: Timestamp,
) -> Result<(), String> {
    let request = ScheduleRequest::of(spec).filter(|request| !is_left_to_cronjob(state, request));
    let Some(request) = request else { return Ok(()) };
    let schedule = request.schedule.map_err(|error| error.to_string())?;
    if schedule.times.after(now).is_none() {
        let name = spec.name.as_deref().unwrap_or_default();
        return Err(format!("the schedule of {name} never comes"));
    }
    Ok(())
}

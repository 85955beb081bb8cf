//! Changes of a service's specification, and rollbacks.
use super::probation;
use shoal_model::{
    JobStatus, Service, Timestamp, UpdateFailure, UpdateState, UpdateStatus, docker,
    with_scaled_replicas,
};

/// Maximum number of versions that differ only in placement; tasks of older ones are replaced.
const MAX_PLACEMENT_VERSIONS: usize = 16;

/// Effect of a new specification on the tasks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Revision {
    /// All tasks stay (changed labels, replicas, update settings).
    None,
    /// Tasks stay if their node satisfies the new placement.
    Placement,
    /// All tasks are replaced.
    Tasks,
}

/// The service with a new specification. A present update is cancelled, unless it is verified and
/// its tasks stay; a job begins a new iteration, and one on a schedule does so if it is forced.
pub fn revise(
    present: &Service,
    spec: docker::ServiceSpec,
    revision: Revision,
    now: Timestamp,
) -> Service {
    let (spec_version, placement_versions) = match revision {
        Revision::None => (present.spec_version, present.placement_versions.clone()),
        Revision::Placement => (next_version(present), with_placement(present)),
        Revision::Tasks => (next_version(present), Vec::new()),
    };
    let mut revised = Service {
        spec: with_scaled_replicas(Some(&present.spec), spec),
        replaced_version: Some(present.meta.version),
        spec_version,
        placement_versions,
        previous_spec: Some(present.spec.clone()),
        previous_spec_version: present.spec_version,
        previous_registry_auth: present.registry_auth.clone(),
        previous_image_id: present.image_id.clone(),
        update_status: None,
        job_status: next_iteration(present, now),
        ..present.clone()
    };
    let forced =
        |of: &Service| of.spec.task_template.as_ref().and_then(|t| t.force_update).unwrap_or(0);
    if forced(&revised) > forced(present)
        && let Some(JobStatus { schedule: Some(status), .. }) = &mut revised.job_status
    {
        status.next = now;
    }
    if revision == Revision::None {
        probation::carry_over(present, &mut revised, now);
    }
    revised
}

/// The service with its previous specification, on the user's request. A second rollback restores
/// the present one. `None` without a previous specification.
pub fn roll_back(present: &Service, now: Timestamp) -> Option<Service> {
    let mut service = with_previous_spec(present)?;
    let message = "manually requested rollback";
    let status = UpdateStatus::begin(UpdateState::RollbackStarted, message, now);
    service.previous_spec = Some(present.spec.clone());
    service.previous_spec_version = present.spec_version;
    service.update_status = Some(status);
    service.job_status = next_iteration(present, now);
    Some(service)
}

/// The service with its previous specification, after its update failed. This cannot be rolled
/// back. `None` without a previous specification.
pub(super) fn roll_back_failed_update(
    present: &Service,
    message: String,
    failure: UpdateFailure,
    now: Timestamp,
) -> Option<Service> {
    let mut service = with_previous_spec(present)?;
    let started = present.update_status.as_ref().map_or(now, |u| u.started);
    let status = UpdateStatus::begin(UpdateState::RollbackStarted, message, now);
    let (failure, verification) = (Some(failure), present.verification().cloned());
    service.update_status = Some(UpdateStatus { started, failure, verification, ..status });
    Some(service)
}

fn with_previous_spec(present: &Service) -> Option<Service> {
    let mut service = present.clone();
    let previous = crate::protection::after_rollback(&present.spec, service.previous_spec.take()?);
    service.spec = with_scaled_replicas(Some(&present.spec), previous);
    service.replaced_version = Some(present.meta.version);
    let (auth, previous) = (&mut service.registry_auth, &mut service.previous_registry_auth);
    std::mem::swap(auth, previous);
    std::mem::swap(&mut service.image_id, &mut service.previous_image_id);
    // Tasks that still have the previous version are current again.
    service.spec_version = match service.previous_spec_version {
        0 => next_version(present),
        version => version,
    };
    service.placement_versions = match present.placement_versions.contains(&service.spec_version) {
        true => vec![present.spec_version],
        false => Vec::new(),
    };
    service.previous_spec_version = 0;
    Some(service)
}

/// A version that this service never had, also after rollbacks: the number after the last
/// transaction that changed it.
fn next_version(present: &Service) -> u64 {
    present.meta.version.max(present.spec_version) + 1
}

fn with_placement(present: &Service) -> Vec<u64> {
    let mut versions = present.placement_versions.clone();
    versions.push(present.spec_version);
    let surplus = versions.len().saturating_sub(MAX_PLACEMENT_VERSIONS);
    versions.drain(..surplus);
    versions
}

fn next_iteration(present: &Service, now: Timestamp) -> Option<JobStatus> {
    present.job_status.map(|job| match job.schedule {
        Some(_) => job,
        None => JobStatus { iteration: job.iteration + 1, last_execution: now, ..job },
    })
}

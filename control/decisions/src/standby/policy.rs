//! Whether a service can have a standby, and whether services that share volumes agree.
use crate::{
    protection::{self, Kind},
    volumes::{mounts_volumes, sharing::Sharing},
};
use shoal_labels::STANDBY;
use shoal_model::{Service, State, Timestamp, docker, standby::Policy};

/// Checks the labels that ask for a standby, also against the services that share volumes with this one.
///
/// # Errors
/// The message for the user.
pub fn check_labels(state: &State, spec: &docker::ServiceSpec) -> Result<(), String> {
    if Policy::parse(&spec.labels).map_err(|error| error.to_string())?.is_some() {
        protection::check_service(spec, STANDBY)?;
    }
    let may_contradict = spec.task_template.as_ref().is_some_and(mounts_volumes)
        && state.services.values().any(|other| Kind::Standby.is_on(&other.spec));
    if !may_contradict {
        return Ok(());
    }
    let new = Service::new(String::new(), spec.clone(), Timestamp::default());
    let sharing = Sharing::of(state);
    let Some(problem) = contradiction(&sharing.linked_to(&new)) else { return Ok(()) };
    // 0.4.0 accepted such labels. Those services can still be updated, and the status warns.
    let present = state.service_named(new.name());
    if present.is_some_and(|present| contradiction(&sharing.linked_to(present)).is_some()) {
        return Ok(());
    }
    Err(format!(
        "{problem}: one standby covers both, so keep the labels on one service, and remove them \
         from the other with `shoal service update --label-rm`"
    ))
}

/// Names two of these services whose labels differ.
pub(super) fn contradiction(services: &[&Service]) -> Option<String> {
    let mut labelled = services.iter().filter(|service| Kind::Standby.is_on(&service.spec));
    let first = labelled.next()?;
    // One of them may not be stored yet.
    let policy = |service: &Service| Policy::parse(&service.spec.labels);
    let other = labelled.find(|other| policy(other) != policy(first))?;
    Some(format!(
        "{} and {} share volumes, but have different {STANDBY} labels",
        first.name(),
        other.name()
    ))
}

/// Of two policies the values that lose the least. A takeover is automatic only if both allow that.
pub(super) fn safest(one: Policy, other: Policy) -> Policy {
    Policy {
        interval: one.interval.min(other.interval),
        pause: one.pause.max(other.pause),
        takeover: one.takeover.min(other.takeover),
    }
}

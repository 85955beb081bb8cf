//! What the labels of a service ask for, and whether services that share volumes agree.
use crate::{
    protection::{self, Kind},
    schedules::label,
    volumes::{mounts_volumes, sharing::Sharing},
};
use shoal_labels::{STANDBY, STANDBY_PAUSE, STANDBY_TAKEOVER, parse_time};
use shoal_model::{Service, State, Timestamp, docker, standby::Policy};
use std::time::Duration;

const DEFAULT_PAUSE: Duration = Duration::from_secs(2);
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(86_400);
const WEEK: Duration = Duration::from_secs(7 * 86_400);

pub(super) fn policy(spec: &docker::ServiceSpec) -> Result<Option<Policy>, String> {
    if Kind::Standby.is_declined(spec) {
        return Ok(None);
    }
    let time = |key: &'static str, least: Duration, most: Duration| {
        let Some(text) = label(spec, key) else { return Ok(None) };
        let time = parse_time(key, text).ok();
        time.filter(|time| (least..=most).contains(time)).map(Some).ok_or_else(|| {
            let [least, most] = [least, most].map(protection::span);
            format!("invalid label {key}={text}: expected a time from {least} to {most}")
        })
    };
    let Some(interval) = time(STANDBY, SECOND, DAY)? else {
        let other =
            [STANDBY_TAKEOVER, STANDBY_PAUSE].into_iter().find(|key| label(spec, key).is_some());
        return other
            .map_or(Ok(None), |key| Err(format!("label {key} needs {STANDBY}, such as 1m")));
    };
    let pause = time(STANDBY_PAUSE, SECOND / 1_000, MINUTE)?.unwrap_or(DEFAULT_PAUSE);
    // A copy is more than an interval old before the next round ends, and a failure takes time to show.
    let takeover = time(STANDBY_TAKEOVER, (interval * 2).max(MINUTE / 2), WEEK)?;
    Ok(Some(Policy { interval, pause, takeover }))
}

/// Checks the labels that ask for a standby, also against the services that share volumes with this one.
///
/// # Errors
/// The message for the user.
pub fn check_labels(state: &State, spec: &docker::ServiceSpec) -> Result<(), String> {
    if policy(spec)?.is_some() {
        protection::check_service(state, spec, STANDBY)?;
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
    let other = labelled.find(|other| policy(&other.spec) != policy(&first.spec))?;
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

//! What standby copies and backups share: the volumes of a service, and the nodes that could take them.
mod findings;
mod kinds;
mod labels;
mod records;
#[cfg(test)]
mod tests;

pub use findings::findings;
pub(crate) use kinds::Kind;
pub use labels::{CannotKeep, Omission, after_rollback, carry, inherited};
pub use records::{UnprotectError, after_update, before_removal, plan, unprotect};
pub(crate) use records::{after_conversion, data_of};

use crate::{
    filters::{Filters, load_for, takes_tasks},
    volumes::{
        Constraints, claim_of_service, conversion::suggested_name, host_paths, owned_by_slot,
    },
};
use shoal_common::durations;
use shoal_labels::VOLUME_COPIES;
use shoal_model::{Load, Node, Service, State, Task, Timestamp, VolumeClaim, data::DataId, docker};
use std::{collections::BTreeSet, time::Duration};

/// The volumes that each slot owns and has a claim on, with the claim's node unless that was removed.
pub(crate) fn claimed_by_slot<'a>(
    state: &'a State,
    service: &Service,
) -> Vec<Vec<(String, Option<&'a Node>)>> {
    let slots = state.tasks_of_service(&service.id).map(|task| task.slot).chain([1]);
    let names: BTreeSet<Vec<String>> = slots.map(|slot| owned_by_slot(service, slot)).collect();
    let claimed = |name: String| {
        let (_, node) = claim_of_service(state, service, &name)?;
        Some((name, node))
    };
    names.into_iter().map(|slot| slot.into_iter().filter_map(claimed).collect()).collect()
}

/// Whether a service's labels ask for a standby or for backups.
pub fn wants_protection(spec: &docker::ServiceSpec) -> bool {
    Kind::ALL.iter().any(|kind| kind.is_on(spec))
}

/// Refuses a label that would protect nothing.
pub(crate) fn check_service(spec: &docker::ServiceSpec, label: &str) -> Result<(), String> {
    let service = Service::new(String::new(), spec.clone(), Timestamp::default());
    let mut paths = spec.task_template.iter().flat_map(|it| host_paths::kept(&service, it));
    if let Some(kept) = paths.next().filter(|_| label == shoal_labels::STANDBY) {
        let path = DataId::HostPath(kept.path);
        return Err(format!(
            "label {label}: a standby could not take over, because the task stays with the host \
             path {path}: convert it into a named volume with `{}`",
            path.convert_command(&suggested_name(&service, &path))
        ));
    }
    if owned_by_slot(&service, 1).is_empty() {
        return Err(format!(
            "label {label} needs a volume that belongs to one task or has one copy: a named, \
             writable, local volume of a service with one replica or with the label \
             {VOLUME_COPIES}=one, or a volume with {{{{.Task.Slot}}}} in its name"
        ));
    }
    Ok(())
}

pub(crate) fn newest_task<'a>(state: &'a State, service: &Service) -> Option<&'a Task> {
    state.tasks_of_service(&service.id).max_by_key(|task| task.meta.created)
}

/// Checks that a node could run the service's task with these volumes.
pub(crate) fn check_host(
    state: &State,
    service: &Service,
    volumes: &[String],
    node: &Node,
) -> Result<(), String> {
    let host = node.hostname();
    let is_taken = |name: &&String| {
        !VolumeClaim::on(&node.volume_claims, name).is_empty()
            || node.description.iter().any(|said| said.disposable_volumes.contains(name))
    };
    if let Some(name) = volumes.iter().find(is_taken) {
        return Err(format!("{host} has a volume {name} for other tasks"));
    }
    // A service without tasks has constraints, too.
    if !Constraints::of(service).admit(node) {
        return Err(format!("the constraints of {} rule out {host}", service.name()));
    }
    newest_task(state, service).map_or(Ok(()), |task| check_task(state, service, task, node))?;
    if takes_tasks(node) { Ok(()) } else { Err(format!("{host} is not ready and active")) }
}

/// Checks that another node than the task's own could run its successor.
pub(crate) fn check_task(
    state: &State,
    service: &Service,
    task: &Task,
    node: &Node,
) -> Result<(), String> {
    let task = &*task.with_current_spec(service);
    let (filters, unused) = (Filters::of(state, task), Load::default());
    let load = &*load_for(state, task, node, state.load(&node.id).unwrap_or(&unused));
    let is_sibling = |other: &&Task| {
        other.service_id == service.id
            && other.is_wanted()
            && task.replaces.as_deref() != Some(&other.id)
    };
    let siblings = || state.tasks_of_node(&node.id).filter(is_sibling).count() as u64;
    let Some(refusal) = filters.refusal(node, load, siblings) else { return Ok(()) };
    let why = filters.describe(refusal, task, node, load);
    Err(format!("{} cannot take the task of {}: {why}", node.hostname(), service.name()))
}

/// `1m30s`. Long ones are cut to whole seconds.
pub(crate) fn span(time: Duration) -> String {
    let time = if time.as_secs() > 0 { Duration::from_secs(time.as_secs()) } else { time };
    durations::go(time.as_nanos().try_into().unwrap_or(i64::MAX))
}

/// RFC 3339, cut to whole seconds.
pub fn utc(time: Timestamp) -> String {
    jiff::Timestamp::from_second(time.0 / 1_000_000_000).unwrap_or_default().to_string()
}

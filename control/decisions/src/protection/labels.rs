//! Gives a new specification the protection that its data had, so that no omission ends it.
use super::{
    kinds::{Kind, Labels, shown},
    records::{data_of, is_orphan, is_same_data, node_of},
};
use crate::{
    backups,
    schedules::label,
    standby,
    volumes::{Constraints, anonymous, mounts_data, one_copy, succession::Site},
};
use shoal_labels::BINDS_IN_PLACE;
use shoal_model::{
    Service, State, Timestamp,
    bugs::{self, Bug},
    docker::ServiceSpec,
    protection::{PROTECTIONS, Protection},
};

/// What it means that an update lacks a label which the service has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Omission {
    /// The specification was built from a file, whose author may not know of the label.
    Keeps,
    /// The client read the present specification, and removed the label.
    Ends,
}

/// A specification does not suit the protection that its data has.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "the service's data is protected by {labels}, which this change does not allow: {cause}; to \
     remove that protection, set the label {switch}=none"
)]
pub struct CannotKeep {
    labels: String,
    switch: &'static str,
    cause: String,
}

/// Adds the labels that the service or its volumes had. Returns messages for the user about each
/// protection that is kept in this way, or that ends.
///
/// # Errors
/// If the labels are not valid for the new specification.
pub fn carry(
    state: &State,
    present: Option<&ServiceSpec>,
    spec: &mut ServiceSpec,
    omission: Omission,
) -> Result<Vec<String>, CannotKeep> {
    let mut messages = Vec::new();
    if bugs::active(Bug::DropProtection) && omission == Omission::Keeps {
        return Ok(messages);
    }
    if let Some(present) = present
        && omission == Omission::Keeps
    {
        anonymous::keep_owner(present, spec);
    }
    messages.extend(one_copy::complete(state, present, spec, omission));
    let name = spec.name.clone().unwrap_or_default();
    let of_volumes = inherited(state, spec);
    for kind in Kind::ALL {
        let switch = kind.switch();
        let before = present.filter(|present| kind.is_mentioned(present));
        let mut kept = before.map_or_else(|| of_volumes.clone(), |it| kind.labels_of(it));
        let was_on = before.map_or(kept.contains_key(switch), |it| kind.is_on(it));
        let is_removed = before.is_some() && omission == Omission::Ends;
        kept.retain(|name, _| kind.has(name) && label(spec, name).is_none());
        if !is_removed && !kind.is_declined(spec) && add(state, kind, &kept, spec)? {
            messages.push(format!(
                "{name} keeps its {kind} ({}); to turn that off, set the label {switch}=none",
                shown(&kept)
            ));
        } else if was_on && !kind.is_on(spec) {
            messages.push(ending(kind, &name));
        }
    }
    Ok(messages)
}

/// Returns whether the added labels protect anything.
fn add(
    state: &State,
    kind: Kind,
    labels: &Labels,
    spec: &mut ServiceSpec,
) -> Result<bool, CannotKeep> {
    if labels.is_empty() {
        return Ok(false);
    }
    let mut completed = spec.clone();
    completed.labels.get_or_insert_default().extend(labels.clone());
    let checked = match kind {
        Kind::Standby => standby::check_labels(state, &completed),
        Kind::Backups => backups::check_labels(&completed),
    };
    match checked {
        Ok(()) => *spec = completed,
        // The volumes that the service no longer mounts keep their records.
        Err(_) if !spec.task_template.as_ref().is_some_and(mounts_data) => return Ok(false),
        Err(cause) => {
            return Err(CannotKeep { labels: shown(labels), switch: kind.switch(), cause });
        }
    }
    Ok(kind.is_on(spec))
}

fn ending(kind: Kind, service: &str) -> String {
    match kind {
        Kind::Standby => format!(
            "WARNING: {service} no longer has a standby copy, unless a service that shares its \
             volumes asks for one"
        ),
        Kind::Backups => {
            format!(
                "WARNING: {service} no longer has backups; its snapshots stay in the repository"
            )
        }
    }
}

/// The labels that this service's volumes have kept from earlier services.
pub fn inherited(state: &State, spec: &ServiceSpec) -> Labels {
    let mut records = PROTECTIONS.values(state);
    let mut labels = Labels::new();
    // A job of `compose run` only visits the data.
    if records.is_empty() || label(spec, shoal_labels::RUN_OF).is_some() {
        return labels;
    }
    let present = spec.name.as_deref().and_then(|name| state.service_named(name));
    let id = present.map_or_else(String::new, |service| service.id.clone());
    let service = Service::new(id, spec.clone(), Timestamp::default());
    let data = data_of(state, &service);
    records.retain(|record| {
        data.contains(&record.volume)
            && (record.service == service.name()
                || is_orphan(state, record) && will_have(state, &service, record))
    });
    records.sort_by_key(|record| record.service != service.name());
    for kind in Kind::ALL {
        let is_left_to_other =
            |record: &Protection| kind.is_declined(spec) && record.sharers.contains(service.name());
        let mut covered = records
            .iter()
            .filter(|record| kind.covers(&record.volume) && !is_left_to_other(record));
        if let Some(record) = covered.find(|it| it.labels.contains_key(kind.switch())) {
            labels.extend(record.labels.clone().into_iter().filter(|(name, _)| kind.has(name)));
        }
    }
    labels
}

/// Without a claim or a task, only its constraints tell whether a service will write a host path.
fn will_have(state: &State, service: &Service, record: &Protection) -> bool {
    if record.volume.abilities().has_cluster_wide_name {
        return true;
    }
    if Site::of(state, service, &record.volume) != Site::Open {
        return backups::can_save_path(service, &record.volume)
            && is_same_data(state, record, service);
    }
    let node = node_of(state, record).and_then(|node| state.nodes.get(&node.0));
    service.is_single() && node.is_some_and(|node| Constraints::of(service).admit(node))
}

/// The previous specification with the protection that was turned on since. A rollback can be
/// automatic, and then nobody would see a message.
pub fn after_rollback(present: &ServiceSpec, mut previous: ServiceSpec) -> ServiceSpec {
    one_copy::after_rollback(present, &mut previous);
    // The present label names only the present copies, so files that have changed are rolled back.
    if let Some(labels) = &mut previous.labels {
        labels.remove(BINDS_IN_PLACE);
    }
    if let Some(files) = label(present, BINDS_IN_PLACE) {
        previous.labels.get_or_insert_default().insert(BINDS_IN_PLACE.to_owned(), files.to_owned());
    }
    // Backups also cover the volumes that an image declares.
    let has_mounts = previous.task_template.as_ref().is_some_and(mounts_data);
    for kind in Kind::ALL.into_iter().filter(|kind| has_mounts || *kind == Kind::Backups) {
        if kind.is_on(present) && !kind.is_on(&previous) {
            let labels = previous.labels.get_or_insert_default();
            labels.retain(|name, _| !kind.has(name));
            labels.extend(kind.labels_of(present));
        }
    }
    previous
}

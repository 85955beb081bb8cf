//! Gives a volume one copy for all tasks that mount it, as on one host.
//!
//! ```text
//! no label ── the file asks ──▶ one ◀── `volume use` ── unmerged
//!     └── the file asks, but tasks already have separate copies ──┘
//! ```
//! Shoal never chooses among separate copies, because each may have files that the others lack.
use super::{Constraints, claims, dangers, mounts, usage};
use crate::{protection::Omission, schedules::label};
use shoal_labels::{InvalidValue, RUN_OF, VOLUME_COPIES, VolumeCopies};
use shoal_model::{
    Node, Service, State, Timestamp, data::DataId, docker::ServiceSpec, replicas_of, stack_in,
};
use std::collections::BTreeMap;

/// An empty value, as from an unset variable, counts as no label.
pub(super) fn asked(spec: &ServiceSpec) -> Result<Option<VolumeCopies>, InvalidValue> {
    label(spec, VOLUME_COPIES).map(VolumeCopies::parse).transpose()
}

fn asks_for_one(spec: &ServiceSpec) -> bool {
    VolumeCopies::One.is_in(&spec.labels) || VolumeCopies::Unmerged.is_in(&spec.labels)
}

fn set(spec: &mut ServiceSpec, copies: VolumeCopies) {
    let labels = spec.labels.get_or_insert_default();
    labels.insert(VOLUME_COPIES.to_owned(), copies.as_str().to_owned());
}

/// Gives a new specification the label that suits its volumes. Returns a message for the user if the
/// result is not what the specification says.
pub(crate) fn complete(
    state: &State,
    present: Option<&ServiceSpec>,
    spec: &mut ServiceSpec,
    omission: Omission,
) -> Option<String> {
    let is_given = label(spec, VOLUME_COPIES).is_some();
    if !asks_for_one(spec) && (is_given || omission == Omission::Ends) {
        return None;
    }
    let id = spec.name.as_deref().and_then(|name| state.service_named(name));
    let id = id.map_or_else(String::new, |service| service.id.clone());
    let service = Service::new(id, spec.clone(), Timestamp::default());
    let volumes = mounts::common_volumes(&service);
    let had_one = match present {
        Some(present) => VolumeCopies::One.is_in(&present.labels),
        None => label(spec, RUN_OF).is_none() && is_recorded(state, &service, &volumes),
    };
    if !is_given && !had_one && !present.is_some_and(asks_for_one) {
        return None;
    }
    let name = service.name();
    let unchecked = volumes.iter().filter(|_| !had_one);
    let mut all = unchecked.map(|volume| (volume, separate_copies(state, &service, volume)));
    let split = all.find(|(_, nodes)| nodes.len() > 1);
    let copies = if split.is_some() { VolumeCopies::Unmerged } else { VolumeCopies::One };
    tracing::debug!(service = name, ?copies, is_given, "decided how many copies volumes have");
    set(spec, copies);
    if service.is_single() {
        return None;
    }
    if let Some((volume, nodes)) = split {
        let hosts = dangers::hosts(&nodes);
        return Some(format!(
            "WARNING: the replicas of {name} do not share the volume {volume}, because {hosts} \
             already have separate copies; `shoal status` shows how to merge them"
        ));
    }
    let had_replicas = present.is_some_and(|present| replicas_of(present) > 1);
    let is_pinned = spec.task_template.as_ref().is_some_and(mounts::names_one_node);
    let volume = volumes.first().filter(|_| !is_given && !had_replicas && !is_pinned)?;
    Some(format!(
        "all replicas of {name} stay with the one copy of volume {volume}; to give each node its \
         own, set the label {VOLUME_COPIES}=per-node"
    ))
}

/// Whether the stack's removed services have shared one of these volumes.
fn is_recorded(state: &State, service: &Service, volumes: &[DataId]) -> bool {
    let Some(stack) = stack_in(service.spec.labels.as_ref()) else { return false };
    let mut uses = volumes.iter().filter_map(|volume| usage::of_stack(state, volume, stack));
    uses.any(|used| used.has_one_copy)
}

/// The nodes with a copy that tasks use, or that the service's replicas may have used.
pub(crate) fn separate_copies<'a>(
    state: &'a State,
    service: &Service,
    volume: &str,
) -> Vec<&'a Node> {
    let mut holders = Vec::from_iter(state.nodes.values().filter(|node| node.has_volume(volume)));
    // This spares most services the search through all tasks.
    if holders.len() < 2 {
        return holders;
    }
    let constraints = Constraints::of(service);
    let present = state.service_named(service.name()).unwrap_or(service);
    let is_chosen = claims::current(state, volume).iter().any(|(claim, _)| claim.generation > 0);
    let has_had_replicas = replicas_of(&present.spec) != 1 && !is_chosen;
    let is_in_use = |node: &Node| {
        let mut live = state.tasks_of_node(&node.id).filter(|task| claims::is_live(task));
        live.any(|task| {
            (task.service_id == present.id || constraints.admit(node))
                && mounts::local_volumes(state, task).iter().any(|name| name == volume)
        })
    };
    holders.retain(|node| {
        is_in_use(node)
            || has_had_replicas && constraints.admit(node) && !node.mark_of(volume).superseded
    });
    holders
}

/// Whether replicas share the volume, or are to. They may have had a copy each before.
pub(crate) fn is_shared(state: &State, volume: &str) -> bool {
    let volume = DataId::parse(volume);
    state.services.values().any(|service| {
        !service.is_single()
            && asks_for_one(&service.spec)
            && mounts::common_volumes(service).contains(&volume)
    })
}

/// The services whose replicas have separate copies of the volume, although they should share one.
pub(super) fn unmerged<'a>(state: &'a State, volume: &DataId) -> Vec<&'a Service> {
    let services = state.services.values();
    let unmerged = services.filter(|service| VolumeCopies::Unmerged.is_in(&service.spec.labels));
    unmerged.filter(|service| mounts::common_volumes(service).contains(volume)).collect()
}

/// The service after an operator has chosen this node's copy of a volume. `None` while another of its
/// volumes still needs a choice.
pub(super) fn merged(
    state: &State,
    service: &Service,
    volume: &DataId,
    node: &Node,
) -> Option<Service> {
    let is_decided = |other: &DataId| {
        let claim = claims::of_service(state, service, other);
        let is_chosen = claim.is_some_and(|(claim, holder)| {
            claim.generation > 0 && holder.is_some_and(|holder| holder.id == node.id)
        });
        other == volume || is_chosen || separate_copies(state, service, other).len() < 2
    };
    mounts::common_volumes(service).iter().all(is_decided).then(|| {
        let mut merged = service.clone();
        set(&mut merged.spec, VolumeCopies::One);
        merged
    })
}

/// The volumes of an unmerged service that have several copies, with the nodes of these copies.
pub(crate) fn split_volumes<'a>(
    state: &'a State,
    service: &Service,
) -> BTreeMap<DataId, Vec<&'a Node>> {
    if service.is_single() || !VolumeCopies::Unmerged.is_in(&service.spec.labels) {
        return BTreeMap::new();
    }
    let volumes = mounts::common_volumes(service).into_iter();
    let all = volumes.map(|volume| (separate_copies(state, service, &volume), volume));
    all.filter(|(nodes, _)| nodes.len() > 1).map(|(nodes, volume)| (volume, nodes)).collect()
}

/// A rollback must not scatter the replicas that have come to share a volume since.
pub(crate) fn after_rollback(present: &ServiceSpec, previous: &mut ServiceSpec) {
    if VolumeCopies::One.is_in(&present.labels) {
        set(previous, VolumeCopies::One);
    } else if VolumeCopies::One.is_in(&previous.labels) {
        // The replicas may have made their own copies meanwhile.
        set(previous, VolumeCopies::Unmerged);
    }
}

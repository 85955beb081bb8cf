//! Anonymous volumes that pass from a task to its successor.
//!
//! One is claimed like a named volume once a task reports that it has been written. Many images declare
//! a `VOLUME` that stays unused, and their tasks must still leave a node that is down or drained.
use crate::filters::Filters;
use shoal_common::clean_path;
use shoal_labels::ANONYMOUS_OF;
use shoal_model::{
    Availability, Change, Mode, Node, NodeState, Service, State, Task, TaskState,
    binds::mounts_of,
    data::{
        AnonymousOwner, DataId, FORMER_OWNERS, FormerOwner, LAST_SLOTS, NodeId, SlotNodes,
        StorageKind,
    },
    docker::{ServiceSpec, TaskSpec},
    stack_in,
};
use std::collections::BTreeSet;

pub(crate) fn are_kept(service: &Service) -> bool {
    AnonymousOwner::kept_by(service).is_some()
}

/// The claimed volumes that a slot's tasks get if they have this template.
pub(super) fn claimed(
    state: &State,
    service: &Service,
    template: &TaskSpec,
    slot: u64,
) -> Vec<DataId> {
    let Some(owner) = AnonymousOwner::kept_by(service) else { return Vec::new() };
    mounted(&owner, template, slot, state.claimed_with_prefix(&owner.slot_prefix(slot)))
}

/// The volumes that the task's node has reported as written.
pub(super) fn written(service: &Service, task: &Task) -> Vec<DataId> {
    let names = task.status.container.iter().flat_map(|container| &container.written_volumes);
    let Some(owner) = AnonymousOwner::kept_by(service) else { return Vec::new() };
    mounted(&owner, &task.spec, task.slot, names.map(String::as_str).collect())
}

/// The slot's volumes among `names`, except the volumes that another mount has replaced.
fn mounted(
    owner: &AnonymousOwner,
    template: &TaskSpec,
    slot: u64,
    names: Vec<&str>,
) -> Vec<DataId> {
    let is_replaced = |name: &str| {
        let others = mounts_of(template).iter();
        let others = others.filter(|mount| StorageKind::of(mount) != StorageKind::Anonymous);
        let mut targets = others.filter_map(|mount| mount.target.as_deref());
        targets.any(|target| owner.volume(slot, &clean_path(target)).as_str() == name)
    };
    let own = names.into_iter().filter(|name| name.starts_with(&owner.slot_prefix(slot)));
    own.filter(|name| !is_replaced(name)).map(DataId::parse).collect()
}

/// Whether a node has one of the owner's volumes, or has lost one.
pub fn exist(state: &State, owner: &AnonymousOwner) -> bool {
    let prefix = owner.prefix();
    state.nodes.values().any(|node| has_prefix(node, &prefix) || has_lost(node, &prefix))
}

/// All anonymous volumes that the service keeps, if it has any.
pub(crate) fn of_service(state: &State, service: &Service) -> Option<DataId> {
    let owner = AnonymousOwner::kept_by(service)?;
    exist(state, &owner).then(|| owner.all())
}

/// Records whose volumes they were, so that only its stack can pass them on.
pub(crate) fn before_removal(state: &State, service: &Service) -> Vec<Change> {
    let owner = AnonymousOwner::of(service);
    if !exist(state, &owner) {
        return Vec::new();
    }
    let former = FormerOwner {
        service: service.name().to_owned(),
        stack: stack_in(service.spec.labels.as_ref()).map(str::to_owned),
        removed: state.version,
    };
    // This fails only in data format 6. Then only an admin can pass the volumes on.
    let mut changes = FORMER_OWNERS.put(state, owner.as_str(), &former).unwrap_or_default();
    changes.extend(record_slots(state, service));
    changes
}

/// Call this before a service loses all its tasks. Scaling down and moving leave outdated volumes in
/// other slots and on other nodes, and only the tasks show which ones are current.
pub(crate) fn record_slots(state: &State, service: &Service) -> Vec<Change> {
    let Some(owner) = AnonymousOwner::kept_by(service) else { return Vec::new() };
    let tasks = state.tasks_of_service(&service.id);
    let kept = tasks.filter(|task| task.desired != TaskState::Remove);
    let numbers = BTreeSet::from_iter(kept.map(|task| task.slot));
    if numbers.is_empty() || !matches!(service.mode(), Mode::Replicated { .. }) {
        return Vec::new();
    }
    let with_node = |slot: u64| Some((slot, NodeId(holder(state, service, slot)?.id.clone())));
    let slots = SlotNodes::from_iter(numbers.into_iter().filter_map(with_node));
    let has_one_copy = |slot: &u64| {
        let prefix = owner.slot_prefix(*slot);
        state.nodes.values().filter(|node| has_prefix(node, &prefix)).count() <= 1
    };
    if slots.keys().copied().eq(1..=slots.len() as u64) && slots.keys().all(has_one_copy) {
        return LAST_SLOTS.remove(state, owner.as_str());
    }
    tracing::debug!(%owner, ?slots, "recording which anonymous volumes are current");
    LAST_SLOTS.put(state, owner.as_str(), &slots).unwrap_or_else(|error| {
        tracing::warn!(%owner, %error, "cannot record which anonymous volumes are current");
        Vec::new()
    })
}

/// What [`record_slots`] has stored for this service or its predecessor.
pub(crate) fn last_slots(state: &State, service: &Service) -> SlotNodes {
    let Some(owner) = AnonymousOwner::kept_by(service) else { return SlotNodes::new() };
    match LAST_SLOTS.get(state, owner.as_str()) {
        Ok(Some(slots)) => slots,
        Ok(None) => SlotNodes::new(),
        Err(error) => {
            tracing::warn!(%owner, %error, "cannot tell which anonymous volumes are current");
            SlotNodes::new()
        }
    }
}

/// Removes the records of owners whose volumes are gone.
pub(crate) fn forget_owners(state: &State) -> Vec<Change> {
    let records = FORMER_OWNERS.all(state).into_iter().chain(LAST_SLOTS.all(state));
    let keys = BTreeSet::from_iter(records.map(|(key, _)| key)).into_iter();
    let gone =
        keys.filter(|key| !AnonymousOwner::parse(key).is_some_and(|owner| exist(state, &owner)));
    gone.flat_map(|key| [FORMER_OWNERS.remove(state, key), LAST_SLOTS.remove(state, key)])
        .flatten()
        .collect()
}

/// Why a service cannot take over another one's anonymous volumes.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum HandoverError {
    /// The label's value is not valid.
    #[error("invalid label {ANONYMOUS_OF}: it must be the id of a service")]
    Invalid,
}

/// Checks the label that passes anonymous volumes on.
///
/// # Errors
/// If the service would start with empty volumes instead.
pub fn check_handover(spec: &ServiceSpec) -> Result<(), HandoverError> {
    if let Some(value) = spec.labels.as_ref().and_then(|labels| labels.get(ANONYMOUS_OF)) {
        AnonymousOwner::parse(value).ok_or(HandoverError::Invalid)?;
    }
    Ok(())
}

/// No stack file has the label, and without it the next task would start empty.
pub(crate) fn keep_owner(present: &ServiceSpec, spec: &mut ServiceSpec) {
    if let Some(owner) = present.labels.as_ref().and_then(|labels| labels.get(ANONYMOUS_OF)) {
        let labels = spec.labels.get_or_insert_default();
        labels.entry(ANONYMOUS_OF.to_owned()).or_insert_with(|| owner.clone());
    }
}

fn has_prefix(node: &Node, prefix: &str) -> bool {
    let names = node.description.as_ref().map_or(&[][..], |said| &said.volumes);
    lists_prefix(names, prefix)
}

fn has_lost(node: &Node, prefix: &str) -> bool {
    node.description.iter().any(|said| lists_prefix(&said.lost_anonymous_volumes, prefix))
}

fn lists_prefix(names: &[String], prefix: &str) -> bool {
    let first = names.partition_point(|name| name.as_str() < prefix);
    names.get(first).is_some_and(|name| name.starts_with(prefix))
}

/// Whether the task's node has anonymous volumes that its successor will get.
pub(super) fn are_with(state: &State, service: &Service, task: &Task) -> bool {
    let node = task.occupied_node().and_then(|id| state.nodes.get(id));
    are_kept(service)
        && node.is_some_and(|node| {
            has_prefix(node, &AnonymousOwner::of(service).slot_prefix(task.slot))
        })
}

/// The node with the anonymous volumes of the task's slot, unless the task has to leave it.
pub(super) fn home<'a>(state: &'a State, task: &Task) -> Option<&'a Node> {
    let service = state.services.get(&task.service_id).filter(|service| are_kept(service))?;
    holder(state, service, task.slot).filter(|node| can_stay(state, task, node))
}

/// The node whose anonymous volumes of this slot are claimed, or else were used last. Without tasks,
/// a live one wins. A node that has lost them counts too, because the task would start empty anywhere
/// else.
pub(crate) fn holder<'a>(state: &'a State, service: &Service, slot: u64) -> Option<&'a Node> {
    let prefix = AnonymousOwner::of(service).slot_prefix(slot);
    let recorded = last_slots(state, service).remove(&slot);
    let last_use = |node: &&Node| {
        let on_node = state.tasks_of_node(&node.id);
        let of_slot = on_node.filter(|it| it.service_id == service.id && it.slot == slot);
        (
            node.volume_claims.iter().any(|claim| claim.volume.starts_with(&prefix)),
            of_slot.map(|earlier| earlier.meta.created).max(),
            node.status.state != NodeState::Down,
            has_prefix(node, &prefix),
            recorded.as_ref().is_some_and(|id| id.0 == node.id),
        )
    };
    state
        .nodes
        .values()
        .filter(|node| has_prefix(node, &prefix) || has_lost(node, &prefix))
        .max_by_key(last_use)
}

/// Whether a task that no claim holds can still run on this node.
pub(super) fn can_stay(state: &State, task: &Task, node: &Node) -> bool {
    node.status.state != NodeState::Down
        && node.availability != Availability::Drain
        && Filters::of(state, task).requirements.refusal(node).is_none()
}

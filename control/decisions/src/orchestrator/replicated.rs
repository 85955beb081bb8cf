//! Replicated services: a slot for each replica, with one live task in each.
use super::{
    plan::{Plan, SlotId},
    reaper,
    reconcile_slot::{reconcile_slot, waiting_task},
    slots,
    slots::Slots,
    updater,
};
use crate::{
    SpreadDescriptor,
    schedules::label,
    serving::Serving,
    volumes::{anonymous, claimed_node, sole_writers},
};
use shoal_labels::STOPPED;
use shoal_model::{
    MadeBy, Service, State, Task, TaskState,
    bugs::{self, Bug},
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

pub(super) fn reconcile<'a>(plan: &mut Plan<'a>, service: &'a Service, replicas: u64) {
    let mut slots = slots::of(plan, service);
    let replicas = usize::try_from(replicas).unwrap_or(usize::MAX);
    if replicas == 0 {
        plan.record_slots(service);
    }
    for slot_id in surplus(plan.state, service, &slots, replicas) {
        for task in slots.remove(&slot_id).into_iter().flatten() {
            if plan.holders.contains(service, task) {
                plan.change(task, |task| task.desired = TaskState::Remove);
            } else {
                plan.remove(task, "its service was scaled down");
            }
        }
    }
    let mut outdated = Vec::new();
    for (slot_id, tasks) in &slots {
        outdated.extend(reconcile_slot(plan, service, *slot_id, tasks));
    }
    updater::update(plan, service, &slots, outdated);
    reaper::reap(plan, service, &slots);
    let with_files = plan.holders.of_removed_slots();
    if slots.len() >= replicas && label(&service.spec, STOPPED).is_none() {
        for task in with_files.iter().filter(|task| !slots.contains_key(&SlotId::Slot(task.slot))) {
            plan.remove(task, "no slot needs its files");
        }
    }
    let missing = replicas.saturating_sub(slots.len()).min(plan.remaining());
    if missing == 0 {
        return;
    }
    let still_writing = sole_writers::stopping(plan.state, service).into_iter();
    let still_writing = BTreeSet::from_iter(still_writing.map(|task| task.slot));
    // These slots have the current anonymous volumes, files, or a task that a new one has to wait for.
    let mut former = BTreeSet::from_iter(anonymous::last_slots(plan.state, service).into_keys());
    former.extend(&still_writing);
    former.extend(with_files.iter().map(|task| task.slot));
    let others = (1..).filter(|slot| !former.contains(slot));
    let all = former.iter().copied().chain(others).map(SlotId::Slot);
    let twice = |slot_id: &SlotId<'_>| bugs::active(Bug::DoubleSlot) && *slot_id == SlotId::Slot(1);
    let free = all.filter(|slot_id| !slots.contains_key(slot_id) || twice(slot_id));
    for slot_id in free.take(missing) {
        if matches!(slot_id, SlotId::Slot(slot) if still_writing.contains(&slot)) {
            plan.create(service, waiting_task(slot_id, plan.now, MadeBy::Scale));
        } else {
            plan.fill(service, slot_id);
        }
    }
}

/// A slot that scaling down may remove.
struct Candidate<'a> {
    slot_id: SlotId<'a>,
    serving: Serving,
    node_id: Option<&'a str>,
    /// Its node's value for each spread preference.
    branch: Vec<&'a str>,
    /// Its position among the slots of its node or branch. The highest is removed first.
    rank: usize,
}

/// Slots to remove: first those that serve least, then those in the fullest branches of the spread
/// preferences, then those on the nodes with most tasks, then the highest numbers. If one slot stays,
/// it is that on the node with the current copy of its volume.
fn surplus<'a>(
    state: &'a State,
    service: &Service,
    slots: &Slots<'a>,
    replicas: usize,
) -> Vec<SlotId<'a>> {
    if slots.len() <= replicas {
        return Vec::new();
    }
    let wanted = |slot: &[&'a Task]| slots::live(slot).find(|task| !state.awaits_handover(task));
    let placement = service.spec.task_template.as_ref().and_then(|task| task.placement.as_ref());
    let preferences = SpreadDescriptor::all(placement);
    let mut ranked = Vec::from_iter(slots.iter().map(|(slot_id, tasks)| {
        let node_id = wanted(tasks).and_then(|task| task.node_id.as_deref());
        let node = node_id.and_then(|id| state.nodes.get(id));
        let values = preferences.iter().map(|label| node.map_or("", |node| label.value(node)));
        Candidate {
            slot_id: *slot_id,
            // During an update, an older task of the slot may be the one that serves.
            serving: slots::serving(state, tasks),
            node_id,
            branch: values.collect(),
            rank: 0,
        }
    }));
    ranked.sort_by_key(|candidate| Reverse(candidate.serving));
    interleave(&mut ranked, |candidate| candidate.node_id);
    ranked.sort_by_key(|candidate| (Reverse(candidate.serving), candidate.rank, candidate.slot_id));
    // The first preference matters most, so it is applied last.
    for depth in (1..=preferences.len()).rev() {
        interleave(&mut ranked, |candidate| candidate.branch[..depth].to_vec());
    }
    if replicas == 1 {
        let is_with_data = |task: &Task| {
            claimed_node(state, service, task).is_some_and(|n| Some(n) == task.node_id.as_deref())
        };
        ranked.sort_by_cached_key(|candidate| {
            !wanted(&slots[&candidate.slot_id]).is_some_and(is_with_data)
        });
    }
    ranked.into_iter().skip(replicas).map(|candidate| candidate.slot_id).collect()
}

/// Lets the groups take turns among slots that serve alike. Each group keeps its own order.
fn interleave<'a, Group: Ord>(
    candidates: &mut [Candidate<'a>],
    group_of: impl Fn(&Candidate<'a>) -> Group,
) {
    let mut sizes: BTreeMap<Group, usize> = BTreeMap::new();
    for candidate in candidates.iter_mut() {
        let size = sizes.entry(group_of(candidate)).or_default();
        *size += 1;
        candidate.rank = *size;
    }
    candidates.sort_by_key(|candidate| (Reverse(candidate.serving), candidate.rank));
}

#[cfg(test)]
mod tests;

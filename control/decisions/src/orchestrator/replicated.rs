//! Replicated services: a slot for each replica, with one live task in each.
use super::{
    plan::{Plan, SlotId},
    reaper,
    reconcile_slot::reconcile_slot,
    slots,
    slots::Slots,
    updater,
};
use crate::{
    serving::Serving,
    volumes::{anonymous, claimed_node},
};
use shoal_model::{
    Service, State, Task,
    bugs::{self, Bug},
};
use std::{cmp::Reverse, collections::BTreeMap};

pub(super) fn reconcile<'a>(plan: &mut Plan<'a>, service: &'a Service, replicas: u64) {
    let mut slots = slots::of(plan, service);
    let replicas = usize::try_from(replicas).unwrap_or(usize::MAX);
    if replicas == 0 {
        plan.record_slots(service);
    }
    for slot_id in surplus(plan.state, service, &slots, replicas) {
        for task in slots.remove(&slot_id).into_iter().flatten() {
            plan.remove(task, "its service was scaled down");
        }
    }
    let mut outdated = Vec::new();
    for (slot_id, tasks) in &slots {
        outdated.extend(reconcile_slot(plan, service, *slot_id, tasks));
    }
    updater::update(plan, service, &slots, outdated);
    reaper::reap(plan, service, &slots);
    let missing = replicas.saturating_sub(slots.len()).min(plan.remaining());
    if missing == 0 {
        return;
    }
    // These slots have the current anonymous volumes.
    let former = anonymous::last_slots(plan.state, service);
    let others = (1..).filter(|slot| !former.contains_key(slot));
    let all = former.keys().copied().chain(others).map(SlotId::Slot);
    let twice = |slot_id: &SlotId<'_>| bugs::active(Bug::DoubleSlot) && *slot_id == SlotId::Slot(1);
    let free = all.filter(|slot_id| !slots.contains_key(slot_id) || twice(slot_id));
    for slot_id in free.take(missing) {
        plan.fill(service, slot_id);
    }
}

/// Slots to remove: first those that serve least, then those on the nodes with most tasks, then the
/// highest numbers. If one slot stays, it is that on the node with the current copy of its volume.
fn surplus<'a>(
    state: &State,
    service: &Service,
    slots: &Slots<'a>,
    replicas: usize,
) -> Vec<SlotId<'a>> {
    if slots.len() <= replicas {
        return Vec::new();
    }
    let wanted = |slot: &[&'a Task]| slots::live(slot).find(|task| !state.awaits_handover(task));
    let mut order: Vec<(Reverse<Serving>, SlotId<'_>, Option<&str>)> = slots
        .iter()
        .map(|(slot_id, tasks)| {
            // During an update, an older task of the slot may be the one that serves.
            let serving = slots::serving(state, tasks);
            (Reverse(serving), *slot_id, wanted(tasks).and_then(|t| t.node_id.as_deref()))
        })
        .collect();
    order.sort();
    let mut on_node: BTreeMap<Option<&str>, usize> = BTreeMap::new();
    let mut ranked: Vec<(Reverse<Serving>, usize, SlotId<'_>)> = order
        .into_iter()
        .map(|(serving, slot_id, node)| {
            let rank = on_node.entry(node).or_default();
            *rank += 1;
            (serving, *rank, slot_id)
        })
        .collect();
    ranked.sort();
    if replicas == 1 {
        let is_with_data = |task: &Task| {
            claimed_node(state, service, task).is_some_and(|n| Some(n) == task.node_id.as_deref())
        };
        ranked
            .sort_by_cached_key(|(.., slot_id)| !wanted(&slots[slot_id]).is_some_and(is_with_data));
    }
    ranked.into_iter().skip(replicas).map(|(_, _, slot_id)| slot_id).collect()
}

#[cfg(test)]
mod tests;

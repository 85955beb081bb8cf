//! Replicated services: a slot for each replica, with one live task in each.
use super::{
    plan::{Plan, SlotId},
    reaper,
    reconcile_slot::reconcile_slot,
    slots,
    slots::Slots,
    updater,
};
use crate::volumes::{anonymous, claimed_node};
use shoal_model::{
    NodeState, Service, State, Task, TaskState,
    bugs::{self, Bug},
};
use std::collections::BTreeMap;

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

/// Slots to remove: first idle ones, then those on the nodes with most tasks, then the highest
/// numbers. If one slot stays, it is that on the node with the current copy of its volume.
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
    let is_silent = |task: &Task| {
        let node = task.node_id.as_ref().and_then(|id| state.nodes.get(id));
        node.is_some_and(|node| node.status.state == NodeState::Down)
    };
    let idle =
        |t: Option<&Task>| t.is_none_or(|t| t.status.state != TaskState::Running || is_silent(t));
    let mut order: Vec<(bool, SlotId<'_>, Option<&str>)> = slots
        .iter()
        .map(|(slot_id, tasks)| {
            let task = wanted(tasks);
            (idle(task), *slot_id, task.and_then(|t| t.node_id.as_deref()))
        })
        .collect();
    order.sort();
    let mut on_node: BTreeMap<Option<&str>, usize> = BTreeMap::new();
    let mut ranked: Vec<(bool, usize, SlotId<'_>)> = order
        .into_iter()
        .map(|(idle, slot_id, node)| {
            let rank = on_node.entry(node).or_default();
            *rank += 1;
            (idle, *rank, slot_id)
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

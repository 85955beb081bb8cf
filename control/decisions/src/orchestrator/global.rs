//! Global services: one task on each suitable node, including later ones.
use super::{
    plan::{Plan, SlotId, is_invalid},
    reaper,
    reconcile_slot::{reconcile_slot, retire_replaced},
    slots, updater,
};
use crate::filters;
use shoal_model::{
    Availability, Node, NodeState, Privileges, Service, Task, TaskState,
    bugs::{self, Bug},
};

pub(super) fn reconcile<'a>(plan: &mut Plan<'a>, service: &'a Service) {
    let mut slots = slots::of(plan, service);
    let state = plan.state;
    // Tasks are removed with their node.
    let gone = |slot_id: &SlotId<'_>| !matches!(slot_id, SlotId::Node(id) if state.nodes.contains_key(*id));
    for (_, tasks) in slots.extract_if(.., |slot_id, _| gone(slot_id)) {
        tasks.into_iter().for_each(|task| plan.delete(task));
    }
    let mut outdated = Vec::new();
    for node in state.nodes.values() {
        let slot_id = SlotId::Node(&node.id);
        let tasks = slots.get(&slot_id).map(Vec::as_slice).unwrap_or_default();
        if is_invalid(Some(service), node) || !may_run(plan, service, node) {
            if !bugs::active(Bug::KeepOnDrained) {
                slots::live(tasks).for_each(|task| {
                    plan.retire(task, "its node is down, drained or no longer eligible")
                });
            }
        } else if is_on_hold(node) {
            reconcile_paused(plan, tasks);
            retire_replaced(plan, service, tasks);
        } else if tasks.is_empty() {
            if !plan.is_full() && !bugs::active(Bug::SkipNode) {
                plan.fill(service, slot_id);
            }
        } else {
            outdated.extend(reconcile_slot(plan, service, slot_id, tasks));
        }
    }
    updater::update(plan, service, &slots, outdated);
    reaper::reap(plan, service, &slots);
}

/// Whether the service has a task on this node: constraints, platform and grants match.
pub(super) fn may_run<'a>(plan: &mut Plan<'a>, service: &'a Service, node: &Node) -> bool {
    let template = service.spec.task_template.as_ref();
    let platforms =
        template.and_then(|t| t.placement.as_ref()).and_then(|p| p.platforms.as_deref());
    let privileges = template.and_then(|template| Privileges::of(template).ok());
    privileges.is_none_or(|asked| asked.missing_on(node).is_none())
        && filters::platform_fits(platforms.unwrap_or_default(), node)
        && plan.admits(service, node)
}

/// Whether the node keeps its tasks and gets no new ones: it is paused, or down for a short time.
pub(super) fn is_on_hold(node: &Node) -> bool {
    node.availability == Availability::Pause || node.status.state == NodeState::Down
}

/// Keeps running tasks on a paused node, and makes no new ones.
pub(super) fn reconcile_paused(plan: &mut Plan<'_>, slot: &[&Task]) {
    for task in slots::live(slot) {
        if task.status.state.is_terminal() {
            plan.retire(task, "it has ended");
        } else if task.desired == TaskState::Ready {
            plan.start_when_due(task, slot);
        }
    }
}

#[cfg(test)]
mod tests;

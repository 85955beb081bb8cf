//! Rejects tasks that their node may not keep, after its labels or resources changed.
//!
//! The effect is as if the node had rejected the task, and the restart policy of its service
//! applies. Paused nodes keep their tasks, and drained ones lose them anyway.
use super::{handover, plan::Plan, slots};
use crate::volumes::Constraints;
use shoal_model::{
    Availability, Node, Service, State, Task, TaskState,
    bugs::{self, Bug},
};

/// The node of a changed task, if some of its tasks may have to be rejected. Usually that is not
/// so, and the node's other tasks need not be read.
pub(super) fn node_to_check<'a>(plan: &mut Plan<'a>, task: &str) -> Option<&'a str> {
    let state = plan.state;
    let task = state.tasks.get(task)?;
    let id = task.node_id.as_deref()?;
    let stays = state.nodes.get(id).is_some_and(|node| {
        let mut at_rest = || has_room(state, node) && may_keep(plan, task, node);
        node.down_since.is_none() && (node.availability != Availability::Active || at_rest())
    });
    (!stays).then_some(id)
}

/// Whether the reservations of all tasks fit on the node, stopping ones included.
fn has_room(state: &State, node: &Node) -> bool {
    let Some(description) = &node.description else { return true };
    state.load(&node.id).is_none_or(|load| {
        load.nano_cpus <= description.nano_cpus.into()
            && load.memory_bytes <= description.memory_bytes.into()
    })
}

/// Whether the node may keep the task, apart from its resources.
fn may_keep(plan: &mut Plan<'_>, task: &Task, node: &Node) -> bool {
    let service = plan.state.services.get(&task.service_id);
    service.is_none_or(|s| !is_settled(s, task, node) || plan.admits(s, node))
}

/// Rejects tasks whose constraints the node no longer satisfies. If resources do not suffice for
/// all, the oldest tasks stay.
pub(super) fn enforce(plan: &mut Plan<'_>, node: &str) {
    let state = plan.state;
    let Some(node) = state.nodes.get(node) else { return };
    if node.availability != Availability::Active {
        return;
    }
    let mut tasks: Vec<&Task> = state
        .tasks_of_node(&node.id)
        .filter(|t| t.is_assigned() && slots::is_live(t) && !t.status.state.is_terminal())
        .collect();
    tasks.sort_by(|a, b| (a.meta.created, &a.id).cmp(&(b.meta.created, &b.id)));
    let mut free = FreeResources::of(node);
    for task in tasks {
        let may_keep = may_keep(plan, task, node) || bugs::active(Bug::KeepUnsuitable);
        let is_counted = state
            .predecessor(task)
            .is_some_and(|old| old.is_wanted() && handover::shares_room(task, old));
        if !may_keep || !is_counted && !free.take(task) {
            tracing::debug!(
                task = task.id,
                node = node.id,
                reason = if may_keep {
                    "its reservations no longer fit on the node"
                } else {
                    "the node no longer meets its constraints"
                },
                "rejecting a task"
            );
            reject(plan, task);
        }
    }
}

/// Whether the node changed, and not the service. Only then constraints are enforced at once.
/// Changes of the service are the updater's work, and global services check their nodes themselves.
fn is_settled(service: &Service, task: &Task, node: &Node) -> bool {
    let up_to_date = task.spec_version == service.spec_version;
    let is_updating = service
        .update_status
        .as_ref()
        .is_some_and(|status| status.in_progress() || status.is_paused());
    // Nodes change for many reasons. Such a task serves until its successor is prepared.
    let awaits_update = || is_updating && Constraints::of_template(Some(&task.spec)).admit(node);
    !service.mode().is_global()
        && (up_to_date || node.meta.version > service.meta.version && !awaits_update())
}

/// Resources that are not reserved. `None` if the node has not reported any.
struct FreeResources(Option<(i64, i64)>);

impl FreeResources {
    fn of(node: &Node) -> FreeResources {
        FreeResources(node.description.as_ref().map(|d| (d.nano_cpus, d.memory_bytes)))
    }

    /// Subtracts a task's reservations. `false` if they do not fit.
    fn take(&mut self, task: &Task) -> bool {
        let Some((cpus, memory)) = &mut self.0 else { return true };
        let (asked_cpus, asked_memory) = task.reservations();
        let fits = asked_cpus <= *cpus && asked_memory <= *memory;
        if fits {
            *cpus -= asked_cpus;
            *memory -= asked_memory;
        }
        fits
    }
}

fn reject(plan: &mut Plan<'_>, task: &Task) {
    let now = plan.now;
    plan.change_outside_service(task, |t| {
        t.status.state = TaskState::Rejected;
        t.status.since = now;
        t.status.message = "task rejected by constraint enforcer".to_owned();
        t.status.err = "assigned node no longer meets constraints".to_owned();
    });
}

#[cfg(test)]
mod tests;

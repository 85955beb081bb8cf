//! Anonymous volumes that pass from a task to its successor.
//!
//! They are not claimed. Many images declare a `VOLUME` for a mere cache, and their tasks must still
//! leave a node that is down or drained.
use crate::{filters::Filters, schedules::label};
use shoal_labels::{ANONYMOUS, word};
use shoal_model::{Availability, Node, NodeState, Service, State, Task, binds::anonymous_prefix};

pub(crate) fn are_kept(service: &Service) -> bool {
    label(&service.spec, ANONYMOUS).is_some_and(|value| word(value) == "keep")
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
        && node.is_some_and(|node| has_prefix(node, &anonymous_prefix(&service.id, task.slot)))
}

/// The node with the anonymous volumes of the task's slot, unless the task has to leave it.
pub(super) fn home<'a>(state: &'a State, task: &Task) -> Option<&'a Node> {
    let service = state.services.get(&task.service_id).filter(|service| are_kept(service))?;
    holder(state, service, task.slot).filter(|node| can_stay(state, task, node))
}

/// The node whose anonymous volumes of this slot were used last. Without tasks, a live one wins.
/// A node that has lost them counts too, because the task would start empty anywhere else.
pub(crate) fn holder<'a>(state: &'a State, service: &Service, slot: u64) -> Option<&'a Node> {
    let prefix = anonymous_prefix(&service.id, slot);
    let last_use = |node: &&Node| {
        let on_node = state.tasks_of_node(&node.id);
        let of_slot = on_node.filter(|it| it.service_id == service.id && it.slot == slot);
        (
            of_slot.map(|earlier| earlier.meta.created).max(),
            node.status.state != NodeState::Down,
            has_prefix(node, &prefix),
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

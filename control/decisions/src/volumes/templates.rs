//! The volumes and host paths that a mount stands for, if its source has a template.
use super::Constraints;
use crate::needs::template_context;
use shoal_model::{Mode, Node, Service, State, data::DataId, docker::Mount};
use shoal_template::expand;
use std::collections::BTreeSet;

/// The combinations of slot and node that are followed for one mount. Later ones are left out.
const MAX_PLACES: usize = 4_096;

/// What the service's tasks mount, the first slot's data first. A stopped service keeps that slot.
pub(super) fn of_service(state: &State, service: &Service, mount: &Mount) -> Vec<DataId> {
    let Some(written) = DataId::of_mount(mount) else { return Vec::new() };
    if !written.is_template() {
        return vec![written];
    }
    let slots = match service.mode() {
        Mode::Replicated { replicas } => 1..=replicas.max(1),
        Mode::ReplicatedJob { total, .. } => 0..=total.saturating_sub(1),
        Mode::Global | Mode::GlobalJob => 0..=0,
    };
    let mut nodes = vec![None];
    if service.mode().is_global() || written.as_str().contains(".Node") {
        let constraints = Constraints::of(service);
        nodes = state.nodes.values().filter(|node| constraints.admit(node)).map(Some).collect();
    }
    if nodes.is_empty() {
        return Vec::new();
    }
    let places = slots.flat_map(|slot| nodes.iter().map(move |node| (slot, *node)));
    let mut seen = BTreeSet::new();
    let mut all = Vec::new();
    for (slot, node) in places.take(MAX_PLACES) {
        if let Some(data) = of_task(service, &written, slot, node)
            && seen.insert(data.clone())
        {
            all.push(data);
        }
    }
    all
}

/// What the task of this slot mounts on this node. `None` if no other task can get the same name, or
/// if the template fails, in which case no task starts.
pub(crate) fn of_task(
    service: &Service,
    written: &DataId,
    slot: u64,
    node: Option<&Node>,
) -> Option<DataId> {
    if !written.is_template() {
        return Some(written.clone());
    }
    let mut context = template_context(service, node);
    // A task without a slot has its node's id there.
    context.task_slot =
        if service.mode().is_global() { context.node_id.clone() } else { slot.to_string() };
    let [first, second] = ["a", "b"].map(|task| {
        task.clone_into(&mut context.task_id);
        task.clone_into(&mut context.task_name);
        expand("a mount", written, &context).ok()
    });
    if first != second {
        return None;
    }
    first.map(DataId::from)
}

//! Places tasks whose predecessor runs until they are prepared or, with `start-first`, have started.
//!
//! The predecessor is about to leave, so it does not count towards the spread. Its ports and
//! reservations stay taken for every task except its own successor.
use super::{Call, WaitingGroup, group::Group};
use crate::{
    filters::{Filters, load_for},
    volumes::Placement,
};
use shoal_model::{State, Task, TaskState};
use std::collections::BTreeSet;

impl<'a> Call<'a> {
    /// Must come before the first placement, because ranks may only get worse from then on.
    pub(super) fn discount_predecessors(&mut self, groups: &[WaitingGroup<'a>]) {
        let state = self.state;
        let mut seen = BTreeSet::new();
        for group in groups {
            let is_updated = state
                .services
                .get(group.service)
                .is_some_and(|service| service.update_status.is_some());
            if !is_updated || !seen.insert(group.service) {
                continue;
            }
            let service = self.entries.service_index(state, group.service, group.tasks.len());
            for node in leaving(state, group.service).into_iter().filter_map(Task::occupied_node) {
                if let Some(node_index) = self.entries.find(node) {
                    self.entries.discount(node_index, service);
                }
            }
        }
    }

    /// Gives a task its predecessor's room if its volumes or its group want it on that node, and none
    /// of their nodes has other room.
    pub(super) fn stays_in_place(
        &mut self,
        task: &'a Task,
        placement: &Placement<'a>,
        group: &mut Group<'a>,
    ) -> bool {
        let (Placement::On(nodes, _) | Placement::Preferably(nodes)) = placement else {
            return false;
        };
        let home = self.state.predecessor(task).and_then(Task::occupied_node);
        home.is_some_and(|home| nodes.iter().any(|node| node.id == home))
            && self.best_of(nodes, group).is_none()
            && self.assign_in_place(task)
    }

    /// Assigns a task to its predecessor's node, if it fits there once the predecessor has ended.
    pub(super) fn assign_in_place(&mut self, task: &'a Task) -> bool {
        let state = self.state;
        // A task that may already start has to wait until the room is really free.
        let Some(old) = state.predecessor(task).filter(|old| old.is_wanted()) else { return false };
        let Some(node_index) = old.occupied_node().and_then(|id| self.entries.find(id)) else {
            return false;
        };
        let service = self.entries.service_index(state, &task.service_id, 1);
        let (node, load) = self.entries.get(node_index);
        let is_allowed = task.node_id.is_some() || self.volumes.placement(task).allows(node);
        let filters = Filters::of(state, task);
        let replicas = || self.entries.replicas(service, node_index).saturating_sub(1);
        let refusal = filters.refusal(node, &load_for(state, task, node, load), replicas);
        if self.is_full() || !is_allowed || refusal.is_some() {
            return false;
        }
        tracing::debug!(
            task = task.id,
            node = node.id,
            hostname = node.hostname(),
            reason = "it only fits in the place of its predecessor",
            "assigning a task to a node"
        );
        self.assign(task, node_index, service, &filters, "scheduler assigned task to node");
        self.volumes.place(task, node);
        self.in_place.insert(&task.id);
        true
    }
}

/// The tasks of a service that are still wanted, but have a successor.
fn leaving<'a>(state: &'a State, service: &str) -> Vec<&'a Task> {
    let mut wanted =
        Vec::from_iter(state.tasks_of_service(service).filter(|task| task.is_wanted()));
    let mut leaving = Vec::from_iter(wanted.iter().filter_map(|task| state.predecessor(task)));
    // With `start-first`, a successor does not name its predecessor, and only shares its slot. The
    // tasks of a global service have no slots.
    wanted.retain(|task| task.slot != 0);
    wanted
        .sort_by_key(|task| (task.slot, task.meta.created, task.status.state < TaskState::Running));
    let pairs = wanted.array_windows().filter(|[older, newer]| older.slot == newer.slot);
    leaving.extend(pairs.map(|[older, _]| *older));
    leaving.retain(|task| task.is_wanted());
    leaving.sort_by_key(|task| &task.id);
    leaving.dedup_by_key(|task| &task.id);
    leaving
}

//! Rows of secrets and configs. A node has those of its tasks, from their assignment until their
//! end.
use super::{DependencyKey, OwnRow, Tables, TaskEntry, decrement};
use shoal_model::{
    RowKey, State,
    bugs::{self, Bug},
};

impl Tables {
    /// Updates the number of tasks on a node that need a secret or config.
    pub(super) fn count_needed(&mut self, state: &State, before: &TaskEntry, now: &TaskEntry) {
        if before.node == now.node && before.needs == now.needs {
            return;
        }
        // Additions come first, so that a secret is not removed and sent again when a successor
        // uses it, too.
        if let Some(node) = &now.node {
            for needed in &now.needs {
                *self.node(node).needs.entry(needed.clone()).or_default() += 1;
                self.update_dependency_row(state, node, needed);
                if bugs::active(Bug::SendAllSecrets) {
                    let nodes: Vec<String> = self.nodes.keys().cloned().collect();
                    nodes.iter().for_each(|node| self.update_dependency_row(state, node, needed));
                }
            }
        }
        if let Some(node) = &before.node {
            for needed in &before.needs {
                let needs = &mut self.node(node).needs;
                decrement(needs, needed);
                if bugs::active(Bug::RemoveSharedSecret) {
                    needs.remove(needed);
                }
                self.update_dependency_row(state, node, needed);
            }
        }
    }

    /// A secret or a config was created, relabelled, or removed while tasks still use it.
    pub(super) fn update_dependency(&mut self, state: &State, needed: &DependencyKey) {
        // This is rare: one in use by a service cannot be removed.
        let needing = self.nodes.iter().filter(|(_, node)| node.needs.contains_key(needed));
        let needing: Vec<String> = needing.map(|(id, _)| id.clone()).collect();
        for node in needing {
            self.update_dependency_row(state, &node, needed);
        }
    }

    fn update_dependency_row(&mut self, state: &State, node: &str, needed: &DependencyKey) {
        let version = self.version;
        let (kind, id) = needed;
        let there = state.dependencies(*kind).contains_key(id);
        let of_node = self.node(node);
        let key = RowKey::Dependency(*kind, id.clone());
        let kept = bugs::active(Bug::KeepSecret) && of_node.own_rows.version_of(&key).is_some();
        let needs = of_node.needs.contains_key(needed) || bugs::active(Bug::SendAllSecrets);
        let row = (there && (needs || kept)).then_some(OwnRow::Dependency);
        if of_node.own_rows.set(version, key, row) {
            self.mark_node_affected(node);
        }
    }
}

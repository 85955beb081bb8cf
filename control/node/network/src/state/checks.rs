//! Applies the results of readiness checks to the node's table.
use super::NodeState;
use crate::checks::{CheckingNodes, KnownResults, ResultUpdate, unserved};
use shoal_model::{
    NodeTable,
    checks::{NodeResults, ResultReport, ResultVersion},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The data plane's part in readiness checks.
pub(crate) struct CheckState {
    pub(crate) known: KnownResults,
    /// The results of this node's own tasks.
    pub(crate) own: ResultReport,
    /// The nodes whose results this node needs.
    pub(crate) nodes: CheckingNodes,
    /// IDs of the services whose tasks are all withdrawn.
    pub(crate) unserved: BTreeSet<String>,
    /// Rises whenever one of the last three fields may have changed.
    pub(crate) changes: u64,
}

impl CheckState {
    /// `known` is what an earlier daemon has saved, and `clock` the time of day in microseconds.
    pub(crate) fn new(known: KnownResults, node: &str, clock: u64) -> CheckState {
        let version = next_version(known.version_of(node), clock);
        CheckState {
            own: ResultReport { version, results: known.of_node(node) },
            known,
            nodes: CheckingNodes::default(),
            unserved: BTreeSet::new(),
            changes: 0,
        }
    }

    /// Returns a manager's table with the known results, and notes whose results it needs.
    pub(super) fn handle_table(&mut self, table: &NodeTable, node: &str) -> NodeTable {
        self.nodes = self.known.needs(table, node);
        let table = self.known.applied_to(table);
        self.unserved = unserved(&table);
        self.changes += 1;
        table
    }

    pub(crate) fn has_results(&self) -> bool {
        !self.known.is_empty()
    }
}

/// Follows the clock, because a reboot loses the saved version. If the clock was also set back,
/// other nodes accept the lower version once they have fetched it directly.
fn next_version(previous: ResultVersion, clock: u64) -> ResultVersion {
    ResultVersion(clock.max(previous.0.saturating_add(1)))
}

impl NodeState {
    /// Changes the results of this node's tasks. `clock` as in [`CheckState::new`].
    pub(crate) fn handle_own_results(&mut self, change: impl FnOnce(&mut NodeResults), clock: u64) {
        let own = &mut self.checks.own;
        own.version = next_version(own.version, clock);
        change(&mut own.results);
        own.results.retain(|task, _| self.local.contains_key(task));
        self.checks.known.handle_report(&self.node.node_id, own.clone());
        self.apply_results();
    }

    /// Takes changes of other nodes' results, by node ID.
    pub(crate) fn handle_node_results(&mut self, updates: BTreeMap<String, ResultUpdate>) {
        for (node, update) in updates {
            self.checks.known.handle_update(&node, update);
        }
        self.apply_results();
    }

    /// Takes the services whose results of Traefik's checks this node's proxy needs.
    pub(crate) fn handle_route_checks(&mut self, services: BTreeSet<String>) {
        self.checks.known.routed = services;
        self.apply_results();
    }

    /// Drops the results of nodes that are neither needed nor followed. An open stream would not
    /// repeat its results if they were needed again.
    pub(crate) fn handle_followed_nodes(&mut self, is_followed: impl Fn(&str) -> bool) {
        // Before the first table, any saved result may be needed.
        if self.generation == 0 {
            return;
        }
        let needed = &self.checks.nodes.peers;
        self.checks.known.retain_nodes(|node| {
            node == self.node.node_id || needed.contains_key(node) || is_followed(node)
        });
    }

    fn apply_results(&mut self) {
        self.checks.known.forget_former_primaries(&self.table);
        let table = self.checks.handle_table(&self.table, &self.node.node_id);
        if table != *self.table {
            self.table = Arc::new(table);
            self.request_tables();
        }
    }
}

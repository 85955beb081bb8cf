//! Assignments of all nodes as rows, updated with the state.
//!
//! [`Tables::update`] processes only changed objects, and encodes a row once for all nodes that get
//! it. The initial pass over a cluster can be divided: [`Tables::follow`]. [`Tables::difference`]
//! returns the changed rows of a node: its own, and those of its networks. The cost depends on the
//! change, not on the size of the cluster.
mod backlog;
mod dependencies;
mod difference;
mod follow;
mod recent;
mod rows;
mod versioned_rows;

use backlog::Backlog;
pub use follow::Touched;

use crate::relays::Reach;
pub use difference::{EncodedDifference, Subscriber};
use recent::Recent;
use shoal_model::{
    ALL_NODES, ContainerAttachment, DependencyKind, Grace, PeerRow, Row, RowKey, docker::TaskSpec,
};
use std::{
    borrow::Borrow,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
pub use versioned_rows::{CHUNK_SIZE, EncodedRows};
use versioned_rows::{VersionedRows, write};

/// The rows of a cluster at a version of its state.
///
/// Call `update` first, then `difference` for each node.
#[derive(Debug, Default)]
pub struct Tables {
    version: u64,
    /// Version of the last full pass. Nodes with an older one get the full assignment.
    origin: u64,
    /// Remaining objects of the initial pass.
    backlog: Option<Backlog>,
    ingress: Option<String>,
    data_path_port: Option<u16>,
    nodes: BTreeMap<String, NodeRows>,
    /// By id; [`ALL_NODES`] is the section with all nodes.
    networks: BTreeMap<String, NetworkRows>,
    services: BTreeMap<String, ServiceEntry>,
    /// IDs of the services with an exit. Their rows follow the nodes and the floating IPs.
    with_exit: BTreeSet<String>,
    tasks: BTreeMap<String, TaskEntry>,
    /// Number of nodes with each reach.
    reaches: BTreeMap<Reach, usize>,
    /// These nodes get [`ALL_NODES`], and are peers on the routing mesh's network, which all nodes get.
    relays: BTreeSet<String>,
    /// Recently changed networks.
    recent: Recent,
    /// Nodes that the present update affects.
    affected: AffectedNodes,
}

#[derive(Debug, Default)]
struct AffectedNodes {
    all: bool,
    /// Whether nothing but its list of subnets may have changed on the routing mesh's network.
    only_subnets: bool,
    nodes: BTreeSet<String>,
    /// All nodes on these networks.
    networks: BTreeSet<String>,
}

#[derive(Debug)]
struct NodeRows {
    /// The node's own settings.
    rows: VersionedRows,
    /// Its tasks and their secrets and configs. They are encoded when they are sent: a task's row
    /// contains the whole specification and is sent once, and secrets are not copied for each node.
    own_rows: VersionedRows<OwnRow>,
    /// Number of tasks here that use a secret or config.
    needs: BTreeMap<DependencyKey, usize>,
    /// Number of tasks and single containers here on each network, without ended ones.
    joined: BTreeMap<String, usize>,
    /// Version at which its set of networks last changed.
    membership_version: u64,
    /// Number of announced tasks and single containers here on each network. On these networks it
    /// is a peer.
    announced_on: BTreeMap<String, usize>,
    /// Its row for peers.
    peer: Option<PeerRow>,
    reach: Option<Reach>,
    is_relay: bool,
    /// Its single containers when it was last processed.
    attachments: Vec<ContainerAttachment>,
    down: bool,
    /// While its state is `Down`: its grace, which decides whether its tasks are backends.
    silence: Option<Option<Grace>>,
}

/// Data of a row that is encoded when it is sent: enough to detect a change.
#[derive(Clone, Debug)]
enum OwnRow {
    Task {
        digest: u64,
        spec: Arc<TaskSpec>,
    },
    /// Secrets and configs never change.
    Dependency,
}

impl PartialEq for OwnRow {
    fn eq(&self, other: &OwnRow) -> bool {
        match (self, other) {
            (OwnRow::Task { digest, spec }, OwnRow::Task { digest: other, spec: others }) => {
                digest == other && (Arc::ptr_eq(spec, others) || spec == others)
            }
            (OwnRow::Dependency, OwnRow::Dependency) => true,
            _ => false,
        }
    }
}

/// Kind and id of a secret or config.
type DependencyKey = (DependencyKind, String);

#[derive(Debug)]
struct NetworkRows {
    rows: VersionedRows,
    /// Nodes with a running task on it. Empty for [`ALL_NODES`].
    nodes: BTreeSet<String>,
}

impl NetworkRows {
    fn at(version: u64) -> NetworkRows {
        NetworkRows { rows: VersionedRows::at(version), nodes: BTreeSet::new() }
    }
}

#[derive(Debug, Default)]
struct ServiceEntry {
    /// Networks on which it has a row.
    networks: BTreeSet<String>,
    /// Number of its announced tasks on each network.
    members: BTreeMap<String, usize>,
    /// What the rows of its tasks depend on: its name, its labels, and whether it has one task.
    of_tasks: (String, BTreeMap<String, String>, bool),
}

/// The task when it was last processed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct TaskEntry {
    service: String,
    node: Option<String>,
    /// Networks on which it has a row.
    announced: Vec<String>,
    /// Networks that its node joins because of it.
    joined: Vec<String>,
    /// Secrets and configs that its node needs because of it.
    needs: Vec<DependencyKey>,
}

/// The removal of a task as a backend: the tables without it, and the nodes that need them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackendRemoval {
    /// First generation in which no table has the task as a backend.
    pub generation: u64,
    /// Nodes whose tables contain the task, except those that are down.
    pub nodes: BTreeSet<String>,
}

impl Tables {
    /// Version of the state they were made from.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Sets or removes a row on a network. Rows on a removed network are not set, because nodes
    /// remove them with the network's own row.
    fn set_on_network(&mut self, id: &str, key: RowKey, row: Option<&Row>) {
        let there = |n: &NetworkRows| n.rows.version_of(&RowKey::Network(id.to_owned())).is_some();
        let there = self.networks.get(id).is_some_and(there);
        self.set_of_network(id, key, row.filter(|_| there));
    }

    fn set_of_network(&mut self, id: &str, key: RowKey, row: Option<&Row>) {
        let version = self.version;
        if self.network(id).rows.put(version, key, row.map(write)) {
            self.mark_network_affected(id);
        }
    }

    fn mark_network_affected(&mut self, id: &str) {
        if !self.affected.networks.contains(id) {
            self.affected.networks.insert(id.to_owned());
        }
    }

    fn mark_node_affected(&mut self, id: &str) {
        if !self.affected.nodes.contains(id) {
            self.affected.nodes.insert(id.to_owned());
        }
    }

    /// When a stopping task was removed as a backend, and which nodes must apply that.
    pub fn backend_removal(&self, task: &str) -> BackendRemoval {
        // Before `origin`, nodes may have tables of another leader with the task in them.
        let mut removal = BackendRemoval { generation: self.origin, nodes: BTreeSet::new() };
        let Some(known) = self.tasks.get(task) else { return removal };
        for id in &known.announced {
            let Some(network) = self.networks.get(id) else { continue };
            let key = RowKey::Member { network: id.clone(), task: task.to_owned() };
            let version = network.rows.version_of(&key).unwrap_or(0);
            removal.generation = removal.generation.max(version);
            if self.ingress.as_ref() == Some(id) {
                removal.nodes.extend(self.nodes.keys().cloned());
            } else {
                removal.nodes.extend(network.nodes.iter().cloned());
            }
        }
        removal.nodes.retain(|id| self.nodes.get(id).is_some_and(|node| !node.down));
        removal
    }

    /// Nodes that are up and have this node as a peer. One may come several times.
    pub fn peers_of<'a>(&'a self, node: &'a str) -> impl Iterator<Item = &'a String> {
        let networks = self.nodes.get(node).into_iter().flat_map(|n| n.announced_on.keys());
        let on_mesh = networks.clone().any(|id| self.ingress.as_ref() == Some(id));
        let all = self.nodes.keys().take(if on_mesh { usize::MAX } else { 0 });
        let sharing = networks.filter_map(|id| self.networks.get(id)).flat_map(|on| &on.nodes);
        let is_up =
            |id: &str| self.nodes.get(id).is_some_and(|node| !node.down && node.silence.is_none());
        sharing.chain(all).chain(&self.relays).filter(move |id| *id != node && is_up(id))
    }

    fn node(&mut self, id: &str) -> &mut NodeRows {
        let version = self.version;
        self.nodes.entry(id.to_owned()).or_insert_with(|| NodeRows {
            rows: VersionedRows::at(version),
            own_rows: VersionedRows::at(version),
            needs: BTreeMap::new(),
            joined: BTreeMap::new(),
            membership_version: version,
            announced_on: BTreeMap::new(),
            peer: None,
            reach: None,
            is_relay: false,
            attachments: Vec::new(),
            down: true,
            silence: None,
        })
    }

    fn network(&mut self, id: &str) -> &mut NetworkRows {
        let version = self.version;
        self.networks.entry(id.to_owned()).or_insert_with(|| NetworkRows::at(version))
    }

    /// Removes a node without rows.
    fn remove_empty_node(&mut self, id: &str) {
        let nothing = |n: &NodeRows| {
            n.rows.is_empty()
                && n.own_rows.is_empty()
                && n.joined.is_empty()
                && n.announced_on.is_empty()
        };
        if self.nodes.get(id).is_some_and(nothing) {
            self.nodes.remove(id);
        }
    }

    /// Removes a network without rows.
    fn remove_empty_network(&mut self, id: &str) {
        let nothing = |n: &NetworkRows| n.rows.is_empty() && n.nodes.is_empty();
        if id != ALL_NODES && self.networks.get(id).is_some_and(nothing) {
            self.networks.remove(id);
        }
    }
}

/// Decrements a count. Returns whether it became zero.
fn decrement<K, Q>(counts: &mut BTreeMap<K, usize>, key: &Q) -> bool
where
    K: Borrow<Q> + Ord,
    Q: Ord + ?Sized,
{
    let Some(count) = counts.get_mut(key) else { return false };
    *count = count.saturating_sub(1);
    let last = *count == 0;
    if last {
        counts.remove(key);
    }
    last
}

#[cfg(test)]
mod tests;

//! Assignments as rows, so that only changed rows are sent.
//!
//! A row belongs to a node (its own settings and tasks) or to a section that many nodes share. A
//! section is a network (services and tasks there, and their nodes) or the list of all nodes. The
//! manager keeps the rows of a section once for all nodes that get them. A node builds its
//! [`NodeAssignment`] from its rows.
mod table;
mod wire;

use crate::{
    assignment::{AssignedTask, NodeAssignment, TableNetwork},
    dependency::{DependencyKind, Payload},
    objects::NetAddresses,
    task::PublishedPort,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hasher as _},
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};
pub use wire::UnreadableRow;

/// Key of a row.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum RowKey {
    /// The node's own settings.
    Node,
    /// A peer.
    Peer {
        /// Id of a network with tasks of the peer, or [`ALL_NODES`].
        network: String,
        /// Node id.
        node: String,
    },
    /// A network, by id, or [`ALL_NODES`]. Removing it removes its whole section.
    Network(String),
    /// A service on a network.
    Service {
        /// Network id.
        network: String,
        /// Service id.
        service: String,
    },
    /// A task on a network.
    Member {
        /// Network id.
        network: String,
        /// Task id.
        task: String,
    },
    /// A task of the node itself, by id.
    Task(String),
    /// A secret or a config used by tasks of the node, by id.
    Dependency(DependencyKind, String),
}

/// A row.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Row {
    /// The node's own settings.
    Node {
        /// Its own overlay address. `None` until allocated.
        overlay: Option<Ipv4Addr>,
        /// UDP port of the overlay on this node.
        data_path_port: u16,
        /// Whether a label forbids this node to relay other nodes' packets.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        no_relay: bool,
    },
    /// A peer.
    Peer(PeerRow),
    /// A network.
    Network(TableNetwork),
    /// A service on a network.
    Service(ServiceRow),
    /// A task on a network.
    Member(MemberRow),
    /// A task of the node itself.
    Task(Box<AssignedTask>),
    /// A secret or a config used by tasks of the node.
    Dependency(Arc<Payload>),
}

/// The section with all nodes as peers. Nodes with tasks on the routing mesh's network get it,
/// because every node may send to them.
pub const ALL_NODES: &str = "";

/// A node as a peer. The addresses of its tasks are rows of their own. All nodes of a section get
/// the same rows, so a node also gets its own.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PeerRow {
    /// Network id, or [`ALL_NODES`].
    pub network_id: String,
    /// Id.
    pub node_id: String,
    /// Host name.
    pub hostname: String,
    /// WireGuard public key, base64.
    pub public_key: String,
    /// Address and port of its WireGuard.
    pub endpoint: SocketAddr,
    /// Its overlay address.
    pub overlay: Ipv4Addr,
    /// Whether its tunnel accepts AES-256-GCM.
    #[serde(default)]
    pub accepts_aes: bool,
    /// Where it tells which connections are its proxy's. `None`: it has reported no address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain_addr: Option<SocketAddr>,
    /// Its WireGuard in the other address family, if the host has both.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_endpoints: Vec<SocketAddr>,
    /// Its advertised control port, if it is a manager.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control_port: Option<u16>,
    /// Whether a label forbids it to relay other nodes' packets.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_relay: bool,
}

/// A service on a network.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ServiceRow {
    /// Network id.
    pub network_id: String,
    /// Id.
    pub id: String,
    /// Name.
    pub name: String,
    /// Ports that are published at all addresses, the same on every network.
    pub ports: Vec<PublishedPort>,
    /// Its virtual address on this network, if it has one.
    pub vip: Option<NetAddresses>,
    /// Its network options ([`crate::node_options`]).
    #[serde(default)]
    pub options: BTreeMap<String, String>,
}

/// A task on a network.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemberRow {
    /// Its service, which may be removed already.
    pub service_id: String,
    /// Id.
    pub id: String,
    /// Container name.
    pub name: String,
    /// Further names in DNS.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub host_names: Vec<String>,
    /// Slot.
    pub slot: u64,
    /// Node it runs on.
    pub node_id: String,
    /// Whether it is a backend.
    pub serving: bool,
    /// Whether its container has ended.
    #[serde(default)]
    pub ended: bool,
    /// Its addresses on this network.
    pub at: NetAddresses,
}

impl RowKey {
    /// Its section: a network's id, or [`ALL_NODES`]. `None`: it belongs to one node.
    pub fn section(&self) -> Option<&str> {
        match self {
            RowKey::Node | RowKey::Task(_) | RowKey::Dependency(..) => None,
            RowKey::Network(network)
            | RowKey::Peer { network, .. }
            | RowKey::Service { network, .. }
            | RowKey::Member { network, .. } => Some(network),
        }
    }
}

impl Row {
    /// Its key.
    pub fn key(&self) -> RowKey {
        match self {
            Row::Node { .. } => RowKey::Node,
            Row::Peer(peer) => {
                RowKey::Peer { network: peer.network_id.clone(), node: peer.node_id.clone() }
            }
            Row::Network(network) => RowKey::Network(network.id.clone()),
            Row::Service(row) => {
                RowKey::Service { network: row.network_id.clone(), service: row.id.clone() }
            }
            Row::Member(row) => {
                RowKey::Member { network: row.at.network_id.clone(), task: row.id.clone() }
            }
            Row::Task(assigned) => RowKey::Task(assigned.task.id.clone()),
            Row::Dependency(payload) => RowKey::Dependency(payload.kind, payload.id.clone()),
        }
    }
}

/// Digest of an encoded row. The digest of several rows is the sum of theirs, so that it can be
/// updated. It detects differences and is no protection against manipulation.
pub fn row_digest(written: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(written);
    hasher.finish()
}

/// The difference between two assignments of a node.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Difference {
    /// Generation to which it is applied. `None`: it is the full assignment.
    pub base: Option<u64>,
    /// Generation after it.
    pub generation: u64,
    /// For a full assignment: sections that the node keeps. All others are removed.
    pub kept: Vec<String>,
    /// Rows to remove, before the others are inserted.
    pub gone: Vec<RowKey>,
    /// Rows to insert or replace.
    pub rows: Vec<Row>,
}

/// The difference does not match the present generation. The node must request the full assignment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the update is based on generation {base}, but generation {present} is current")]
pub struct WrongBase {
    /// Generation the difference is for.
    pub base: u64,
    /// Present generation.
    pub present: u64,
}

/// All rows of a node.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Rows {
    generation: u64,
    rows: BTreeMap<Arc<RowKey>, Arc<Row>>,
    builder: table::TableBuilder,
}

impl Rows {
    /// Applies a difference, completely or not at all.
    ///
    /// # Errors
    ///
    /// If it is for another generation.
    pub fn apply(&mut self, difference: Difference) -> Result<(), WrongBase> {
        let kept: BTreeSet<&str> = difference.kept.iter().map(String::as_str).collect();
        match difference.base {
            None => self.retain(|key| key.section().is_some_and(|s| kept.contains(s))),
            Some(base) if base == self.generation => {}
            Some(base) => return Err(WrongBase { base, present: self.generation }),
        }
        self.generation = difference.generation;
        for key in difference.gone {
            match &key {
                RowKey::Network(gone) => self.retain(|key| key.section() != Some(gone)),
                _ => self.remove(&key),
            }
        }
        for row in difference.rows {
            let (key, row) = (Arc::new(row.key()), Arc::new(row));
            self.remove(&key);
            self.builder.add(&key, &row);
            self.rows.insert(key, row);
        }
        self.builder.update(&self.rows);
        Ok(())
    }

    fn remove(&mut self, key: &RowKey) {
        if let Some(row) = self.rows.remove(key) {
            self.builder.remove(key, &row);
        }
    }

    fn retain(&mut self, stays: impl Fn(&RowKey) -> bool) {
        for (key, row) in self.rows.extract_if(.., |key, _| !stays(key)) {
            self.builder.remove(&key, &row);
        }
    }

    /// Digests of all sections.
    pub fn sections(&self) -> BTreeMap<&str, u64> {
        let mut sections: BTreeMap<&str, u64> = BTreeMap::new();
        for (key, row) in &self.rows {
            let Some(section) = key.section() else { continue };
            let sum = sections.entry(section).or_default();
            // These are the bytes that the manager sent, if both have the same version of the
            // program.
            *sum = sum.wrapping_add(row_digest(&row.write()));
        }
        sections
    }

    /// Number of rows.
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// The assignment, everything in order of ids.
    pub fn assignment(&self) -> NodeAssignment {
        let (mut tasks, mut dependencies) = (Vec::new(), Vec::new());
        for (_, row) in self.rows.range(RowKey::Task(String::new())..) {
            match &**row {
                Row::Task(task) => tasks.push((**task).clone()),
                Row::Dependency(payload) => dependencies.push(Arc::clone(payload)),
                _ => {}
            }
        }
        let table = self.builder.table.clone();
        NodeAssignment { generation: self.generation, tasks, dependencies, table }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(network: &str, task: &str, node: &str) -> Row {
        Row::Member(MemberRow {
            service_id: "s".into(),
            id: task.into(),
            name: format!("web.1.{task}"),
            host_names: vec![],
            slot: 1,
            node_id: node.into(),
            serving: true,
            ended: false,
            at: NetAddresses {
                network_id: network.into(),
                v4: [10, 0, 1, 7].into(),
                v6: None,
                aliases: vec![],
            },
        })
    }

    fn service(network: &str) -> Row {
        Row::Service(ServiceRow {
            network_id: network.into(),
            id: "s".into(),
            name: "web".into(),
            ports: vec![],
            vip: None,
            options: BTreeMap::new(),
        })
    }

    fn whole(generation: u64, rows: Vec<Row>) -> Difference {
        Difference { base: None, generation, gone: vec![], rows, kept: vec![] }
    }

    #[test]
    fn rows_of_a_task_on_two_networks_are_one_task_and_its_nodes_sources() {
        let peer = |network: &str, node: &str, host: u8| {
            Row::Peer(PeerRow {
                network_id: network.into(),
                node_id: node.into(),
                hostname: "h".into(),
                public_key: "k".into(),
                endpoint: "192.0.2.1:1".parse().unwrap(),
                overlay: [10, 0, 0, host].into(),
                accepts_aes: true,
                drain_addr: None,
                other_endpoints: Vec::new(),
                control_port: None,
                no_relay: false,
            })
        };
        let own =
            Row::Node { overlay: Some([10, 0, 0, 1].into()), data_path_port: 7, no_relay: false };
        let mut all = vec![own, peer("a", "n1", 1), peer("a", "n2", 2), peer("b", "n2", 2)];
        all.extend(["a", "b"].map(service));
        all.extend(["a", "b"].map(|network| member(network, "t", "n2")));
        let mut rows = Rows::default();
        rows.apply(whole(3, all)).unwrap();
        let table = rows.assignment().table;
        assert_eq!(table.services.len(), 1);
        assert_eq!(table.services[0].tasks[0].networks.len(), 2);
        let peers: Vec<&str> = table.peers.iter().map(|peer| peer.node_id.as_str()).collect();
        assert_eq!(peers, ["n2"], "once, and not the node itself");
        assert_eq!(table.peers[0].allowed_ips.len(), 3);
    }

    #[test]
    fn a_network_goes_with_everything_on_it() {
        let mut rows = Rows::default();
        rows.apply(whole(3, vec![service("a"), service("b"), member("a", "t", "n")])).unwrap();
        let gone = vec![RowKey::Network("a".into())];
        let gone = Difference { base: Some(3), generation: 4, gone, ..Difference::default() };
        rows.apply(gone).unwrap();
        assert_eq!(rows.len(), 1);
    }

    #[test]
    fn a_whole_keeps_the_sections_it_names_and_forgets_the_rest() {
        let mut rows = Rows::default();
        rows.apply(whole(3, vec![service("a"), service("b"), member("b", "t", "n")])).unwrap();
        let before: BTreeMap<String, u64> =
            rows.sections().into_iter().map(|(name, sum)| (name.to_owned(), sum)).collect();
        assert_eq!(before.keys().collect::<Vec<_>>(), ["a", "b"]);
        let kept = vec!["b".to_owned()];
        rows.apply(Difference { kept, ..whole(9, vec![service("c")]) }).unwrap();
        let after = rows.sections();
        assert_eq!(after.keys().collect::<Vec<_>>(), [&"b", &"c"]);
        assert_eq!(after["b"], before["b"]);
        assert_eq!(rows.generation, 9);
    }

    #[test]
    fn a_section_s_digest_is_that_of_its_rows_as_they_are_sent() {
        let mut rows = Rows::default();
        let all = vec![member("a", "t", "n"), service("a")];
        let written: Vec<Vec<u8>> = all.iter().map(Row::write).collect();
        rows.apply(whole(3, all)).unwrap();
        let sum = row_digest(&written[0]).wrapping_add(row_digest(&written[1]));
        assert_eq!(rows.sections(), BTreeMap::from([("a", sum)]));
    }

    #[test]
    fn a_difference_to_another_generation_changes_nothing() {
        let mut rows = Rows::default();
        rows.apply(whole(3, vec![service("a")])).unwrap();
        let late = Difference { base: Some(2), generation: 5, ..Difference::default() };
        assert_eq!(rows.apply(late), Err(WrongBase { base: 2, present: 3 }));
        assert_eq!((rows.generation, rows.len()), (3, 1));
    }
}

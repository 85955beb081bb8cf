//! Whose results a node needs, and how urgently. Pure.
use super::KnownResults;
use shoal_decisions::traffic::Pool;
use shoal_model::NodeTable;
use std::{collections::BTreeMap, net::SocketAddr};

/// The nodes that run the checked tasks of this node's table.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CheckingNodes {
    /// The other nodes, by ID.
    pub peers: BTreeMap<String, CheckingNode>,
    /// Whether this node runs a checked task.
    pub includes_own: bool,
}

/// Another node that runs a checked task.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CheckingNode {
    /// Its control address.
    pub addr: SocketAddr,
    /// The urgency of its most urgent task.
    pub urgency: Urgency,
}

/// How much depends on a task's next result. The most urgent sorts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Urgency {
    /// Its service has no current primary, or several.
    Contender,
    /// It is the primary.
    Primary,
    /// It may become the primary.
    Replica,
    /// Any number of its service's tasks may pass.
    Ordinary,
}

impl KnownResults {
    pub(crate) fn needs(&self, table: &NodeTable, own_node: &str) -> CheckingNodes {
        let mut needs = CheckingNodes::default();
        for pool in Pool::all(table) {
            let is_single = pool.is_single();
            let primary = match self.passing(&pool)[..] {
                [only] if self.is_current(only) => Some(&only.id),
                _ => None,
            };
            for task in pool.tasks().filter(|task| !task.ended) {
                needs.includes_own |= task.node_id == own_node;
                let peer = table.peers.get(&task.node_id);
                let Some(addr) = peer.and_then(|peer| peer.drain_addr) else { continue };
                let urgency = match primary {
                    _ if !is_single => Urgency::Ordinary,
                    None if task.serving => Urgency::Contender,
                    Some(primary) if *primary == task.id => Urgency::Primary,
                    _ => Urgency::Replica,
                };
                let node = needs.peers.entry(task.node_id.clone());
                let node = node.or_insert(CheckingNode { addr, urgency });
                node.urgency = node.urgency.min(urgency);
            }
        }
        let routed = self.routed.iter().filter_map(|id| table.services.get(id));
        for task in routed.flat_map(|service| &service.tasks).filter(|task| !task.ended) {
            let Some(addr) = table.peers.get(&task.node_id).and_then(|peer| peer.drain_addr) else {
                continue;
            };
            let node = CheckingNode { addr, urgency: Urgency::Ordinary };
            needs.peers.entry(task.node_id.clone()).or_insert(node);
        }
        let mut own = self.nodes.get(own_node).into_iter().flat_map(BTreeMap::values);
        needs.includes_own |= own.any(|results| !results.routes.is_empty());
        needs
    }
}

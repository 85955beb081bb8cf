//! Decides whether managers become peers of all nodes, so that they can relay overlay packets.
//! Clusters whose nodes appear to reach each other get no additional peers.
use shoal_model::{Node, State};
use std::{collections::BTreeSet, net::IpAddr};

/// How other nodes can expect to reach a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Reach {
    Ipv4,
    Ipv6,
    /// It is behind NAT, or the operator has asked for relays with a label.
    Uncertain,
}

impl Reach {
    /// `None` until the node has reported its address.
    pub(crate) fn of(node: &Node) -> Option<Reach> {
        node.description.as_ref()?.control_addr?;
        if is_behind_nat(node) || shoal_labels::is_on(&node.labels, shoal_labels::RELAY) {
            return Some(Reach::Uncertain);
        }
        Some(if node.overlay.endpoint?.is_ipv4() { Reach::Ipv4 } else { Reach::Ipv6 })
    }
}

/// Whether the leader sees the node at another address than the one that it advertises.
pub(crate) fn is_behind_nat(node: &Node) -> bool {
    let advertised = node.description.as_ref().and_then(|description| description.control_addr);
    let Some(advertised) = advertised else { return false };
    node.status.addr.parse().is_ok_and(|seen: IpAddr| seen != advertised.ip())
}

/// Ids of the nodes that are peers of all others. `present` has the reach of every node.
pub(crate) fn relays(state: &State, present: &BTreeSet<Reach>) -> BTreeSet<String> {
    if present.len() > 1 || present.contains(&Reach::Uncertain) {
        return state.managers().map(|manager| manager.id.clone()).collect();
    }
    BTreeSet::new()
}

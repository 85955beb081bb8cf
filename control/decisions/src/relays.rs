//! Decides which nodes become peers of all others: managers, so that they can relay overlay packets,
//! and nodes that others may be able to call only through the tunnel. Clusters whose nodes appear to
//! reach each other get no additional peers, except for the landmarks of [sites](crate::sites),
//! which measure every node.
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
    let landmarks = state.sites().landmarks().map(|(id, _)| id.clone());
    if present.len() > 1 || present.contains(&Reach::Uncertain) {
        // One node of each pair is enough, so IPv4 nodes do not become each other's peers.
        let needs_tunnel = |node: &&Node| match Reach::of(node) {
            Some(Reach::Uncertain) => true,
            Some(Reach::Ipv6) => present.contains(&Reach::Ipv4),
            Some(Reach::Ipv4) | None => false,
        };
        let called = state.nodes.values().filter(needs_tunnel);
        return state
            .managers()
            .chain(called)
            .map(|node| node.id.clone())
            .chain(landmarks)
            .collect();
    }
    landmarks.collect()
}

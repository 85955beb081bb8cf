//! The names by which containers find the HTTP proxy. It has no address on their networks, so they
//! lead to nodes, at which its ports are published. Pure.
use crate::input::Input;
use shoal_dns::NameTable;
use shoal_model::NodeTable;
use shoal_routes::ALIAS_ON;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

/// Most other nodes that a name leads to.
const MAX_NODES: usize = 8;

/// Taken from the whole table, since a part of it lacks proxies and peers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct ProxyNames {
    /// Each with the name of its network.
    aliases: BTreeSet<String>,
    /// The nodes with a proxy, by their ids. Peers have their public key and their address.
    nodes: BTreeMap<String, Option<(String, IpAddr)>>,
}

impl ProxyNames {
    pub(super) fn of(table: &NodeTable) -> ProxyNames {
        let mut names = ProxyNames::default();
        let proxies = table.services.iter().filter(|service| service.is_proxy());
        for task in proxies.flat_map(|proxy| &proxy.tasks) {
            for at in task.networks.iter().filter(|at| !at.aliases.is_empty()) {
                names.aliases.extend(at.aliases.iter().cloned());
                names.nodes.insert(task.node_id.clone(), peer(table, &task.node_id));
            }
        }
        names
    }

    /// Whether one of the nodes is another peer in this table.
    pub(crate) fn have_moved(&self, table: &NodeTable) -> bool {
        self.nodes.iter().any(|(id, known)| peer(table, id) != *known)
    }

    /// Adds those that no service or container has.
    pub(crate) fn add_to(&self, names: &mut NameTable, input: &Input) {
        let addresses = self.addresses(input);
        for (name, on) in self.aliases.iter().filter_map(|alias| alias.split_once(ALIAS_ON)) {
            for network in input.table.networks.iter().filter(|network| network.name == on) {
                names.add_host_name(&network.id, name, addresses.clone());
                names.add_host_name(&network.id, &format!("tasks.{name}"), addresses.clone());
            }
        }
    }

    fn addresses(&self, Input { node, address, .. }: &Input) -> Vec<IpAddr> {
        if self.nodes.contains_key(&node.node_id) {
            // The node's address for clients may be that of a router.
            let own = node.addresses.iter().copied().filter(|a| a.is_ipv4() && !a.is_loopback());
            return Vec::from_iter(own.min_by_key(|own| Some(*own) != *address));
        }
        let answering =
            self.nodes.values().flatten().filter(|(key, _)| !node.silent.contains_key(key));
        answering.map(|(_, address)| *address).take(MAX_NODES).collect()
    }
}

fn peer(table: &NodeTable, id: &str) -> Option<(String, IpAddr)> {
    table.peers.get(id).map(|peer| (peer.public_key.clone(), peer.endpoint.ip()))
}

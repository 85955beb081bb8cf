//! Decides who has an address that a local container still carries. Pure.
//!
//! A veth pair outlives its container by some seconds. And a container may run on while the managers
//! forget it: its node was away for a day, or during a restore of their state. If they have given the
//! address to another, the container loses it, and the rest of the table still applies.
use super::Endpoints;
use shoal_model::NodeTable;
use std::{collections::BTreeMap, net::Ipv4Addr};

/// The id of the task, container, service or node that has each address of the local containers.
pub(super) struct Holders<'a>(BTreeMap<Ipv4Addr, &'a str>);

impl<'a> Holders<'a> {
    /// The managers' table goes before a running container, and that before an ended one.
    pub(super) fn of(table: &'a NodeTable, node: &str, local: &'a Endpoints) -> Holders<'a> {
        let mut holders = BTreeMap::new();
        for serving in [false, true] {
            for (id, endpoint) in local.iter().filter(|(_, e)| e.serving == serving) {
                holders.extend(endpoint.networks.iter().map(|at| (at.v4, id.as_str())));
            }
        }
        let mut give = |address: Ipv4Addr, id: &'a str| {
            holders.entry(address).and_modify(|holder| *holder = id);
        };
        for service in &table.services {
            service.all_vips().for_each(|vip| give(vip.v4, &service.id));
            // A task of this node has no entry before it is attached.
            for task in
                service.tasks.iter().filter(|t| t.node_id != node || local.contains_key(&t.id))
            {
                task.networks.iter().for_each(|at| give(at.v4, &task.id));
            }
        }
        let of_nodes = table.peers.iter().map(|peer| peer.overlay).chain(table.overlay);
        of_nodes.for_each(|address| give(address, "a node"));
        Holders(holders)
    }

    pub(super) fn holds(&self, container: &str, address: Ipv4Addr) -> bool {
        self.0.get(&address).is_some_and(|holder| *holder == container)
    }
}

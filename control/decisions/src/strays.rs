//! Addresses that containers carry although the state may not know it. A state that was restored from
//! a backup lacks the later tasks, and would hand out just their addresses next.
use shoal_model::{NodeState, State};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

/// Most addresses that count of one node: as many as its containers can have.
const MAX_OF_NODE: usize = shoal_maps::MAX_CALLERS as usize;

/// What the nodes have reported to this leader. The allocator takes these addresses last, so neither
/// an outdated report nor a false one can exhaust a network.
#[derive(Debug, Default)]
pub struct StrayAddresses {
    addresses: BTreeSet<Ipv4Addr>,
    /// How many each node has added.
    counts: BTreeMap<String, usize>,
}

impl StrayAddresses {
    /// Takes the addresses of a node's containers, at the beginning of its session.
    pub fn report(&mut self, state: &State, node: &str, in_use: impl Iterator<Item = Ipv4Addr>) {
        // A task that has ended since the backup holds its address only for some more seconds, and a
        // later one may carry it. So only a session that begins in a running term is compared.
        let is_restarted = state.nodes.get(node).is_some_and(is_awaited);
        let of_tasks = state.tasks_of_node(node).flat_map(|task| task.addresses());
        let known: BTreeSet<Ipv4Addr> =
            of_tasks.filter(|_| !is_restarted).map(|at| at.v4).collect();
        let count = self.counts.entry(node.to_owned()).or_default();
        for address in in_use.filter(|address| !known.contains(address)).take(MAX_OF_NODE - *count)
        {
            *count += usize::from(self.addresses.insert(address));
        }
    }

    /// Whether all nodes have returned to restarted managers, or count as down.
    pub fn are_reported(state: &State) -> bool {
        !state.nodes.values().any(is_awaited)
    }

    pub(crate) fn contains(&self, address: Ipv4Addr) -> bool {
        self.addresses.contains(&address)
    }
}

/// A node that has only just joined has no description, and no containers on the cluster's networks.
fn is_awaited(node: &shoal_model::Node) -> bool {
    node.status.state == NodeState::Unknown && node.description.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Allocator, testing::World};

    /// The last byte of a new service's address, if a node has containers with these.
    fn allocated_beside(hosts: impl Iterator<Item = u8>) -> u8 {
        let mut world = World::new();
        world.node("n1");
        world.network("app", "10.0.1.0/24");
        world.service("web", 0, &["app"], |_| {});
        let mut strays = StrayAddresses::default();
        strays.report(&world.state, "n1", hosts.map(|host| Ipv4Addr::new(10, 0, 1, host)));
        world.apply(Allocator::default().allocate_beside(&world.state, &strays, world.now));
        world.of("web").endpoint.as_ref().unwrap().vips[0].v4.octets()[3]
    }

    #[test]
    fn addresses_of_containers_that_the_state_does_not_know_are_passed_over() {
        assert_eq!(allocated_beside(2..=5), 6);
    }

    #[test]
    fn a_node_that_reports_all_addresses_does_not_exhaust_a_network() {
        assert_eq!(allocated_beside(0..=255), 2);
    }
}

//! Networks of the cluster with addresses that a node's host uses outside of it: by a route, or as a
//! resolver. New networks avoid them, but a node may join or get a route later.
use super::{finding, list};
use ipnetwork::IpNetwork;
use shoal_model::{Fault, Finding, Network, NodeState, Severity, State};
use std::collections::BTreeMap;

/// One finding for each such network.
pub(super) fn findings(state: &State) -> Vec<Finding> {
    // The host names of the nodes, by what they use and whether that is a resolver. Most nodes use
    // the same.
    let mut used: BTreeMap<(IpNetwork, bool), Vec<&str>> = BTreeMap::new();
    for node in state.nodes.values().filter(|node| node.status.state != NodeState::Down) {
        let Some(host) = node.description.as_ref().map(|d| &d.host_networks) else { continue };
        let routes = host.routes.iter().map(|route| (*route, false));
        for key in routes.chain(host.resolvers.iter().map(|at| (IpNetwork::from(*at), true))) {
            used.entry(key).or_default().push(node.hostname());
        }
    }
    let pool = state.cluster.as_ref().map(|cluster| cluster.ipv6_pool);
    let of_network = |network: &Network| {
        // The pool is random, so a route there is one to all private addresses.
        let named = network.subnet6.filter(|own| pool.is_none_or(|pool| !pool.contains(own.ip())));
        let subnets = [IpNetwork::V4(network.subnet)].into_iter().chain(named.map(IpNetwork::V6));
        let overlaps = subnets.flat_map(|subnet| {
            let meets = move |to: IpNetwork| to.contains(subnet.ip()) || subnet.contains(to.ip());
            used.iter().filter(move |((to, _), _)| meets(*to)).map(move |found| (subnet, found))
        });
        // A resolver matters most, and then the route to the most machines.
        let (subnet, ((to, is_resolver), nodes)) =
            overlaps.min_by_key(|(_, ((to, is_resolver), _))| (!*is_resolver, to.prefix()))?;
        let overlap = match is_resolver {
            true => format!("contains {}, a resolver of", to.ip()),
            false => format!("overlaps the route to {to} of"),
        };
        let what = format!(
            "the network's subnet {subnet} {overlap} {}: its containers cannot reach machines at \
             these addresses",
            list(nodes)
        );
        let object = format!("network {}", network.name());
        Some(finding(Severity::Warning, Fault::AddressConflict, &object, what, remedy(network)))
    };
    state.networks.values().filter(|n| !n.is_node_local()).filter_map(of_network).collect()
}

fn remedy(network: &Network) -> String {
    let name = network.name();
    match network.ingress {
        true => format!(
            "if containers need those addresses, remove the services that publish ports, and \
             recreate the network: `shoal network rm {name} && shoal network create -d overlay \
             --ingress --subnet SUBNET {name}`"
        ),
        false => format!(
            "if containers need those addresses, remove its services, and recreate the network: \
             `shoal network rm {name} && shoal network create -d overlay --subnet SUBNET {name}`"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{allocate_subnet, testing::World};

    fn report(world: &mut World, routes: &[&str], resolvers: &[&str]) {
        world.set_node("n1", |node| {
            let host = &mut node.description.as_mut().unwrap().host_networks;
            host.routes = routes.iter().map(|text| text.parse().unwrap()).collect();
            host.resolvers = resolvers.iter().map(|text| text.parse().unwrap()).collect();
        });
    }

    #[test]
    fn a_network_that_hides_a_route_or_a_resolver_is_named() {
        let mut world = World::new();
        world.node("n1");
        world.network("app", "10.0.1.0/24");
        for (routes, resolvers, expected) in [
            (&["10.0.2.0/24", "fd00::/8"][..], &["10.0.2.2"][..], None),
            (&["10.0.1.128/25"], &[], Some("overlaps the route to 10.0.1.128/25 of host-n1")),
            (&["10.0.1.0/24"], &["10.0.1.2"], Some("contains 10.0.1.2, a resolver of host-n1")),
        ] {
            report(&mut world, routes, resolvers);
            let found = findings(&world.state);
            assert_eq!(found.len(), usize::from(expected.is_some()), "{found:?}");
            for (found, words) in found.iter().zip(expected) {
                assert!(found.object == "network app" && found.what.contains(words), "{found:?}");
            }
        }
    }

    #[test]
    fn a_new_network_avoids_as_much_as_the_pool_allows() {
        let mut world = World::new();
        world.node("n1");
        for (routes, resolvers, expected) in [
            (&["10.0.0.0/16"][..], &["10.1.0.2"][..], "10.1.1.0/24"),
            (&["10.0.0.0/8", "10.0.0.0/22"], &["10.0.4.2"], "10.0.5.0/24"),
        ] {
            report(&mut world, routes, resolvers);
            let (subnet, _) = allocate_subnet(&world.state, &Default::default()).unwrap();
            assert_eq!(subnet.to_string(), expected);
        }
    }
}

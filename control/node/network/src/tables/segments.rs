//! The networks that have containers on this node, as segments for the load balancer. Pure.
use super::{Endpoints, NodeLinks, addresses, gateway, local_veth, network_key, task_states};
use crate::{NetworkDefinition, NetworkDriver};
use ipnetwork::IpNetwork;
use shoal_decisions::traffic::TaskStates;
use shoal_lb::{EndpointEntry, SegmentEntry, SegmentKind, Subnet};
use shoal_links::Reach;
use shoal_model::{NodeTable, TableNetwork, docker, multicast_rate};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

/// All segments of the node.
pub(crate) fn segments(
    table: &NodeTable,
    node: &NodeLinks,
    local: &Endpoints,
) -> Vec<SegmentEntry> {
    let of_containers = local.values().flat_map(|endpoint| &endpoint.container);
    let bridges = node.bridge.iter().chain(of_containers.flat_map(|container| &container.networks));
    let bridges: BTreeMap<&str, &NetworkDefinition> = bridges
        .filter(|network| network.driver == NetworkDriver::Bridge)
        .map(|network| (network_key(network), network))
        .collect();
    let mut members: BTreeMap<&str, Vec<EndpointEntry>> = BTreeMap::new();
    for (task, endpoint) in local {
        for at in &endpoint.networks {
            let Some(address) = addresses(at).next() else { continue };
            members.entry(&at.network_id).or_default().push(EndpointEntry {
                address,
                network: at.network_id.clone(),
                task: Some(task.clone()),
                local: Some(local_veth(table, node, endpoint, at, address)),
            });
        }
    }
    let states = task_states(table, node, local);
    let segment = |(id, members): (&str, Vec<EndpointEntry>)| {
        let (kind, subnets) = match bridges.get(id) {
            Some(bridge) => of_bridge(bridge),
            None => {
                of_overlay(table, &states, table.networks.iter().find(|network| network.id == id)?)
            }
        };
        Some(SegmentEntry { network: id.to_owned(), kind, subnets, members })
    };
    members.into_iter().filter_map(segment).collect()
}

/// How a single container reaches the others of a network.
pub(super) fn reach(network: &NetworkDefinition) -> Reach {
    match network.driver {
        NetworkDriver::Overlay => overlay_reach(&docker::NetworkCreateRequest {
            labels: Some(network.labels.clone().into_iter().collect()),
            ..docker::NetworkCreateRequest::default()
        }),
        _ if network.is_segment() => Reach::Link,
        _ => Reach::Gateway,
    }
}

/// How a container reaches the others of an overlay. If that asks for multicast, it gets the
/// container's, also if it is internal and so has no default route.
pub(super) fn overlay_reach(network: &docker::NetworkCreateRequest) -> Reach {
    match multicast_rate(network) {
        Ok(1..) => Reach::GatewayAndGroups,
        _ => Reach::Gateway,
    }
}

fn of_bridge(network: &NetworkDefinition) -> (SegmentKind, Vec<(Subnet, IpAddr)>) {
    let kind = if network.is_segment() { SegmentKind::Bridge } else { SegmentKind::Closed };
    let v4 = (subnet(network.subnet.into()), network.gateway().into());
    let v6 = network.subnet6.zip(network.gateway6());
    let v6 = v6.map(|(of, gateway)| (subnet(of.into()), gateway.into()));
    (kind, [v4].into_iter().chain(v6).collect())
}

fn of_overlay(
    table: &NodeTable,
    states: &TaskStates<'_>,
    network: &TableNetwork,
) -> (SegmentKind, Vec<(Subnet, IpAddr)>) {
    let kind = match (network.ingress, network.multicast_rate) {
        // It keeps the services on it apart.
        (true, _) => SegmentKind::Closed,
        (false, 0) => SegmentKind::Overlay { rate: 0, nodes: Vec::new() },
        (false, rate) => {
            SegmentKind::Overlay { rate, nodes: other_nodes(table, states, &network.id) }
        }
    };
    let subnets =
        [IpNetwork::V4(network.subnet)].into_iter().chain(network.subnet6.map(Into::into));
    (kind, subnets.map(|of| (subnet(of), gateway(of))).collect())
}

/// Overlay addresses of the other nodes that have containers on a network.
fn other_nodes(table: &NodeTable, states: &TaskStates<'_>, network: &str) -> Vec<Ipv4Addr> {
    let tasks = table.services.iter().flat_map(|service| states.of(service).tasks());
    let nodes: BTreeSet<&str> = tasks
        .filter(|task| !task.ended && task.networks.iter().any(|at| at.network_id == network))
        .map(|task| task.node_id.as_str())
        .collect();
    let peers = table.peers.iter().filter(|peer| nodes.contains(peer.node_id.as_str()));
    peers.map(|peer| peer.overlay).collect()
}

fn subnet(of: IpNetwork) -> Subnet {
    (of.network(), of.prefix())
}

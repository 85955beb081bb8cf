//! Published ports that do not answer on every node, because a node that joined later uses them
//! itself, or does not know their addresses, or because a single container had them first.
use super::finding;
use crate::own_ports::OwnPorts;
use shoal_model::{
    Fault, Finding, KeptPort, PortAddresses, PortRange, Role, Service, Severity, State, is_in_range,
};

/// The findings about the services that `wanted` selects.
pub(super) fn findings(state: &State, wanted: impl Fn(&Service) -> bool) -> Vec<Finding> {
    let own = OwnPorts::of(state);
    // The allocator reports a port that all nodes use.
    let found = own.iter().filter(|own| own.node.is_some()).filter_map(|own| {
        let service = state.port_holder(own.key).filter(|service| wanted(service))?;
        // The client was warned, and a range has many others.
        let has = |key| state.port_holder(key).is_some_and(|other| other.id == service.id);
        let severity = if is_in_range(own.key, has) { Severity::Notice } else { Severity::Warning };
        let object = format!("service {}", service.name());
        let what = format!("{own}, so the service is not reachable there");
        Some(finding(severity, Fault::PortConflict, &object, what, own.remedy()))
    });
    found.chain(on_earlier_node(state, &wanted)).collect()
}

/// The findings about the ports that single containers of a node keep.
pub(super) fn kept(state: &State, node: &str, ports: &[KeptPort]) -> Vec<Finding> {
    const UDP: u8 = 17;
    let found = ports.iter().filter_map(|KeptPort { service, container, port }| {
        let service = state.port_holder(*port).filter(|holder| holder.id == *service)?;
        let object = format!("service {}", service.name());
        let port = PortRange { udp: port.0 == UDP, first: port.1, last: port.1 };
        let what =
            format!("on node {node} container {container} had port {port} first, and keeps it");
        let remedy = format!("publish another port, or run on {node}: `shoal stop {container}`");
        Some(finding(Severity::Warning, Fault::PortConflict, &object, what, remedy))
    });
    found.collect()
}

/// Services with ports at single addresses, if a node of an earlier version has joined since.
fn on_earlier_node(state: &State, wanted: impl Fn(&Service) -> bool) -> Vec<Finding> {
    let earlier = state.nodes.values();
    let earlier =
        earlier.filter(|node| node.description.as_ref().is_some_and(|d| !d.knows_port_addresses));
    let Some(node) = earlier.max_by_key(|node| node.role == Role::Manager) else {
        return Vec::new();
    };
    let effect = match node.role {
        Role::Manager => "opens it at all addresses of all nodes when it is the leader",
        Role::Worker => "keeps it closed",
    };
    let what =
        format!("node {} is too old for a port at one address, and {effect}", node.hostname());
    let bound =
        state.services.values().filter(|s| wanted(s) && PortAddresses::label(&s.spec).is_some());
    let found = bound.map(|service| {
        let object = format!("service {}", service.name());
        finding(Severity::Warning, Fault::PortConflict, &object, what.clone(), "upgrade that node")
    });
    found.collect()
}

//! Published ports that do not answer on every node, because a node that joined later uses them
//! itself, or because a single container had them first. Also ports that hide a host's server.
use super::finding;
use crate::own_ports::{OwnPorts, TCP};
use shoal_model::{Fault, Finding, KeptPort, PortRange, Service, Severity, State, is_in_range};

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
    found.collect()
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

/// The findings about a node's own servers, such as sshd, at whose TCP ports services get the clients.
pub(super) fn hiding(state: &State, node: &str, ports: &[u16]) -> Vec<Finding> {
    let found = ports.iter().filter_map(|port| {
        let service = state.port_holder((TCP, *port))?;
        let object = format!("service {}", service.name());
        let what = format!(
            "a program on node {node} listens on port {port}/tcp, but its new connections go to \
             this service"
        );
        let remedy = "publish another port, or only on another address; if you do not need that \
             program, stop it";
        Some(finding(Severity::Warning, Fault::PortConflict, &object, what, remedy))
    });
    found.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;
    use serde_json::json;

    #[test]
    fn a_hidden_server_is_reported_only_while_a_service_has_its_port() {
        let mut world = World::new();
        world.node("n1");
        world.service("git", 1, &[], |spec| {
            let ports = json!({ "Ports": [{ "PublishedPort": 22, "TargetPort": 2222 }] });
            spec.endpoint_spec = serde_json::from_value(ports).unwrap();
        });
        world.run();
        let found = hiding(&world.state, "n1", &[22, 25]);
        let [only] = &found[..] else { panic!("{found:?}") };
        assert_eq!(only.object, "service git");
        assert!(only.what.contains("node n1 listens on port 22/tcp"), "{}", only.what);
    }
}

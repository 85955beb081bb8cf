//! Servers of the host, such as sshd, whose clients the routing mesh would take. Pure.
//!
//! No socket holds a port of the routing mesh, so the kernel reports no conflict.
use super::fixed_ports;
use crate::{
    diagnosis::list,
    own_ports::{OwnPorts, TCP},
};
use shoal_model::{PortAddresses, PublishedPort, State, docker, requested_ports};
use std::{collections::BTreeSet, net::SocketAddr};

/// The warning for TCP ports that `spec` adds to `present`, and at which `node` has `listeners`.
pub fn hidden_host_servers(
    state: &State,
    node: &str,
    listeners: &[SocketAddr],
    present: Option<&docker::ServiceSpec>,
    spec: &docker::ServiceSpec,
) -> Option<String> {
    // An invalid label is refused with its own error.
    let addresses = PortAddresses::of(spec).ok()?;
    let (in_mesh, on_host) = present.map(fixed_ports).unwrap_or_default();
    let own = OwnPorts::of(state);
    let mut hidden = BTreeSet::new();
    for request in requested_ports(spec).into_iter().filter(|request| request.protocol == TCP) {
        let key = (TCP, request.published);
        let is_new = !in_mesh.contains(&key) && !on_host.contains(&key);
        if !is_new || own.get(key).is_some() {
            continue;
        }
        let port =
            PublishedPort { protocol: TCP, published: request.published, target: request.target };
        // A server on all addresses keeps the others if the port is published on only some.
        let is_covered = |listener: &SocketAddr| {
            let covers = |prefix: &ipnetwork::IpNetwork| {
                prefix.contains(listener.ip())
                    || prefix.ip().is_unspecified() && prefix.is_ipv4() == listener.is_ipv4()
            };
            addresses.at(port).is_none_or(|prefixes| prefixes.iter().any(covers))
        };
        if listeners.iter().filter(|listener| listener.port() == port.published).any(is_covered) {
            hidden.insert(port.published);
        }
    }
    if hidden.is_empty() {
        return None;
    }
    tracing::debug!(node, ?hidden, "published ports hide servers of the host");
    let ports = Vec::from_iter(hidden.iter().map(|port| format!("{port}/tcp")));
    Some(format!(
        "a program on node {node} already listens on {}, and its new connections go to this service \
         from now on; to keep it reachable, publish another port, or only on another address",
        list(&Vec::from_iter(ports.iter().map(String::as_str)))
    ))
}

//! The networks and published ports that a service's specification requests.
use crate::{HTTP_HOST_LABEL, docker, options::ServiceOptions, task::PublishedPort};

/// Networks for the service's tasks. Older clients put them beside the task template.
pub fn attachments(spec: &docker::ServiceSpec) -> &[docker::NetworkAttachmentConfig] {
    let of_template = spec.task_template.as_ref().and_then(|t| t.networks.as_deref());
    of_template.filter(|list| !list.is_empty()).or(spec.networks.as_deref()).unwrap_or_default()
}

/// A network that every Docker host has, and that does not belong to the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NodeNetwork {
    /// The node's bridge, which leads outside.
    Bridge,
    /// The host's network namespace.
    Host,
    /// Only a loopback device.
    None,
}

impl NodeNetwork {
    /// The network that an attachment names, if it is one of these.
    pub fn of(attachment: &docker::NetworkAttachmentConfig) -> Option<NodeNetwork> {
        match attachment.target.as_deref()? {
            "bridge" => Some(NodeNetwork::Bridge),
            "host" => Some(NodeNetwork::Host),
            "none" => Some(NodeNetwork::None),
            _ => None,
        }
    }

    /// Docker's name.
    pub fn as_str(self) -> &'static str {
        match self {
            NodeNetwork::Bridge => "bridge",
            NodeNetwork::Host => "host",
            NodeNetwork::None => "none",
        }
    }

    /// The network that excludes all others for the service's tasks: `host` or `none`.
    pub fn exclusive(attachments: &[docker::NetworkAttachmentConfig]) -> Option<NodeNetwork> {
        attachments.iter().filter_map(NodeNetwork::of).find(|n| *n != NodeNetwork::Bridge)
    }
}

/// Name of the configuration network from which a network takes its settings (`--config-from`).
pub fn config_from(request: &docker::NetworkCreateRequest) -> Option<&str> {
    let name = request.config_from.as_ref()?.network.as_deref()?;
    Some(name).filter(|name| !name.is_empty())
}

/// Whether a network is node-local: containers are on the networks of their hosts, and each node
/// assigns the addresses there by its own configuration network.
pub fn is_node_local(request: &docker::NetworkCreateRequest) -> bool {
    matches!(request.driver.as_deref(), Some("macvlan" | "ipvlan"))
        || network_plugin(request).is_some()
}

/// The network drivers that every node has, in order.
pub const NETWORK_DRIVERS: [&str; 6] = ["bridge", "host", "ipvlan", "macvlan", "null", "overlay"];

/// Name of the plugin that is a network's driver, if that is none of [`NETWORK_DRIVERS`].
pub fn network_plugin(request: &docker::NetworkCreateRequest) -> Option<&str> {
    request.driver.as_deref().filter(|name| !name.is_empty() && !NETWORK_DRIVERS.contains(name))
}

/// Number of the cluster's networks to which a service is attached.
pub fn cluster_attachments(spec: &docker::ServiceSpec) -> usize {
    attachments(spec).iter().filter(|a| NodeNetwork::of(a).is_none()).count()
}

/// Whether the service gets virtual addresses (endpoint mode `vip`, the default).
pub fn uses_vip(spec: &docker::ServiceSpec) -> bool {
    let mode = spec.endpoint_spec.as_ref().and_then(|e| e.mode);
    mode != Some(docker::EndpointSpecModeEnum::DNSRR)
}

/// Whether its tasks are on the routing mesh: the service publishes ports, or is the canary or in
/// the group of a service that may, or has a route and no other network on which the HTTP proxy could
/// reach it, or has an exit, which knows its tasks by their addresses there.
pub fn uses_routing_mesh(spec: &docker::ServiceSpec) -> bool {
    let needs_network = spec.labels.as_ref().is_some_and(|all| all.contains_key(HTTP_HOST_LABEL))
        && cluster_attachments(spec) == 0
        && NodeNetwork::exclusive(attachments(spec)).is_none();
    let is_in_group = spec.labels.as_ref().is_some_and(|all| all.contains_key(shoal_labels::GROUP));
    publishes_ports(spec)
        || ServiceOptions::of(spec).canary.is_some()
        || is_in_group
        || needs_network
        || spec.labels.as_ref().is_some_and(|all| all.contains_key(shoal_labels::EGRESS_VIA))
}

/// Whether a proxy sees its HTTP requests, because it has mesh ports or a route.
pub fn is_proxied(spec: &docker::ServiceSpec) -> bool {
    let mut names = spec.labels.iter().flatten().map(|(name, _)| name);
    names.any(|name| name == shoal_labels::HTTP_PORTS || shoal_labels::asks_for_route(name))
}

/// Whether there are [`requested_ports`], without reading all of them.
pub fn publishes_ports(spec: &docker::ServiceSpec) -> bool {
    port_requests(spec).next().is_some()
}

/// A requested published port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PortRequest {
    /// IP protocol number: 6 TCP, 17 UDP, 132 SCTP.
    pub protocol: u8,
    /// Port on every node; 0: the cluster chooses one.
    pub published: u16,
    /// Port in the container.
    pub target: u16,
}

/// Ports to publish on the routing mesh. Numbers outside 0–65535 are ignored: the control API
/// refuses them earlier.
pub fn requested_ports(spec: &docker::ServiceSpec) -> Vec<PortRequest> {
    port_requests(spec).collect()
}

fn port_requests(spec: &docker::ServiceSpec) -> impl Iterator<Item = PortRequest> {
    let ports = spec.endpoint_spec.as_ref().and_then(|e| e.ports.as_deref()).unwrap_or_default();
    let ingress = |p: &&docker::EndpointPortConfig| {
        p.publish_mode != Some(docker::EndpointPortConfigPublishModeEnum::HOST)
    };
    let request = |p: &docker::EndpointPortConfig| {
        Some(PortRequest {
            protocol: protocol_number(p.protocol),
            published: u16::try_from(p.published_port.unwrap_or(0)).ok()?,
            target: u16::try_from(p.target_port?).ok()?,
        })
    };
    ports.iter().filter(ingress).filter_map(request)
}

/// Ports to publish in mode `host`, without duplicates. For port 0 the node chooses one.
pub fn host_mode_ports(spec: &docker::ServiceSpec) -> Vec<PublishedPort> {
    let ports = spec.endpoint_spec.as_ref().and_then(|e| e.ports.as_deref()).unwrap_or_default();
    let host = |p: &&docker::EndpointPortConfig| {
        p.publish_mode == Some(docker::EndpointPortConfigPublishModeEnum::HOST)
    };
    let port = |p: &docker::EndpointPortConfig| {
        Some(PublishedPort {
            protocol: protocol_number(p.protocol),
            published: u16::try_from(p.published_port.unwrap_or(0)).ok()?,
            target: u16::try_from(p.target_port.unwrap_or(0)).ok()?,
        })
    };
    let mut ports: Vec<PublishedPort> = ports.iter().filter(host).filter_map(port).collect();
    ports.sort();
    ports.dedup();
    ports
}

/// IP protocol number of a port; TCP by default.
pub fn protocol_number(protocol: Option<docker::EndpointPortConfigProtocolEnum>) -> u8 {
    match protocol {
        Some(docker::EndpointPortConfigProtocolEnum::UDP) => 17,
        Some(docker::EndpointPortConfigProtocolEnum::SCTP) => 132,
        _ => 6,
    }
}

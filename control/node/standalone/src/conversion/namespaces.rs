//! Namespaces that a container shares with the host or with other containers.

use shoal_common::short_id;
use shoal_containers::{ContainerSpec, Namespace};
use shoal_model::docker::{self, HostConfigCgroupnsModeEnum as CgroupMode};
use shoal_network::BRIDGE;

use super::Node;
use crate::error::{StandaloneError, invalid};
use crate::hosts;
use crate::request::Request;

/// Docker's name for the network of containers without one.
const DEFAULT: &str = "default";
/// Docker's message for links from or to a container in the host's network.
const HOST_LINKS: &str = "conflicting options: host type networking can't be used with links. This would result in undefined behavior";

/// Where a container's network interfaces come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum NetworkMode {
    /// It has none but the loopback interface.
    None,
    /// The host's.
    Host,
    /// Those of another container, by id or name.
    Container(String),
    /// Its own, in the networks of the request.
    Networks,
}

impl NetworkMode {
    pub(crate) fn of(request: &Request) -> NetworkMode {
        if request.config.network_disabled == Some(true) {
            return NetworkMode::None;
        }
        match request.host_config.network_mode.as_deref().unwrap_or_default() {
            "none" => NetworkMode::None,
            "host" => NetworkMode::Host,
            mode => match mode.strip_prefix("container:") {
                Some(other) => NetworkMode::Container(other.to_owned()),
                None => NetworkMode::Networks,
            },
        }
    }
}

/// Rejects a list of clients that is invalid, or that would protect nothing.
pub(super) fn check_clients(request: &Request) -> Result<(), StandaloneError> {
    let clients = request.clients()?;
    let Some((label, _)) = clients.labels().next() else { return Ok(()) };
    match NetworkMode::of(request) {
        NetworkMode::Host | NetworkMode::Container(_) => invalid(format!(
            "label {label} has no effect on the network of the host or of another container: set \
             it on a container that publishes ports"
        )),
        NetworkMode::None | NetworkMode::Networks => Ok(()),
    }
}

/// Replaces names of other containers by their ids, which stay the same if they are renamed, and
/// `default` by the network's name. Lists the container's networks.
pub(super) fn normalise(request: &mut Request, container: &dyn Fn(&str) -> Option<ContainerSpec>) {
    let host = &mut request.host_config;
    for mode in [&mut host.network_mode, &mut host.ipc_mode, &mut host.pid_mode] {
        let other = mode.as_deref().and_then(|mode| mode.strip_prefix("container:"));
        if let Some(found) = other.and_then(container) {
            *mode = Some(format!("container:{}", found.id));
        }
    }
    let mode = host.network_mode.get_or_insert_default();
    if mode.is_empty() || mode == DEFAULT {
        BRIDGE.clone_into(mode);
    }
    let mode = mode.clone();
    let endpoints = request.networking_config.endpoints_config.get_or_insert_default();
    if let Some(endpoint) = endpoints.remove(DEFAULT) {
        endpoints.insert(BRIDGE.to_owned(), endpoint);
    }
    if endpoints.is_empty() && NetworkMode::of(request) == NetworkMode::Networks {
        let endpoints = request.networking_config.endpoints_config.get_or_insert_default();
        endpoints.insert(mode, docker::EndpointSettings::default());
    }
}

/// Checks the combinations that Docker refuses.
pub(super) fn check_network(request: &Request) -> Result<(), StandaloneError> {
    let host = &request.host_config;
    let mode = NetworkMode::of(request);
    let any = |list: &Option<Vec<String>>| list.as_ref().is_some_and(|list| !list.is_empty());
    let hostname = request.config.hostname.as_ref().is_some_and(|name| !name.is_empty());
    if matches!(host.network_mode.as_deref(), Some("container" | "container:")) {
        return invalid("invalid network mode: invalid container format container:<name|id>");
    }
    if let NetworkMode::Container(_) = &mode {
        let ports = host.port_bindings.as_ref().is_some_and(|ports| !ports.is_empty());
        let conflicts = [
            (hostname, "hostname and the network mode"),
            (
                any(&host.links),
                "container type network can't be used with links. This would result in undefined behavior",
            ),
            (any(&host.dns), "dns and the network mode"),
            (any(&host.extra_hosts), "custom host-to-IP mapping and the network mode"),
            (
                ports || host.publish_all_ports == Some(true),
                "port publishing and the container type network mode",
            ),
            (
                any(&request.config.exposed_ports),
                "port exposing and the container type network mode",
            ),
        ];
        if let Some((_, conflict)) = conflicts.iter().find(|(found, _)| *found) {
            return invalid(format!("conflicting options: {conflict}"));
        }
    }
    if hostname && host.uts_mode.as_deref() == Some("host") {
        return invalid("conflicting options: hostname and the UTS mode");
    }
    if mode == NetworkMode::Host && any(&host.links) {
        return invalid(HOST_LINKS);
    }
    Ok(())
}

/// Checks that the linked containers exist and are not in the host's network, and stores the links
/// with their names. A container that uses the network of another one is reached by that one's
/// address. On networks that users create, a container may be linked to a later one.
pub(super) fn resolve_links(request: &mut Request, node: Node<'_>) -> Result<(), StandaloneError> {
    if request.host_config.network_mode.as_deref() != Some(BRIDGE) {
        return Ok(());
    }
    for link in request.host_config.links.iter_mut().flatten() {
        let (name, alias) = hosts::link(link)?;
        let (mut name, mut found) = (name.to_owned(), (node.container)(name));
        let other = loop {
            let Some(other) = found else {
                return invalid(format!(
                    "could not get container for {name}: No such container: {name}"
                ));
            };
            match Request::of(&other)?.map(|request| NetworkMode::of(&request)) {
                Some(NetworkMode::Container(owner)) => {
                    // This is the id of a container that was created before it, so the loop ends. A
                    // later one may have the id of a removed container as its name.
                    found = (node.container)(&owner).filter(|found| found.id == owner);
                    name = owner;
                }
                Some(NetworkMode::Host) => return invalid(HOST_LINKS),
                _ => break other,
            }
        };
        *link = format!("{}:{alias}", other.name);
    }
    Ok(())
}

/// Sets the namespaces and the host name, which follows from them if the request has none.
pub(super) fn convert(
    request: &mut Request,
    node: Node<'_>,
    spec: &mut ContainerSpec,
) -> Result<(), StandaloneError> {
    let host = &request.host_config;
    spec.pid = match host.pid_mode.as_deref().unwrap_or_default() {
        "" => Namespace::Own,
        mode => shared(mode, "PID", node)?,
    };
    spec.ipc = match host.ipc_mode.as_deref().unwrap_or_default() {
        "" | "private" | "shareable" => Namespace::Own,
        "none" => {
            spec.no_shared_memory = true;
            Namespace::Own
        }
        mode => shared(mode, "IPC", node)?,
    };
    spec.host_uts = match host.uts_mode.as_deref().unwrap_or_default() {
        "" => false,
        "host" => true,
        mode => return invalid(format!("invalid UTS mode: {mode}")),
    };
    // There are no user namespaces, so every container uses the host's.
    match host.userns_mode.as_deref().unwrap_or_default() {
        "" | "host" => {}
        mode => return invalid(format!("invalid user namespace mode: {mode}")),
    }
    spec.host_cgroupns = host.cgroupns_mode == Some(CgroupMode::HOST);

    let own = request.config.hostname.clone().filter(|name| !name.is_empty());
    if let Some(name) = own.as_ref().filter(|name| name.len() > 64) {
        return invalid(format!("hostname {name:?} is too long (maximum 64 bytes)"));
    }
    let short = short_id(&spec.id).to_owned();
    let mode = NetworkMode::of(request);
    let hostname = own.unwrap_or_else(|| match &mode {
        _ if spec.host_uts => node.hostname.to_owned(),
        NetworkMode::Host => node.hostname.to_owned(),
        NetworkMode::Container(other) => {
            (node.container)(other).and_then(|other| other.hostname).unwrap_or(short)
        }
        _ => short,
    });
    // Where the host name follows from the mode, a request that has one is refused. So it is not
    // stored, and a client can send the stored request back.
    if !spec.host_uts && !matches!(mode, NetworkMode::Container(_)) {
        request.config.hostname = Some(hostname.clone());
    }
    spec.hostname = Some(hostname);
    spec.domainname = request.config.domainname.clone().filter(|name| !name.is_empty());
    Ok(())
}

/// The host's namespace, or that of another container.
fn shared(mode: &str, kind: &str, node: Node<'_>) -> Result<Namespace, StandaloneError> {
    match mode.strip_prefix("container:") {
        _ if mode == "host" => Ok(Namespace::Host),
        Some(other) if !other.is_empty() => match (node.container)(other) {
            Some(found) => Ok(Namespace::Container(found.id)),
            None => invalid(format!("No such container: {other}")),
        },
        _ => invalid(format!("invalid {kind} mode: {mode}")),
    }
}

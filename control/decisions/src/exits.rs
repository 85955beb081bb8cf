//! Which node a service's exit is at present, and why it has none. Pure.
#[cfg(test)]
mod tests;

use crate::{
    diagnosis::{NODE_LEFT, finding, list},
    liveness::applies_tables,
    spec::network_of,
};
use ipnetwork::IpNetwork;
use shoal_labels::EGRESS_VIA;
use shoal_model::{
    Fault, Finding, Network, Node, Service, Severity, State, attachments,
    docker::ServiceSpec,
    exits::{EXIT_OPTION, ExitName, TableExit, Via, ViaError},
    floating::ADDRESSES,
    own_resolvers,
};
use std::net::IpAddr;

/// Why no node is a service's exit.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NoExit {
    /// The label cannot be read.
    #[error(transparent)]
    Unreadable(#[from] ViaError),
    /// No node has the name.
    #[error("the cluster has no node {0}")]
    UnknownNode(String),
    /// A node chooses its own host name, so a newcomer must not take the traffic from another.
    #[error("several nodes are called {0}")]
    Ambiguous(String),
    /// The address does not float.
    #[error("{0} is not a floating IP of the cluster")]
    UnknownAddress(IpAddr),
    /// No node can hold it.
    #[error("no node holds the floating IP {0}")]
    NoHolder(IpAddr),
}

impl NoExit {
    /// What the user can do.
    pub fn remedy(&self) -> &'static str {
        match self {
            NoExit::Unreadable(_) => "correct the label",
            NoExit::UnknownNode(_) => "specify the host name or full ID of a node",
            NoExit::Ambiguous(_) => "remove the former node, or specify the ID of the right one",
            NoExit::UnknownAddress(_) => "add that floating IP, or specify a node's host name",
            NoExit::NoHolder(_) => "start a node that can hold the address",
        }
    }
}

/// The node that a label means.
///
/// # Errors
/// If there is none.
pub fn exit_node<'a>(state: &'a State, name: &ExitName) -> Result<&'a Node, NoExit> {
    match name {
        ExitName::Node(name) => node_named(state, name),
        ExitName::FloatingIp(address) => {
            let mut all = ADDRESSES.values(state).into_iter();
            let floating = all.find(|floating| floating.address == *address);
            let holder = floating.ok_or(NoExit::UnknownAddress(*address))?.holder;
            holder.and_then(|id| state.nodes.get(&id)).ok_or(NoExit::NoHolder(*address))
        }
    }
}

fn node_named<'a>(state: &'a State, name: &str) -> Result<&'a Node, NoExit> {
    if let Some(node) = state.nodes.get(name) {
        return Ok(node);
    }
    let members = state.nodes.values().filter(|node| node.status.message != NODE_LEFT);
    let mut named = members.filter(|node| node.hostname().eq_ignore_ascii_case(name));
    match (named.next(), named.next()) {
        (Some(node), None) => Ok(node),
        (None, _) => Err(NoExit::UnknownNode(name.to_owned())),
        (Some(_), Some(_)) => Err(NoExit::Ambiguous(name.to_owned())),
    }
}

/// A service's exit, with its node. `None`: the service has no such label.
fn resolve<'a>(
    state: &'a State,
    spec: &ServiceSpec,
) -> Option<Result<(TableExit, &'a Node), NoExit>> {
    let resolved = Via::of(spec)?.map_err(NoExit::from).and_then(|via| {
        let node = exit_node(state, &via.exit)?;
        let resolvers = if via.prefixes.is_empty() { resolvers(node, &via) } else { Vec::new() };
        let is_down = !applies_tables(node);
        Ok((TableExit { via, node_id: node.id.clone(), is_down, resolvers }, node))
    });
    Some(resolved)
}

/// The exit's resolvers that a query through it can reach.
fn resolvers(node: &Node, via: &Via) -> Vec<IpAddr> {
    let all = node.description.iter().flat_map(|description| &description.host_networks.upstream);
    let has_family = |resolver: &&IpAddr| {
        via.exit.source().is_none_or(|source| source.is_ipv4() == resolver.is_ipv4())
    };
    all.filter(has_family).copied().collect()
}

/// The option that tells the nodes a service's exit. Without it, they reject the service's traffic.
pub(crate) fn option(state: &State, service: &Service) -> Option<(String, String)> {
    let (exit, _) = resolve(state, &service.spec)?.ok()?;
    Some((EXIT_OPTION.to_owned(), serde_json::to_string(&exit).ok()?))
}

/// Why a service cannot get the label.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ExitRefusal {
    /// Tasks reach their exit by their address on that network.
    #[error("label {EGRESS_VIA}: the service needs the ingress network, which has been removed")]
    NoIngress,
    /// The label cannot be read.
    #[error("label {EGRESS_VIA}: {0}")]
    Unreadable(ViaError),
    /// The prefix is of the other IP version than the floating IP.
    #[error("label {EGRESS_VIA}: connections to {prefix} cannot have the address {address}")]
    OtherVersion {
        /// The prefix.
        prefix: IpNetwork,
        /// The floating IP.
        address: IpAddr,
    },
    /// Packets to the prefix never leave the cluster.
    #[error(
        "label {EGRESS_VIA}: {prefix} is within the subnet of the network {network}, so its packets \
         never leave the cluster; give that network another subnet"
    )]
    WithinNetwork {
        /// The prefix.
        prefix: IpNetwork,
        /// The name of one of the service's networks.
        network: String,
    },
    /// The label names nothing that could be an exit.
    #[error("label {EGRESS_VIA}: {0}; {remedy}", remedy = .0.remedy())]
    NoExit(NoExit),
}

/// Checks a new or changed label. `present` is the service's stored specification. An exit that is gone
/// does not keep its service from being updated, and neither does a floating IP that waits for a holder.
///
/// # Errors
/// If the label could not work.
pub fn check(
    state: &State,
    present: Option<&ServiceSpec>,
    spec: &ServiceSpec,
) -> Result<(), ExitRefusal> {
    let Some(via) = Via::of(spec) else { return Ok(()) };
    if present.and_then(Via::of).as_ref() == Some(&via) {
        return Ok(());
    }
    let via = via.map_err(ExitRefusal::Unreadable)?;
    let ingress = state.ingress().ok_or(ExitRefusal::NoIngress)?;
    let own = attachments(spec).iter().filter_map(|attachment| network_of(state, attachment));
    let networks: Vec<&Network> = own.chain([ingress]).collect();
    via.prefixes.iter().try_for_each(|prefix| check_prefix(*prefix, &via.exit, &networks))?;
    match exit_node(state, &via.exit) {
        Ok(_) | Err(NoExit::NoHolder(_)) => Ok(()),
        Err(missing) => Err(ExitRefusal::NoExit(missing)),
    }
}

/// Rejects a prefix to which no packet could take the exit.
fn check_prefix(
    prefix: IpNetwork,
    exit: &ExitName,
    networks: &[&Network],
) -> Result<(), ExitRefusal> {
    if let Some(address) = exit.source().filter(|source| source.is_ipv4() != prefix.is_ipv4()) {
        return Err(ExitRefusal::OtherVersion { prefix, address });
    }
    let contains = |network: &&&Network| match prefix {
        IpNetwork::V4(prefix) => prefix.is_subnet_of(network.subnet),
        IpNetwork::V6(prefix) => network.subnet6.is_some_and(|subnet| prefix.is_subnet_of(subnet)),
    };
    match networks.iter().find(contains) {
        Some(network) => Err(ExitRefusal::WithinNetwork { prefix, network: network.name().into() }),
        None => Ok(()),
    }
}

/// The services whose label names this floating IP, in words. `None` if there are none.
pub(crate) fn users_of_address(state: &State, address: IpAddr) -> Option<String> {
    users(state, |exit| exit.source() == Some(address))
}

/// The services whose label names this node, in words. A floating IP moves to another one.
pub(crate) fn users_of_node(state: &State, id: &str) -> Option<String> {
    users(state, |exit| match exit {
        ExitName::Node(name) => node_named(state, name).is_ok_and(|node| node.id == id),
        ExitName::FloatingIp(_) => false,
    })
}

fn users(state: &State, is_meant: impl Fn(&ExitName) -> bool) -> Option<String> {
    let uses = |service: &&Service| {
        Via::of(&service.spec).is_some_and(|via| via.is_ok_and(|via| is_meant(&via.exit)))
    };
    let names: Vec<&str> = state.services.values().filter(uses).map(Service::name).collect();
    (!names.is_empty()).then(|| list(&names))
}

/// Where a service's traffic leaves, in a sentence.
pub(crate) fn describe(state: &State, spec: &ServiceSpec) -> Option<String> {
    Some(match resolve(state, spec)? {
        Err(missing) => format!("it has no exit, because {missing} (label {EGRESS_VIA})"),
        Ok((TableExit { via, .. }, node)) => {
            let prefixes: Vec<String> = via.prefixes.iter().map(ToString::to_string).collect();
            let traffic = match prefixes.as_slice() {
                [] => "its outbound traffic".to_owned(),
                prefixes => format!("its traffic to {}", prefixes.join(", ")),
            };
            let source = via.exit.source().map(|source| format!(", with the address {source}"));
            let source = source.unwrap_or_default();
            format!("{traffic} leaves from {}{source} (label {EGRESS_VIA})", node.hostname())
        }
    })
}

/// What keeps a service's traffic from its exit.
pub(crate) fn findings(state: &State, service: &Service) -> Option<Finding> {
    let object = format!("service {}", service.name());
    let rejected = |cause: String, remedy: &str| {
        let what = format!("its outbound connections are rejected, because {cause}");
        Some(finding(Severity::Critical, Fault::ExitUnavailable, &object, what, remedy))
    };
    let (exit, node) = match resolve(state, &service.spec)? {
        Ok(resolved) => resolved,
        Err(missing) => return rejected(missing.to_string(), missing.remedy()),
    };
    let name = node.hostname();
    if exit.is_down {
        let remedy = format!("start {name}, or specify another exit in the label {EGRESS_VIA}");
        return rejected(format!("its exit {name} is down"), &remedy);
    }
    let lacks_resolver = exit.via.prefixes.is_empty()
        && exit.resolvers.is_empty()
        && own_resolvers(&service.spec).next().is_none();
    lacks_resolver.then(|| {
        let what = format!(
            "it cannot look up names outside the cluster, because its exit {name} has no resolver on \
             another host that it can use"
        );
        let remedy = format!("give the service a DNS server that {name} reaches (dns in a stack file)");
        finding(Severity::Warning, Fault::ExitUnavailable, &object, what, remedy)
    })
}

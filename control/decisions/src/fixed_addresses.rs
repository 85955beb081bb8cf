//! Whether a service can have its fixed addresses. On an overlay they are its VIPs. Pure.
use crate::{
    ipam::{FIRST_HOST, HostNumbers, host_number},
    spec::network_of,
};
use shoal_model::{
    FixedAddresses, InvalidFixedAddresses, NetAddresses, Network, Service, State, attachments,
    docker::ServiceSpec, uses_vip,
};
use std::net::IpAddr;

/// Why a service cannot have a fixed address.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FixedAddressError {
    /// The label cannot be read.
    #[error(transparent)]
    Label(#[from] InvalidFixedAddresses),
    /// No network of the service has the address.
    #[error("fixed address {0} is in no subnet of the service's networks")]
    NoSubnet(IpAddr),
    /// The service has no VIP.
    #[error("fixed address {0} needs the endpoint mode vip")]
    NoVip(IpAddr),
    /// The service requests another one in the same subnet.
    #[error("fixed address {0} is the service's second one in its subnet")]
    Second(IpAddr),
    /// It is not for containers.
    #[error("fixed address {0} is reserved by its network")]
    Reserved(IpAddr),
    /// The service, task or container with this name has it.
    #[error("fixed address {0} is in use by {1}")]
    InUse(IpAddr, String),
}

impl FixedAddressError {
    /// What the user can do.
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::NoSubnet(_) => "create the network with a subnet that contains the address",
            Self::NoVip(_) => "remove the address, or the endpoint mode dnsrr",
            Self::InUse(..) => "choose another address, or remove the stack and deploy it again",
            Self::Label(_) | Self::Second(_) | Self::Reserved(_) => "correct the address",
        }
    }
}

/// Checks that the service with this specification has its fixed addresses, or can get them now.
///
/// # Errors
/// With the first address that it cannot get.
pub fn check_fixed_addresses(state: &State, spec: &ServiceSpec) -> Result<(), FixedAddressError> {
    let fixed = FixedAddresses::parse(spec.labels.as_ref())?;
    let networks = || attachments(spec).iter().map(|at| network_of(state, at));
    for address in fixed.0.iter().copied() {
        let Some(network) = networks().flatten().find(|network| contains(network, address)) else {
            // Only the nodes know the subnets of their own networks.
            if networks().any(|network| network.is_none_or(Network::is_node_local)) {
                continue;
            }
            return Err(FixedAddressError::NoSubnet(address));
        };
        if !uses_vip(spec) {
            return Err(FixedAddressError::NoVip(address));
        }
        if !on_network(&fixed, network).any(|first| first == address) {
            return Err(FixedAddressError::Second(address));
        }
        check_free(state, network, spec.name.as_deref().unwrap_or_default(), address)?;
    }
    Ok(())
}

/// The fixed addresses that count on a network: one of each family.
pub(crate) fn on_network(
    fixed: &FixedAddresses,
    network: &Network,
) -> impl Iterator<Item = IpAddr> + use<> {
    let v6 = fixed.v6_in(network.subnet6).map(IpAddr::V6);
    fixed.v4_in(network.subnet).map(IpAddr::V4).into_iter().chain(v6)
}

/// Checks that nothing but the service with this name has an address.
pub(crate) fn check_free(
    state: &State,
    network: &Network,
    service: &str,
    address: IpAddr,
) -> Result<(), FixedAddressError> {
    let has = |all: &[NetAddresses]| all.iter().any(|at| is_at(at, address));
    let is_vip = |of: &Service| of.endpoint.as_ref().is_some_and(|endpoint| has(&endpoint.vips));
    if state.service_named(service).is_some_and(is_vip) {
        return Ok(());
    }
    let reserved = HostNumbers::of(&network.spec, network.subnet, network.subnet6).reserved;
    let host = host_number(network, address);
    if address == network.subnet.broadcast()
        || host.is_some_and(|host| host < FIRST_HOST || reserved.contains(&host))
    {
        return Err(FixedAddressError::Reserved(address));
    }
    let services = state
        .services
        .values()
        .filter(|other| other.endpoint.as_ref().is_some_and(|endpoint| endpoint.has_vip(address)));
    let services = services.map(|other| format!("service {}", other.name()));
    let tasks = state.tasks.values().filter(|t| t.times.released.is_none() && has(&t.networks));
    let tasks = tasks.map(|task| format!("task {}", task.name));
    let containers = state.nodes.values().flat_map(|node| &node.attachments);
    let containers = containers.filter(|container| has(&container.networks));
    let containers = containers.map(|container| format!("container {}", container.name));
    match services.chain(tasks).chain(containers).next() {
        Some(holder) => Err(FixedAddressError::InUse(address, holder)),
        None => Ok(()),
    }
}

pub(crate) fn is_at(at: &NetAddresses, address: IpAddr) -> bool {
    address == at.v4 || at.v6.is_some_and(|v6| address == v6)
}

fn contains(network: &Network, address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => network.subnet.contains(v4),
        IpAddr::V6(v6) => network.subnet6.is_some_and(|subnet| subnet.contains(v6)),
    }
}

#[cfg(test)]
mod tests;

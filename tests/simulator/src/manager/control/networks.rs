//! Networks.
use super::Refusal;
use shoal_decisions::{allocate_subnet, network_user};
use shoal_model::{Meta, Network, State, docker};

pub(super) fn create(
    state: &State,
    name: &str,
    ipv6: bool,
    subnet: Option<&str>,
    id: String,
) -> Result<Network, Refusal> {
    let config = docker::IpamConfig { subnet: subnet.map(str::to_owned), ..Default::default() };
    let ipam = docker::Ipam { config: Some(vec![config]), ..Default::default() };
    let spec = docker::NetworkCreateRequest {
        name: name.to_owned(),
        enable_ipv6: Some(ipv6),
        ipam: subnet.is_some().then_some(ipam),
        ..Default::default()
    };
    if state.network_named(name).is_some() {
        return Err(Refusal::Other);
    }
    let (subnet, subnet6) = allocate_subnet(state, &spec).map_err(|_| Refusal::Other)?;
    Ok(Network { id, meta: Meta::default(), spec, ingress: false, subnet, subnet6 })
}

/// Whether the network cannot be removed.
pub(super) fn is_used(state: &State, network: &Network) -> bool {
    network_user(state, network).is_some()
}

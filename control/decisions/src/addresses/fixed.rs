//! Allocation of fixed VIPs.
//!
//! Other addresses come in pairs with one host number, and the state counts only the IPv4 half. The
//! halves of a fixed VIP may have different numbers, so [`FixedVips`] keeps both out of the pools.
use super::Pools;
use crate::{
    fixed_addresses::{check_free, is_at, on_network},
    frontends,
    ipam::host_number,
};
use shoal_model::{AddressOwner, FixedAddresses, NetAddresses, Network, Service, State};
use std::{collections::BTreeMap, net::IpAddr};

/// The addresses that services request, and IPv6 VIPs with a host number of their own, by service.
#[derive(Debug, Default)]
pub(crate) struct FixedVips(BTreeMap<String, Vec<IpAddr>>);

impl FixedVips {
    /// Reads a service again, which may be gone.
    pub(crate) fn update(&mut self, state: &State, id: &str) {
        let mut addresses = Vec::new();
        if let Some(service) = state.services.get(id) {
            // Only addresses on a service's own networks count, so it cannot block those of others.
            addresses.extend(frontends(state, &service.spec).flat_map(|frontend| frontend.fixed));
            let vips = service.endpoint.iter().flat_map(|endpoint| &endpoint.vips);
            addresses.extend(vips.filter_map(|vip| {
                let v6 = IpAddr::V6(vip.v6?);
                let network = state.networks.get(&vip.network_id)?;
                (host_number(network, v6) != host_number(network, vip.v4.into())).then_some(v6)
            }));
        }
        if addresses.is_empty() {
            self.0.remove(id);
        } else {
            self.0.insert(id.to_owned(), addresses);
        }
    }

    /// Whether a service requests an address that is not among these VIPs.
    pub(crate) fn is_waiting(&self, id: &str, vips: &[NetAddresses]) -> bool {
        let mut addresses = self.0.get(id).into_iter().flatten();
        addresses.any(|address| !vips.iter().any(|vip| is_at(vip, *address)))
    }

    pub(super) fn all(&self) -> impl Iterator<Item = IpAddr> {
        self.0.values().flatten().copied()
    }
}

/// Whether the IPv6 half of a VIP also belongs to a second name. Managers of 0.5 allow that.
fn is_of_second_name(state: &State, network: &Network, vip: &NetAddresses) -> bool {
    let Some(v6) = vip.v6.map(IpAddr::V6) else { return false };
    let endpoints = state.services.values().flat_map(|service| &service.endpoint);
    host_number(network, v6) != host_number(network, vip.v4.into())
        && endpoints.flat_map(|endpoint| &endpoint.second_vips).any(|second| is_at(second, v6))
}

impl Pools<'_> {
    /// Replaces the halves of a VIP by the service's fixed addresses, as far as these are free.
    pub(crate) fn with_fixed(&mut self, service: &Service, mut vip: NetAddresses) -> NetAddresses {
        let state = self.state;
        let network = state.networks.get(&vip.network_id).filter(|network| !network.ingress);
        let Some(network) = network else { return vip };
        if is_of_second_name(state, network, &vip)
            && let Ok(free) = self.take(&network.id, &AddressOwner::vip(service), Vec::new())
        {
            // Until this change is stored, the service could claim the address again as its own.
            return NetAddresses { v6: free.v6, ..vip };
        }
        for address in on_network(&FixedAddresses::of(service.spec.labels.as_ref()), network) {
            if !is_at(&vip, address) && self.claim(service, network, address) {
                match address {
                    IpAddr::V4(v4) => vip.v4 = v4,
                    IpAddr::V6(v6) => vip.v6 = Some(v6),
                }
            }
        }
        vip
    }

    fn claim(&mut self, service: &Service, network: &Network, address: IpAddr) -> bool {
        // A waiting service comes here in every call, and the index is quicker than the search.
        let held = self.state.addresses_held(&network.id);
        let is_held =
            matches!(address, IpAddr::V4(v4) if held.is_some_and(|all| all.contains_key(&v4)));
        !is_held
            && check_free(self.state, network, service.name(), address).is_ok()
            && self.given.insert(address)
    }
}

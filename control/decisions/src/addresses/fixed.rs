//! Allocation of fixed VIPs.
//!
//! Other addresses come in pairs with one host number, and the state counts only the IPv4 half. The
//! halves of a fixed VIP may have different numbers, so [`FixedVips`] keeps both out of the pools.
use super::Pools;
use crate::{
    fixed_addresses::{check_free, is_at, on_network},
    ipam::host_number,
    spec::network_of,
};
use shoal_model::{FixedAddresses, NetAddresses, Network, Service, State, attachments};
use std::{collections::BTreeMap, net::IpAddr};

/// The addresses that services request, and IPv6 VIPs with a host number of their own, by service.
#[derive(Debug, Default)]
pub(crate) struct FixedVips(BTreeMap<String, Vec<IpAddr>>);

impl FixedVips {
    /// Reads a service again, which may be gone.
    pub(crate) fn update(&mut self, state: &State, id: &str) {
        let mut addresses = Vec::new();
        if let Some(service) = state.services.get(id) {
            addresses.extend(requested(state, service));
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

/// Only addresses on a service's own networks count, so it cannot block those of others.
fn requested(state: &State, service: &Service) -> Vec<IpAddr> {
    let fixed = FixedAddresses::of(service.spec.labels.as_ref());
    let networks = attachments(&service.spec).iter().filter_map(|at| network_of(state, at));
    networks.flat_map(|network| on_network(&fixed, network)).collect()
}

impl Pools<'_> {
    /// Replaces the halves of a VIP by the service's fixed addresses, as far as these are free.
    pub(crate) fn with_fixed(&mut self, service: &Service, mut vip: NetAddresses) -> NetAddresses {
        let state = self.state;
        let network = state.networks.get(&vip.network_id).filter(|network| !network.ingress);
        let Some(network) = network else { return vip };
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

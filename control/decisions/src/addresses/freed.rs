//! The former owners of a network's host numbers. A host number stands for an address of each family,
//! and the two may have had different owners.
use crate::ipam::host_number;
use ipnetwork::IpNetwork;
use shoal_model::{
    AddressOwner, Freed, FreedAddress, Network, State, Timestamp,
    bugs::{self, Bug},
};
use std::{
    cmp::Reverse,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

/// The smallest is reused first. VIPs come last, because some clients never look a name up again.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LastUse {
    was_vip: bool,
    freed_at: Timestamp,
}

/// What the state remembers about one network's addresses.
pub(super) struct FreedHosts<'a> {
    freed: &'a Freed,
    network: &'a Network,
}

impl<'a> FreedHosts<'a> {
    pub(super) fn of(state: &'a State, network: &'a Network) -> FreedHosts<'a> {
        FreedHosts { freed: &state.freed, network }
    }

    /// The host numbers that were this owner's VIPs, the latest first.
    pub(super) fn former_vips(&self, owner: &AddressOwner) -> Vec<u32> {
        if !owner.is_vip() || bugs::active(Bug::ForgetFormerVip) {
            return Vec::new();
        }
        let v6 = self.network.subnet6.map(IpNetwork::V6);
        let subnets = std::iter::once(IpNetwork::V4(self.network.subnet)).chain(v6);
        let vips = subnets.flat_map(|subnet| self.freed.vips_in(subnet));
        let mut own = Vec::from_iter(vips.filter(|(_, freed)| freed.owner == *owner));
        own.sort_by_key(|(_, freed)| Reverse(freed.at));
        own.into_iter().filter_map(|(address, _)| host_number(self.network, *address)).collect()
    }

    /// `None` if no former owner is known.
    pub(super) fn last_use(&self, host: u32) -> Option<LastUse> {
        let uses = self.entries(host);
        uses.map(|freed| LastUse { was_vip: freed.owner.is_vip(), freed_at: freed.at }).max()
    }

    /// Until when clients may take the host number for another owner's. `None` if they cannot now.
    pub(super) fn barred_until(
        &self,
        host: u32,
        owner: &AddressOwner,
        now: Timestamp,
    ) -> Option<Timestamp> {
        let of_others = self.entries(host).filter(|freed| freed.owner != *owner);
        of_others.map(FreedAddress::cached_until).max().filter(|until| *until > now)
    }

    fn entries(&self, host: u32) -> impl Iterator<Item = &'a FreedAddress> {
        let v4 = Ipv4Addr::from_bits(self.network.subnet.network().to_bits().wrapping_add(host));
        let base6 = self.network.subnet6.map(|subnet| subnet.network().to_bits());
        let v6 = base6.map(|base| IpAddr::V6(Ipv6Addr::from_bits(base | u128::from(host))));
        let addresses = std::iter::once(IpAddr::V4(v4)).chain(v6);
        let entries = addresses.filter_map(|address| self.freed.address(address));
        entries.filter(|_| !bugs::active(Bug::ReuseCachedAddress))
    }
}

#[cfg(test)]
mod tests;

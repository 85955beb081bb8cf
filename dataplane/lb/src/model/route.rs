//! The host's routes, which the caller looks up, and the subnets of Shoal's networks.
use super::{Packet, Refusal, names::ip, packet::dropped, run::Run};
use crate::contents::Prefix;
use shoal_maps::{
    Address, DropReason, EgressInterface, EgressInterfaceKey, GATEWAY, IPSEC, LOCAL_ROUTE,
    stub_index,
};
use std::net::IpAddr;

/// How the host reaches an address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Route {
    /// Index of the interface.
    pub ifindex: u32,
    /// Source address.
    pub source: IpAddr,
    /// MTU, bytes.
    pub mtu: usize,
}

/// Where the destination of a container's packet is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    /// In the subnet of the source address.
    Subnet,
    /// That subnet's gateway.
    Gateway,
    Elsewhere,
}

impl<'a> Run<'a> {
    pub(crate) fn egress_interface(&self, ifindex: u32, v6: bool) -> Option<&'a EgressInterface> {
        let version = if v6 { 6 } else { 4 };
        self.contents.egress_interfaces.get(&EgressInterfaceKey { ifindex, version })
    }

    /// Whether the host takes packets for this address itself.
    pub(crate) fn is_local(&self, address: Address) -> bool {
        self.contents.node_addresses.contains(&address) || self.entry(address) == Some(LOCAL_ROUTE)
    }

    pub(crate) fn place(&self, packet: &Packet) -> Place {
        match (self.entry(packet.destination), self.entry(packet.source)) {
            (Some(to), Some(from)) if to | GATEWAY == from | GATEWAY => {
                if to & GATEWAY == 0 {
                    Place::Subnet
                } else {
                    Place::Gateway
                }
            }
            _ => Place::Elsewhere,
        }
    }

    /// Refuses an address to which the host encrypts its own packets by a policy of IPsec.
    pub(crate) fn check_ipsec(&self, address: Address) -> Result<(), Refusal> {
        let all = self.contents.sources.iter().take_while(|((ifindex, _), _)| *ifindex == IPSEC);
        if longest(all.map(|((_, prefix), source)| (prefix, source)), address)
            == Some(Address::NONE)
        {
            let why = format!("packets to {} would bypass an IPsec policy", ip(address));
            return dropped(DropReason::Unroutable, why);
        }
        Ok(())
    }

    /// The interface by which a reply leaves: the one of its client's packets, or the one of the host's
    /// route if the first has no route to the client.
    pub(crate) fn interface_of_reply(&self, packet: &Packet, arrival: u32) -> u32 {
        let stub = stub_index(arrival, packet.v6);
        let routes = self.contents.sources.iter().filter(|((index, _), _)| *index == stub);
        let routes = routes.map(|((_, prefix), value)| (prefix, value));
        if longest(routes, packet.destination) != Some(Address::NONE) {
            return arrival;
        }
        match (self.context.route)(ip(packet.source), ip(packet.destination)) {
            Some(route) if self.egress_interface(route.ifindex, packet.v6).is_some() => {
                route.ifindex
            }
            _ => arrival,
        }
    }

    fn entry(&self, address: Address) -> Option<u32> {
        longest(self.contents.routes.iter(), address)
    }
}

/// The value with the longest prefix of an address.
fn longest<'a, T: Copy + 'a>(
    all: impl Iterator<Item = (&'a Prefix, &'a T)>,
    address: Address,
) -> Option<T> {
    let bits = u128::from_be_bytes(address.0);
    let covering = all.filter(|((length, prefix), _)| {
        *length == 0 || (bits ^ u128::from_be_bytes(prefix.0)) >> (128 - *length) == 0
    });
    covering.max_by_key(|((length, _), _)| length).map(|(_, value)| *value)
}

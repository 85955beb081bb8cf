//! The host's routes, which the caller looks up, and the subnets of Shoal's networks.
use super::{Packet, run::Run};
use shoal_maps::{Address, EgressInterface, EgressInterfaceKey, GATEWAY, LOCAL_ROUTE};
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

    /// The entry of `ROUTES` with the longest prefix.
    fn entry(&self, address: Address) -> Option<u32> {
        let bits = u128::from_be_bytes(address.0);
        let covers = |(length, prefix): &(u32, Address)| {
            let differs = bits ^ u128::from_be_bytes(prefix.0);
            *length == 0 || differs >> (128 - *length) == 0
        };
        let all = self.contents.routes.iter().filter(|(prefix, _)| covers(prefix));
        all.max_by_key(|((length, _), _)| length).map(|(_, value)| *value)
    }
}

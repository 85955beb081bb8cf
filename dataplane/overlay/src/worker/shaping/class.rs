//! Finds the flow and the class of a packet for a shaped path.

use crate::packet::{
    checksum::{TCP, UDP},
    geneve, icmp_error, omitted,
};
use shoal_shaper::Class;
use std::{hash::BuildHasher, net::Ipv4Addr};

/// Differentiated services codepoints: lower effort (RFC 8622), and network control (RFC 4594, 3.2).
const LE: u8 = 1;
const CS6: u8 = 48;
/// Bytes of an IP header without options.
const V4_HEADER: usize = 20;
const V6_HEADER: usize = 40;
/// The flag "more fragments" and the offset.
const FRAGMENT: u16 = 0x3fff;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Sorted {
    pub(super) flow: u64,
    pub(super) class: Class,
}

struct Header<'a> {
    dscp: u8,
    protocol: u8,
    /// The source, followed by the destination.
    addresses: &'a [u8],
    ports: Option<&'a [u8]>,
}

/// Anyone may ask for less. Only the node itself gets priority, and not for what its routing mesh
/// forwards.
pub(super) fn sort(packet: &[u8], own: Option<Ipv4Addr>, hasher: &impl BuildHasher) -> Sorted {
    let inner = mesh_payload(packet, own);
    let Some(header) = Header::parse(inner.unwrap_or(packet)) else {
        return Sorted { flow: 0, class: Class::Ordinary };
    };
    let is_own = inner.is_none()
        && header.protocol == TCP
        && header.addresses.len() == 2 * size_of::<Ipv4Addr>()
        && own.is_some_and(|own| header.addresses.starts_with(&own.octets()));
    let class = match header.dscp {
        LE => Class::Bulk,
        CS6 if is_own => Class::Control,
        _ => Class::Ordinary,
    };
    Sorted { flow: hasher.hash_one((header.protocol, header.addresses, header.ports)), class }
}

fn mesh_payload(packet: &[u8], own: Option<Ipv4Addr>) -> Option<&[u8]> {
    let (outer, inner) = packet.split_first_chunk::<{ geneve::OVERHEAD }>()?;
    let mut outer = *outer;
    outer[0] &= !omitted::MARK;
    icmp_error::is_routing_mesh(&outer, own).then_some(inner)
}

impl Header<'_> {
    fn parse(packet: &[u8]) -> Option<Header<'_>> {
        let first = packet.first()? & !omitted::MARK;
        let ports = |protocol: u8, at: usize| match protocol {
            TCP | UDP => packet.get(at..at + 4),
            _ => None,
        };
        match first >> 4 {
            4 => {
                let fixed = packet.first_chunk::<V4_HEADER>()?;
                let protocol = fixed[9];
                // Only a first fragment has ports, and it must stay with the others.
                let is_whole = u16::from_be_bytes([fixed[6], fixed[7]]) & FRAGMENT == 0;
                let ports = ports(protocol, usize::from(first & 0xf) * 4).filter(|_| is_whole);
                Some(Header { dscp: fixed[1] >> 2, protocol, addresses: &fixed[12..], ports })
            }
            6 => {
                let fixed = packet.first_chunk::<V6_HEADER>()?;
                let protocol = fixed[6];
                let dscp = (first & 0xf) << 2 | fixed[1] >> 6;
                let ports = ports(protocol, V6_HEADER);
                Some(Header { dscp, protocol, addresses: &fixed[8..], ports })
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packet::{
        samples::{packet, transport},
        vnet::Kind,
    };
    use proptest::prelude::*;
    use std::hash::{BuildHasherDefault, DefaultHasher};

    /// The source of the samples, and another address.
    const SENDER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
    const OTHER: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 9);

    fn sorted(packet: &[u8], own: Ipv4Addr) -> Sorted {
        sort(packet, Some(own), &BuildHasherDefault::<DefaultHasher>::default())
    }

    fn segment(v4: bool, tos: u8) -> Vec<u8> {
        let mut segment = packet(v4, Kind::Tcp, b"some", 0, 0);
        if v4 {
            segment[1] = tos;
        } else {
            segment[0] |= tos >> 4;
            segment[1] = tos << 4;
        }
        segment
    }

    /// With the inner packet's codepoint in the outer header too.
    fn in_mesh(inner: &[u8]) -> Vec<u8> {
        let mut outer = packet(true, Kind::Udp, &[&[0; 8], inner].concat(), 0, 0);
        outer[1] = inner[1];
        outer[22..24].copy_from_slice(&shoal_maps::GENEVE_PORT.to_be_bytes());
        outer
    }

    #[test]
    fn only_the_node_itself_gets_priority() {
        let urgent = segment(true, 0xc0);
        assert_eq!(sorted(&urgent, SENDER).class, Class::Control);
        assert_eq!(sorted(&segment(true, 0), SENDER).class, Class::Ordinary);
        assert_eq!(sorted(&urgent, OTHER).class, Class::Ordinary, "a container");
        assert_eq!(sorted(&in_mesh(&urgent), SENDER).class, Class::Ordinary, "a visitor");
        let mut lookalike = segment(false, 0xc0);
        lookalike[8..12].copy_from_slice(&SENDER.octets());
        assert_eq!(sorted(&lookalike, SENDER).class, Class::Ordinary);
    }

    #[test]
    fn anyone_can_yield_with_or_without_ecn_and_checksums() {
        for tos in [0x04, 0x06] {
            for mut bulk in [segment(true, tos), segment(false, tos), in_mesh(&segment(true, tos))]
            {
                let plain = sorted(&bulk, SENDER);
                assert_eq!(plain.class, Class::Bulk);
                bulk[0] |= omitted::MARK;
                assert_eq!(sorted(&bulk, SENDER), plain);
            }
        }
    }

    #[test]
    fn connections_are_separate_flows_also_in_the_routing_mesh() {
        for v4 in [true, false] {
            let first = segment(v4, 0);
            let later = packet(v4, Kind::Tcp, b"more data", 0, 4);
            let mut other = first.clone();
            other[transport(&first) + 1] += 1;
            for wrap in [<[u8]>::to_vec, in_mesh] {
                let flow = |packet: &[u8]| sorted(&wrap(packet), SENDER).flow;
                assert_eq!(flow(&first), flow(&later));
                assert_ne!(flow(&first), flow(&other));
            }
        }
    }

    #[test]
    fn the_fragments_of_a_datagram_are_one_flow() {
        let mut first = packet(true, Kind::Udp, b"some", 0, 0);
        first[6] = 0x20;
        let mut last = first.clone();
        last[6..8].copy_from_slice(&[0, 1]);
        last[20..].fill(7);
        assert_eq!(sorted(&first, OTHER), sorted(&last, OTHER));
    }

    proptest! {
        #[test]
        fn no_other_bytes_get_priority(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            prop_assert_ne!(sorted(&bytes, OTHER).class, Class::Control);
        }
    }
}

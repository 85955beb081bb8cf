//! ICMP errors for packets that are longer than the path MTU, as a router sends them:
//! "fragmentation needed" of IPv4 (RFC 1191), "packet too big" of IPv6 (RFC 4443, 3.2).

use crate::{
    packet::{
        checksum::{UDP, finish, pseudo_header, sum},
        geneve::{self, OVERHEAD},
    },
    peers::echo::ICMP,
};
use shoal_maps::GENEVE_PORT;
use std::net::Ipv4Addr;

/// Minimum MTU of an IPv6 link (RFC 8200, section 5).
const MIN_MTU_V6: usize = 1_280;
/// Maximum length of an error with the packet it quotes (RFC 1812, 4.3.2.3; RFC 4443, 2.4).
const MAX_ERROR_V4: usize = 576;
const MAX_ERROR_V6: usize = 1_280;
const ICMPV6: u8 = 58;
const TTL: u8 = 64;
/// Bits of the IPv4 header: DF, and the fragment offset.
const DONT_FRAGMENT: u8 = 0x40;
const OFFSET: u16 = 0x1fff;

/// Whether the packet belongs to the routing mesh and is sent from this node's overlay address.
pub(crate) fn is_routing_mesh(packet: &[u8], own_address: Option<Ipv4Addr>) -> bool {
    let own_address = own_address.map(|own_address| own_address.octets());
    packet.len() > 24
        && (packet[0], packet[9]) == (0x45, UDP)
        && own_address.is_some_and(|own_address| packet[12..16] == own_address)
        && packet[22..24] == GENEVE_PORT.to_be_bytes()
}

/// The error for the sender of `packet`, on a path that carries `mtu` bytes. None if the packet may
/// be fragmented, or must not cause an error.
///
/// Its source is the packet's destination: the BPF program at the device accepts only sources in
/// the receiver's network.
pub(crate) fn too_long(packet: &[u8], mtu: usize) -> Option<Vec<u8>> {
    match packet.first()? >> 4 {
        4 if packet.len() > mtu.max(20) => error_v4(packet, mtu),
        6 if packet.len() > mtu.max(MIN_MTU_V6) => (packet[6] != ICMPV6 || packet[40] >= 128)
            .then(|| error_v6(packet, mtu.max(MIN_MTU_V6))),
        _ => None,
    }
}

/// The same for a packet of the routing mesh: the error is for the client or task that sent the inner
/// packet. A node's own clients, which have its address, get none.
pub(crate) fn too_long_in_mesh(packet: &[u8], mtu: usize) -> Option<Vec<u8>> {
    let (outer, inner) = packet.split_first_chunk::<OVERHEAD>()?;
    let error = too_long(inner, mtu.checked_sub(OVERHEAD)?)?;
    let addresses = if inner[0] >> 4 == 4 { &inner[12..20] } else { &inner[8..40] };
    let (source, destination) = addresses.split_at(addresses.len() / 2);
    (source != destination).then(|| geneve::returned(outer, &error))
}

fn error_v4(packet: &[u8], mtu: usize) -> Option<Vec<u8>> {
    let header = usize::from(packet[0] & 0xf) * 4;
    let is_later_fragment = u16::from_be_bytes([packet[6], packet[7]]) & OFFSET != 0;
    // Echoes and other requests cause errors. ICMP errors do not (RFC 1122, 3.2.2).
    let is_error = packet[9] == ICMP && !matches!(packet.get(header), Some(0 | 8 | 13..=18));
    if packet[6] & DONT_FRAGMENT == 0 || is_later_fragment || is_error {
        return None;
    }
    let mut error = vec![0; 28];
    error.extend_from_slice(&packet[..packet.len().min(MAX_ERROR_V4 - 28)]);
    let length = error.len() as u16;
    error[0] = 0x45;
    error[2..4].copy_from_slice(&length.to_be_bytes());
    (error[8], error[9]) = (TTL, ICMP);
    error[12..16].copy_from_slice(&packet[16..20]);
    error[16..20].copy_from_slice(&packet[12..16]);
    // Destination unreachable, fragmentation needed.
    (error[20], error[21]) = (3, 4);
    error[26..28].copy_from_slice(&(mtu as u16).to_be_bytes());
    let checksum = finish(sum(&error[..20]));
    error[10..12].copy_from_slice(&checksum);
    let checksum = finish(sum(&error[20..]));
    error[22..24].copy_from_slice(&checksum);
    Some(error)
}

fn error_v6(packet: &[u8], mtu: usize) -> Vec<u8> {
    let mut error = vec![0; 48];
    error.extend_from_slice(&packet[..packet.len().min(MAX_ERROR_V6 - 48)]);
    let length = error.len() - 40;
    error[0] = 0x60;
    error[4..6].copy_from_slice(&(length as u16).to_be_bytes());
    (error[6], error[7]) = (ICMPV6, TTL);
    error[8..24].copy_from_slice(&packet[24..40]);
    error[24..40].copy_from_slice(&packet[8..24]);
    // Packet too big.
    error[40] = 2;
    error[44..48].copy_from_slice(&(mtu as u32).to_be_bytes());
    let checksum = finish(sum(&error[40..]) + pseudo_header(&error, ICMPV6, length));
    error[42..44].copy_from_slice(&checksum);
    error
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packet::{
        checksum::fold,
        samples::{fix, packet},
        vnet::Kind,
    };
    use proptest::prelude::*;

    #[test]
    fn the_sender_gets_an_error_with_the_path_mtu() {
        let long = packet(true, Kind::Udp, &[7; 1_372], 0, 0);
        let icmp = too_long(&long, 1_340).unwrap();
        assert_eq!((icmp.len(), &icmp[12..20]), (576, &[10, 0, 0, 2, 10, 0, 0, 1][..]));
        assert_eq!((icmp[9], icmp[20], icmp[21]), (1, 3, 4));
        assert_eq!(icmp[26..28], 1_340_u16.to_be_bytes());
        assert_eq!(icmp[28..], long[..548]);
        assert_eq!([fold(sum(&icmp[..20])), fold(sum(&icmp[20..]))], [0xffff; 2]);

        let long = packet(false, Kind::Udp, &[7; 1_372], 0, 0);
        let icmp = too_long(&long, 1_340).unwrap();
        assert_eq!((icmp.len(), icmp[6], icmp[40]), (1_280, 58, 2));
        assert_eq!((&icmp[8..24], &icmp[24..40]), (&long[24..40], &long[8..24]));
        assert_eq!(icmp[44..48], 1_340_u32.to_be_bytes());
        assert_eq!(fold(sum(&icmp[40..]) + pseudo_header(&icmp, 58, 1_240)), 0xffff);
        // The error never reports less than IPv6's minimum MTU.
        assert_eq!(too_long(&long, 900).unwrap()[44..48], 1_280_u32.to_be_bytes());
    }

    #[test]
    fn other_packets_cause_no_error() {
        let long = packet(true, Kind::Udp, &[7; 1_372], 0, 0);
        assert_eq!(too_long(&long, long.len()), None, "it fits");
        let without_df = {
            let mut p = long.clone();
            p[6] = 0;
            fix(&mut p);
            p
        };
        assert_eq!(too_long(&without_df, 1_340), None);
        let later_fragment = {
            let mut p = long.clone();
            p[7] = 9;
            p
        };
        assert_eq!(too_long(&later_fragment, 1_340), None);
        let an_error = too_long(&long, 1_340).unwrap();
        assert_eq!(too_long(&an_error, 500), None);
        let an_error = too_long(&packet(false, Kind::Udp, &[7; 1_372], 0, 0), 1_340).unwrap();
        assert_eq!(too_long(&an_error, 500), None);
    }

    #[test]
    fn packets_of_the_routing_mesh_are_recognised() {
        let [own, other] = [[10, 0, 0, 1], [10, 0, 0, 2]].map(|ip| Some(Ipv4Addr::from(ip)));
        let plain = packet(true, Kind::Udp, b"x", 0, 0);
        let mut mesh = plain.clone();
        mesh[22..24].copy_from_slice(&GENEVE_PORT.to_be_bytes());
        assert!(is_routing_mesh(&mesh, own) && !is_routing_mesh(&plain, own));
        assert!(!is_routing_mesh(&mesh, other) && !is_routing_mesh(&mesh, None));
        (0..25).for_each(|end| assert!(!is_routing_mesh(&mesh[..end.min(24)], own)));
    }

    proptest! {
        #[test]
        fn no_packet_causes_a_panic(
            packet in prop::collection::vec(any::<u8>(), 0..100), mtu in 0_usize..100,
        ) {
            let _ = (too_long(&packet, mtu), too_long_in_mesh(&packet, mtu));
        }
    }
}

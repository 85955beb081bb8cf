//! TCP segments without checksums, between Shoal's engines.
//!
//! The segments of a GSO packet have no checksums until the engine computes them, and lose them again
//! when the peer merges them. In between, the message's tag protects the same bytes. So they travel
//! without, and say so by a mark. All other packets keep their checksums, right or wrong.

use crate::packet::{
    checksum::{TCP, UDP, finish, pseudo_header, set_ip_length, sum},
    geneve::OVERHEAD,
};

/// The mark, in a packet's first byte. It makes the IP version 12 or 14, which no WireGuard routes.
/// So a packet from outside cannot bring it along, whichever peer forwards it.
pub(crate) const MARK: u8 = 0x80;

/// Whether a packet has the checksums of its (inner) IP and TCP headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Checksums {
    Present,
    Omitted,
}

/// Where the (inner) IP header and the TCP header start. None if the packet must have its checksums.
pub(crate) fn headers(packet: &[u8]) -> Option<(usize, usize)> {
    let network = match packet.first_chunk::<OVERHEAD>()? {
        // An outer UDP checksum would cover the inner ones.
        outer if (outer[0], outer[9], outer[26], outer[27]) == (0x45, UDP, 0, 0) => OVERHEAD,
        _ => 0,
    };
    let transport = match packet[network..] {
        [0x45, _, _, _, _, _, _, _, _, TCP, ..] => network + 20,
        [0x60..=0x6f, _, _, _, _, _, TCP, ..] => network + 40,
        _ => return None,
    };
    (packet.len() >= transport + 20).then_some((network, transport))
}

/// Removes the mark of a packet from a peer. On a packet that must have its checksums the mark stays,
/// so that it is dropped as malformed.
pub(crate) fn take_mark(packet: &mut [u8]) -> Checksums {
    if packet.first().is_some_and(|first| first & MARK != 0) {
        packet[0] &= !MARK;
        if headers(packet).is_some() {
            return Checksums::Omitted;
        }
        packet[0] |= MARK;
    }
    Checksums::Present
}

/// Computes the checksums that were omitted.
pub(crate) fn complete(packet: &mut [u8]) {
    let Some((network, transport)) = headers(packet) else { return };
    let (ip, tcp) = packet[network..].split_at_mut(transport - network);
    set_ip_length(ip, ip.len(), ip.len() + tcp.len());
    tcp[16..18].fill(0);
    let checksum = finish(sum(tcp) + pseudo_header(ip, TCP, tcp.len()));
    tcp[16..18].copy_from_slice(&checksum);
}

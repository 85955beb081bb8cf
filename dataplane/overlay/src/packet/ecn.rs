//! Congestion marks (ECN, RFC 3168) of a packet and the datagram that carries it (RFC 6040). A
//! router marks the datagram. Without these functions the sender of the packet would not slow down.

use crate::packet::omitted;

/// The bits that a router sets: "congestion experienced".
pub(crate) const MARKED: u8 = 3;

/// The two ECN bits of a packet, which its datagram gets, too. Zero for other data.
pub(crate) fn bits(packet: &[u8]) -> u8 {
    match packet {
        [first, second, ..] if (first & !omitted::MARK) >> 4 == 4 => second & 3,
        [first, second, ..] if (first & !omitted::MARK) >> 4 == 6 => second >> 4 & 3,
        _ => 0,
    }
}

/// Marks a packet whose datagram was marked, if its transport protocol uses ECN.
pub(crate) fn mark(packet: &mut [u8]) {
    let before = bits(packet);
    if before == 0 {
        return;
    }
    if packet[0] >> 4 == 6 {
        packet[1] |= MARKED << 4;
    } else if let Some(checksum) = packet.get(10..12).and_then(<[u8]>::first_chunk) {
        // RFC 1624. A wrong checksum stays wrong.
        let sum = u32::from(!u16::from_be_bytes(*checksum)) + u32::from(MARKED - before);
        let sum = (sum & 0xffff) + (sum >> 16);
        packet[10..12].copy_from_slice(&(!(sum as u16)).to_be_bytes());
        packet[1] |= MARKED;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packet::{
        samples::{is_right, packet},
        vnet::Kind,
    };

    #[test]
    fn only_packets_that_use_ecn_are_marked_and_stay_valid() {
        for v4 in [true, false] {
            for before in 0..=MARKED {
                let mut sample = packet(v4, Kind::Udp, b"some", 0, 0);
                if v4 {
                    sample[1] = before | 0xb8;
                    crate::packet::samples::fix(&mut sample);
                } else {
                    sample[1] = before << 4;
                }
                assert_eq!(bits(&sample), before);
                mark(&mut sample);
                assert_eq!(bits(&sample), if before == 0 { 0 } else { MARKED });
                assert!(is_right(&sample), "{sample:?}");
            }
        }
        for bytes in [&mut [][..], &mut [0x45], &mut [0x45, 1], &mut [0x10; 40]] {
            mark(bytes);
        }
    }
}

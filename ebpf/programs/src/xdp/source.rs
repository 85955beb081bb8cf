//! Drops packets whose source address cannot be outside the cluster. The host would drop most of
//! them, too, but only after it has allocated a buffer and looked up a route.
use shoal_maps::{DropReason, xdp_source_bit_of_halves};

use crate::{
    Refusal,
    maps::{self, XDP_SOURCES},
    wire::{Packet, address},
};

/// 127.0.0.0/8 is the host itself; 224.0.0.0/4 is multicast (RFC 6890, 2.2.2; RFC 1122,
/// 3.2.1.3). 0.0.0.0 is the source of DHCP requests (RFC 2131), and some clouds use 240.0.0.0/4.
const LOOPBACK: u8 = 127;
const GROUPS: u8 = 224;
/// First byte of IPv6 multicast addresses (RFC 4291, 2.7).
const GROUPS_V6: u8 = 0xff;
/// `::1` (RFC 4291, 2.5.3).
const LOOPBACK_V6: [u64; 2] = [0, u64::from_ne_bytes([0, 0, 0, 0, 0, 0, 0, 1])];

/// Refuses a packet whose source cannot be outside.
#[inline(always)]
pub(crate) fn check(packet: &Packet) -> Result<(), Refusal> {
    let impossible = if packet.v6 {
        packet.source[0].to_ne_bytes()[0] == GROUPS_V6 || packet.source == LOOPBACK_V6
    } else {
        let [.., first, b, c, d] = packet.source[1].to_ne_bytes();
        first == LOOPBACK || first & 0xf0 == GROUPS || first & b & c & d == u8::MAX
    };
    if impossible || (is_suspect(packet) && is_inside(packet)) {
        return Err(DropReason::SpoofedSource.into());
    }
    Ok(())
}

#[inline(always)]
fn is_suspect(packet: &Packet) -> bool {
    let (word, bit) = xdp_source_bit_of_halves(packet.source[0] ^ packet.source[1]);
    XDP_SOURCES.get(word).is_some_and(|bits| bits & bit != 0)
}

/// Whether the source is an address of this node or of the overlay. Packets from the overlay arrive
/// through the tunnel.
#[inline(always)]
fn is_inside(packet: &Packet) -> bool {
    let source = address(packet.source);
    maps::is_own(&source) || maps::is_endpoint(&source)
}

//! ICMP errors to containers whose packets cannot be delivered (RFC 792, RFC 4443, 3.1). With them
//! a connection fails at once instead of after a timeout.
use aya_ebpf::{
    bindings::bpf_adj_room_mode::BPF_ADJ_ROOM_MAC,
    helpers::generated::{bpf_csum_diff, bpf_skb_adjust_room, bpf_skb_change_tail},
};
use shoal_maps::{DropReason, Endpoint};

use crate::{
    Refusal, deliver,
    packet::{ETHERNET, ICMP, ICMP_V6, Ipv4, Ipv6, Packet, UDP},
    rewrite::last_word,
};

/// Bytes quoted behind the IP header: the ports and TCP's sequence number.
const QUOTED: u32 = 8;
/// Type and code: communication administratively prohibited; no route.
const PROHIBITED: ([u8; 2], [u8; 2]) = ([3, 13], [1, 1]);
const NO_ROUTE: ([u8; 2], [u8; 2]) = ([3, 0], [1, 0]);
/// The same for UDP: network unknown; reject route. Linux does not report "no route" to a connected
/// UDP socket (`icmp_err_convert` in `net/ipv4/icmp.c`, `tab_unreach` in `net/ipv6/icmp.c`).
const NO_ROUTE_UDP: ([u8; 2], [u8; 2]) = ([3, 6], [1, 6]);
/// Time exceeded in transit.
const TIME_EXCEEDED: ([u8; 2], [u8; 2]) = ([11, 0], [3, 0]);
/// Asks for that error in place of a [`DropReason`].
pub(crate) const EXPIRED: u32 = u32::MAX;
const TTL: u8 = 64;

/// Header of ICMP, the second half zero.
#[repr(C, align(4))]
#[derive(Clone, Copy)]
struct Icmp {
    kind: [u8; 2],
    checksum: [u8; 2],
    rest: [u8; 4],
}

/// What the checksum of ICMPv6 covers beside the message (RFC 8200, 8.1).
#[repr(C, align(8))]
#[derive(Clone, Copy)]
struct Pseudo {
    source: [u8; 16],
    destination: [u8; 16],
    length: [u8; 4],
    next_header: [u8; 4],
}

/// Turns a refused packet into the error and sends it back.
#[inline(never)]
pub(crate) fn answer(packet: &mut Packet<'_>, sender: &Endpoint, reason: u32) -> i64 {
    match replace(packet, reason) {
        Ok(()) => deliver::back_to_container(packet, sender).map_or(-1, i64::from),
        Err(_) => -1,
    }
}

/// Turns a refused packet into the error, with a blank Ethernet header. Returns whether it did.
#[inline(never)]
pub(crate) fn make(packet: &mut Packet<'_>, reason: u32) -> bool {
    replace(packet, reason).is_ok() && deliver::put_blank_ethernet(packet).is_ok()
}

#[inline(always)]
fn replace(packet: &Packet<'_>, reason: u32) -> Result<(), Refusal> {
    let (v4, v6) = if reason == DropReason::Internal as u32 {
        PROHIBITED
    } else if reason == EXPIRED {
        TIME_EXCEEDED
    } else if packet.protocol == UDP {
        NO_ROUTE_UDP
    } else {
        NO_ROUTE
    };
    if packet.v6 { answer_v6(packet, v6) } else { answer_v4(packet, v4) }
}

#[inline(always)]
fn answer_v4(packet: &Packet<'_>, kind: [u8; 2]) -> Result<(), Refusal> {
    const HEADER: u32 = size_of::<Ipv4>() as u32;
    const ALL: u32 = HEADER + QUOTED;
    if packet.transport != packet.base + HEADER {
        return Err(DropReason::Unroutable.into());
    }
    cut(packet, ALL)?;
    let mut quoted: [u32; ALL as usize / 4] = packet.load(packet.base)?;
    let mut icmp = Icmp { kind, checksum: [0; 2], rest: [0; 4] };
    icmp.checksum = fold(sum(&mut quoted, sum(&mut icmp, 0)));
    let mut answer = Ipv4 {
        version_length: 0x45,
        service: 0,
        total_length: ((ALL + HEADER) as u16 + size_of::<Icmp>() as u16).to_be_bytes(),
        id: [0; 2],
        fragment: [0; 2],
        ttl: TTL,
        protocol: ICMP,
        checksum: [0; 2],
        source: last_word(&packet.destination).to_ne_bytes(),
        destination: last_word(&packet.source).to_ne_bytes(),
    };
    answer.checksum = fold(sum(&mut answer, 0));
    grow(packet, HEADER + size_of::<Icmp>() as u32)?;
    packet.store(ETHERNET, answer)?;
    packet.store(ETHERNET + HEADER, icmp)
}

#[inline(always)]
fn answer_v6(packet: &Packet<'_>, kind: [u8; 2]) -> Result<(), Refusal> {
    const HEADER: u32 = size_of::<Ipv6>() as u32;
    const ALL: u32 = HEADER + QUOTED;
    cut(packet, ALL)?;
    let mut quoted: [u32; ALL as usize / 4] = packet.load(packet.base)?;
    let mut icmp = Icmp { kind, checksum: [0; 2], rest: [0; 4] };
    let length = ALL as u16 + size_of::<Icmp>() as u16;
    let mut pseudo = Pseudo {
        source: packet.destination.0,
        destination: packet.source.0,
        length: u32::from(length).to_be_bytes(),
        next_header: [0, 0, 0, ICMP_V6],
    };
    icmp.checksum = fold(sum(&mut quoted, sum(&mut icmp, sum(&mut pseudo, 0))));
    let answer = Ipv6 {
        version_class_flow: [0x60, 0, 0, 0],
        payload_length: length.to_be_bytes(),
        next_header: ICMP_V6,
        hop_limit: TTL,
        source: packet.destination,
        destination: packet.source,
    };
    grow(packet, HEADER + size_of::<Icmp>() as u32)?;
    packet.store(ETHERNET, answer)?;
    packet.store(ETHERNET + HEADER, icmp)
}

/// Truncates the packet to so many bytes from the IP header on.
#[inline(always)]
fn cut(packet: &Packet<'_>, bytes: u32) -> Result<(), Refusal> {
    // SAFETY: the helper cuts or fails.
    let refused = unsafe { bpf_skb_change_tail(packet.skb(), packet.base + bytes, 0) };
    if refused == 0 { Ok(()) } else { Err(DropReason::Helper.into()) }
}

/// Makes room before the IP header. The kernel then takes that room for the IP header, which a later
/// encapsulation relies on.
#[inline(always)]
fn grow(packet: &Packet<'_>, bytes: u32) -> Result<(), Refusal> {
    // SAFETY: the helper makes the room or fails.
    let refused = unsafe { bpf_skb_adjust_room(packet.skb(), bytes as i32, BPF_ADJ_ROOM_MAC, 0) };
    if refused == 0 { Ok(()) } else { Err(DropReason::Helper.into()) }
}

/// Adds to a sum of RFC 1071. The length of `T` is a multiple of four.
#[inline(always)]
fn sum<T>(value: &mut T, before: u32) -> u32 {
    let (at, length) = ((&raw mut *value).cast(), size_of::<T>() as u32);
    // SAFETY: the value has the given length.
    unsafe { bpf_csum_diff(core::ptr::null_mut(), 0, at, length, before) as u32 }
}

#[inline(always)]
fn fold(sum: u32) -> [u8; 2] {
    let sum = (sum & 0xffff) + (sum >> 16);
    let sum = (sum & 0xffff) + (sum >> 16);
    (!(sum as u16)).to_ne_bytes()
}

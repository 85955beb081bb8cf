//! Path MTU. A redirect into the tunnel checks no size. So packets that do not fit the tunnel, and
//! may not be fragmented, are answered here by an ICMP error with the MTU (RFC 1191, RFC 8201).
//! [`crate::link_mtu`] does the same for the host's interfaces.
use aya_ebpf::{
    bindings::bpf_adj_room_mode::BPF_ADJ_ROOM_MAC, helpers::generated::bpf_skb_adjust_room,
    macros::map, maps::PerCpuArray,
};
use shoal_maps::DropReason;

use crate::{
    Refusal, by_address, counters, flows,
    geneve::header_checksum,
    packet::{ETHERNET, ICMP, ICMP_V6, Ipv4, Ipv6, Packet, TCP},
    ping,
    rewrite::check,
    trim,
};

/// IPv4's flag "don't fragment" in the first byte of the fragment field (RFC 791, 3.1).
pub(crate) const DONT_FRAGMENT: u8 = 0x40;
/// Every link carries IPv6 packets of this size (RFC 8200, 5), so smaller ones are never too big.
const V6_MINIMUM: u32 = 1_280;
/// Bytes quoted behind the IP header: RFC 792 requires 64 bits, which contain the ports and TCP's
/// sequence number.
const QUOTED: u32 = 8;
/// Maximum length of IPv6 extension headers in a quote, in units of 8 bytes.
const MAX_EXTENSION_UNITS: u32 = 8;
/// Maximum number of errors a second on each CPU: Linux's `net.ipv4.icmp_msgs_per_sec`; RFC 4443,
/// 2.4 (f), requires a limit.
const PER_SECOND: u64 = 1_000;
const SECOND: u64 = 1_000_000_000;
const TTL: u8 = 64;

/// An ICMP header with the MTU, which has the same offset in both families (RFC 1191, 4; RFC 4443,
/// 3.2).
#[repr(C)]
#[derive(Clone, Copy)]
struct Header {
    kind: [u8; 2],
    checksum: u16,
    mtu: [u8; 4],
}

/// Type and code of "fragmentation needed", and of "packet too big".
const KIND_V4: [u8; 2] = [3, 4];
const KIND_V6: [u8; 2] = [2, 0];
const HEADER: u32 = size_of::<Header>() as u32;

/// The second in which errors were last sent, and their number.
#[map]
static ERRORS_SENT: PerCpuArray<[u64; 2]> = PerCpuArray::with_max_entries(1, 0);

/// The MTU to report to the packet's sender, if the packet is larger than `limit` and may not be
/// fragmented. For a GSO packet the size of its segments counts.
#[inline(always)]
pub(crate) fn exceeds(packet: &Packet<'_>, limit: u32) -> Result<Option<u32>, Refusal> {
    // The sender would not recognise a quoted packet that was translated.
    if packet.length <= limit || packet.translated {
        Ok(None)
    } else {
        exceeds_singly(packet, limit)
    }
}

#[inline(always)]
fn exceeds_singly(packet: &Packet<'_>, limit: u32) -> Result<Option<u32>, Refusal> {
    let limit = if packet.v6 { limit.max(V6_MINIMUM) } else { limit };
    // A packet that may be fragmented is sent whole, and WireGuard's datagram is fragmented.
    Ok((size(packet) > limit && !may_be_fragmented(packet)).then_some(limit))
}

/// The packet's size on a wire, bytes; for a GSO packet that of its segments.
#[inline(always)]
pub(crate) fn size(packet: &Packet<'_>) -> u32 {
    // SAFETY: the context is valid for the run of the program.
    match unsafe { (*packet.skb()).gso_size } {
        0 => packet.length,
        // TCP options are not counted. They are a few bytes, which do not justify the cost of
        // parsing.
        segment => {
            let header = if packet.protocol == TCP { 20 } else { 8 };
            packet.transport - packet.base + header + segment
        }
    }
}

#[inline(always)]
pub(crate) fn may_be_fragmented(packet: &Packet<'_>) -> bool {
    !packet.v6 && packet.load(packet.base + 6).is_ok_and(|flags: u8| flags & DONT_FRAGMENT == 0)
}

/// Turns a packet with an Ethernet header into the ICMP error that reports the MTU to its sender,
/// and counts it as dropped. The source is the packet's destination, which senders accept in both
/// families.
#[inline(always)]
pub(crate) fn answer(packet: &mut Packet<'_>, mtu: u32) -> Result<(), Refusal> {
    // Only the first fragment is answered. It has the ports, and no other fragment is larger.
    // The only ICMP that comes here is an echo request, never an error.
    let has_flow = packet.ports || by_address::applies(packet) || ping::is_icmp(packet);
    if !has_flow || packet.later || !may_send() {
        return Err(DropReason::TooBig.into());
    }
    let header = packet.transport - packet.base;
    let start: [u8; QUOTED as usize] = packet.load(packet.transport)?;
    let sum = u32::from(trim::fold(quoted_header(packet, header)?));
    let (kept, partial) = trim::cut(packet, QUOTED)?;
    let sum = if partial {
        // The quoted transport's checksum field holds the sum of the pseudo header, and the device
        // will complete it. Then the quoted transport sums up to the complement of the present
        // value.
        let field: [u8; 2] = packet.load(packet.transport + kept - 2)?;
        sum + u32::from(!u16::from_ne_bytes(field))
    } else {
        packet.store(packet.transport, start)?;
        trim::add(sum, &start)
    };
    let length = HEADER + header + kept;
    let room = HEADER + if packet.v6 { size_of::<Ipv6>() } else { size_of::<Ipv4>() } as u32;
    // SAFETY: the helper makes the room or fails.
    check(unsafe { bpf_skb_adjust_room(packet.skb(), room as i32, BPF_ADJ_ROOM_MAC, 0) })?;
    core::mem::swap(&mut packet.source, &mut packet.destination);
    let kind = if packet.v6 { KIND_V6 } else { KIND_V4 };
    let mut icmp = Header { kind, checksum: 0, mtu: mtu.to_be_bytes() };
    let mut sum = trim::add(u32::from(trim::fold(sum)), &icmp);
    if packet.v6 {
        sum = trim::add_pseudo(sum, packet, length, ICMP_V6);
    }
    icmp.checksum = !trim::fold(sum);
    packet.store(ETHERNET + room - HEADER, icmp)?;
    ip_header(packet, length)?;
    counters::dropped(DropReason::TooBig);
    Ok(())
}

/// Sum of the quoted IP header. An IPv4 header contains its own checksum and adds nothing.
#[inline(always)]
fn quoted_header(packet: &Packet<'_>, length: u32) -> Result<u32, Refusal> {
    if !packet.v6 {
        return Ok(0);
    }
    let fixed: Ipv6 = packet.load(packet.base)?;
    let mut sum = trim::add(0, &fixed);
    let mut at = size_of::<Ipv6>() as u32;
    for _ in 0..MAX_EXTENSION_UNITS {
        if at >= length {
            return Ok(sum);
        }
        let unit: [u8; 8] = packet.load(packet.base + at)?;
        sum = trim::add(sum, &unit);
        at += 8;
    }
    if at < length { Err(DropReason::TooBig.into()) } else { Ok(sum) }
}

/// Writes the header of an ICMP packet with `length` bytes behind it.
#[inline(always)]
fn ip_header(packet: &Packet<'_>, length: u32) -> Result<(), Refusal> {
    if packet.v6 {
        return packet.store(
            packet.base,
            Ipv6 {
                version_class_flow: [0x60, 0, 0, 0],
                payload_length: (length as u16).to_be_bytes(),
                next_header: ICMP_V6,
                hop_limit: TTL,
                source: packet.source,
                destination: packet.destination,
            },
        );
    }
    let mut ip = Ipv4 {
        version_length: 0x45,
        service: 0,
        total_length: (length as u16 + size_of::<Ipv4>() as u16).to_be_bytes(),
        id: [0; 2],
        fragment: [DONT_FRAGMENT, 0],
        ttl: TTL,
        protocol: ICMP,
        checksum: [0; 2],
        source: crate::rewrite::last_word(&packet.source).to_ne_bytes(),
        destination: crate::rewrite::last_word(&packet.destination).to_ne_bytes(),
    };
    ip.checksum = header_checksum(&ip);
    packet.store(packet.base, ip)
}

/// Whether another error may be sent this second.
#[inline(always)]
fn may_send() -> bool {
    let Some(slot) = ERRORS_SENT.get_ptr_mut(0) else { return false };
    // SAFETY: this CPU's own entry.
    let [second, sent] = unsafe { &mut *slot };
    let now = flows::now() / SECOND;
    if *second != now {
        (*second, *sent) = (now, 0);
    }
    *sent += 1;
    *sent <= PER_SECOND
}

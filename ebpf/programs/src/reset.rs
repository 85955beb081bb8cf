//! TCP resets. They answer segments of unknown connections, so that the sender fails at once
//! instead of after its timeout.
use aya_ebpf::helpers::generated::bpf_l3_csum_replace;
use shoal_maps::{DropReason, TCP_ACK, TCP_FIN, TCP_RST, TCP_SYN};

use crate::{
    Refusal, counters,
    packet::{Packet, TCP, TCP_SEQUENCE},
    ping, rewrite, trim,
};

/// A TCP header without options (RFC 9293, 3.1).
#[repr(C)]
#[derive(Clone, Copy)]
struct Tcp {
    source: [u8; 2],
    destination: [u8; 2],
    sequence: [u8; 4],
    acknowledgement: [u8; 4],
    data_offset: u8,
    flags: u8,
    window: [u8; 2],
    checksum: u16,
    urgent: [u8; 2],
}

const LENGTH: u32 = size_of::<Tcp>() as u32;
/// Time to live of packets that originate at a host (RFC 1700; Linux's default).
const TTL: u8 = 64;

/// Turns a TCP segment into the reset that answers it, and counts it as dropped. `reason` is the
/// number of a [`DropReason`]. Refuses packets that cannot be answered by a reset: other protocols,
/// resets, fragments without a TCP header.
#[inline(always)]
pub(crate) fn answer(packet: &mut Packet<'_>, reason: u32) -> Result<(), Refusal> {
    const NO_BACKEND: u32 = DropReason::NoBackend as u32;
    const NO_EXIT: u32 = DropReason::NoExit as u32;
    let reason = match reason {
        NO_BACKEND => DropReason::NoBackend,
        NO_EXIT => DropReason::NoExit,
        _ => DropReason::NoFlow,
    };
    if packet.protocol != TCP || packet.later || !packet.ports || packet.flags & TCP_RST != 0 {
        return Err(reason.into());
    }
    let header = packet.transport - packet.base;
    let numbers: [[u8; 4]; 3] = packet.load(packet.transport + TCP_SEQUENCE)?;
    let data = packet.length - header - u32::from(numbers[2][0] >> 4) * 4;
    let (_, partial) = trim::cut(packet, LENGTH)?;
    // RFC 9293, 3.5.2: the reset has the sequence number that the sender expects. If the segment
    // has no ACK, the reset acknowledges all of the segment instead.
    let (sequence, acknowledgement, flags) = if packet.flags & TCP_ACK != 0 {
        (numbers[1], [0; 4], TCP_RST)
    } else {
        // SYN and FIN have a sequence number each (RFC 9293, 3.4).
        let syn_fin =
            u32::from(packet.flags & TCP_SYN != 0) + u32::from(packet.flags & TCP_FIN != 0);
        let next = u32::from_be_bytes(numbers[0]).wrapping_add(data).wrapping_add(syn_fin);
        ([0; 4], next.to_be_bytes(), TCP_RST | TCP_ACK)
    };
    let mut tcp = Tcp {
        source: packet.destination_port,
        destination: packet.source_port,
        sequence,
        acknowledgement,
        data_offset: (LENGTH as u8 / 4) << 4,
        flags,
        window: [0; 2],
        checksum: 0,
        urgent: [0; 2],
    };
    let pseudo = trim::add_pseudo(0, packet, LENGTH, TCP);
    tcp.checksum = if partial {
        // The device adds the rest of the sum, or the kernel does when the packet leaves the host.
        trim::fold(pseudo)
    } else {
        !trim::fold(trim::add(pseudo, &tcp))
    };
    packet.store(packet.transport, tcp)?;
    ping::swap_addresses(packet)?;
    shorten(packet, header + LENGTH)?;
    counters::dropped(reason);
    Ok(())
}

/// Writes the packet's new length and TTL into its IP header.
#[inline(always)]
fn shorten(packet: &Packet<'_>, length: u32) -> Result<(), Refusal> {
    if packet.v6 {
        // RFC 8200, 3: the length is without the header, the hop limit at 7.
        packet.store(packet.base + 4, (length as u16 - 40).to_be_bytes())?;
        return packet.store(packet.base + 7, TTL);
    }
    // RFC 791, 3.1: length at 2, time to live and protocol at 8.
    word(packet, 2, (length as u16).to_be_bytes())?;
    word(packet, 8, [TTL, TCP])
}

/// Writes two bytes of an IPv4 header.
#[inline(always)]
fn word(packet: &Packet<'_>, at: u32, new: [u8; 2]) -> Result<(), Refusal> {
    let old: [u8; 2] = packet.load(packet.base + at)?;
    let (from, to) = (u64::from(u16::from_ne_bytes(old)), u64::from(u16::from_ne_bytes(new)));
    // SAFETY: the helper checks the offset. The header's checksum is at 10.
    rewrite::check(unsafe { bpf_l3_csum_replace(packet.skb(), packet.base + 10, from, to, 2) })?;
    packet.store(packet.base + at, new)
}

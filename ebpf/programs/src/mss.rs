//! Clamping of TCP's maximum segment size (MSS). A redirect into the tunnel checks no MTU. So the
//! MSS in SYNs is lowered to what fits the tunnel with the encapsulation.
use aya_ebpf::{bindings::__sk_buff, programs::TcContext};
use shoal_maps::{DropReason, NodeConfig};

use crate::{
    Refusal, geneve,
    packet::{Packet, TCP_CHECKSUM},
    rewrite,
};

/// Options of TCP (RFC 9293, 3.2).
const END: u8 = 0;
const NO_OPERATION: u8 = 1;
const MAXIMUM_SEGMENT_SIZE: u8 = 2;
const MAXIMUM_SEGMENT_SIZE_LENGTH: u8 = 4;
/// Maximum number of options searched. Common systems send at most seven with a SYN, and the MSS
/// first.
const MAX_OPTIONS: u32 = 16;
/// TCP's header without options, bytes.
pub(crate) const TCP_HEADER: u32 = 20;
/// Offset of the header's length (RFC 9293, 3.1: data offset).
pub(crate) const DATA_OFFSET: u32 = 12;
/// Lowest MSS that is written: every host must accept segments of this size (RFC 9293, 3.7.1).
const SMALLEST: u32 = 536;

/// Lowers the segment size in a SYN or SYN-ACK to what fits the tunnel.
#[inline(always)]
pub(crate) fn clamp(packet: &Packet<'_>, config: &NodeConfig) -> Result<(), Refusal> {
    clamp_to(packet, geneve::inner_mtu(config))
}

/// The same for packets of `mtu` bytes.
#[inline(always)]
pub(crate) fn clamp_to(packet: &Packet<'_>, mtu: u32) -> Result<(), Refusal> {
    let ip = if packet.v6 { 40 } else { 20 };
    let limit = mtu.saturating_sub(ip + TCP_HEADER);
    let limit = limit.clamp(SMALLEST, u32::from(u16::MAX));
    match lower_in_header(packet.skb(), packet.transport, limit) {
        0 => Ok(()),
        _ => Err(DropReason::Malformed.into()),
    }
}

/// Lowers the segment size in the TCP header at an offset. Returns 0 on success. Not inlined, so
/// that its callers need no stack for it.
#[inline(never)]
fn lower_in_header(skb: *mut __sk_buff, transport: u32, limit: u32) -> i32 {
    let ctx = TcContext::new(skb);
    let packet = Packet::unread(&ctx);
    match lower_in_options(&packet, transport, limit as u16) {
        Ok(()) => 0,
        Err(_) => 1,
    }
}

#[inline(always)]
fn lower_in_options(packet: &Packet<'_>, transport: u32, limit: u16) -> Result<(), Refusal> {
    let offset: u8 = packet.load(transport + DATA_OFFSET)?;
    let end = transport + u32::from(offset >> 4) * 4;
    let mut at = transport + TCP_HEADER;
    for _ in 0..MAX_OPTIONS {
        if at + u32::from(MAXIMUM_SEGMENT_SIZE_LENGTH) > end {
            return Ok(());
        }
        // The header ends before its options do. The receiver refuses such a packet.
        let Ok([kind, length]) = packet.load::<[u8; 2]>(at) else { return Ok(()) };
        match shoal_option_length(kind.into(), length.into()) {
            IS_LAST => return Ok(()),
            IS_SEGMENT_SIZE => return lower(packet, transport, at, limit),
            length => at += length,
        }
    }
    Ok(())
}

/// Results of [`shoal_option_length`] that are no lengths.
const IS_LAST: u32 = 0;
const IS_SEGMENT_SIZE: u32 = 256;

/// The bytes to skip for an option that begins with these two. A global function, because the
/// verifier checks such a function once. Inline, its paths would multiply with each option.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_option_length(kind: u32, length: u32) -> u32 {
    match (kind as u8, length as u8) {
        (NO_OPERATION, _) => 1,
        (END, _) | (_, 0 | 1) => IS_LAST,
        (MAXIMUM_SEGMENT_SIZE, MAXIMUM_SEGMENT_SIZE_LENGTH) => IS_SEGMENT_SIZE,
        (_, length) => length.into(),
    }
}

#[inline(always)]
fn lower(packet: &Packet<'_>, transport: u32, option: u32, limit: u16) -> Result<(), Refusal> {
    let Ok(offered) = packet.load::<[u8; 2]>(option + 2) else { return Ok(()) };
    if u16::from_be_bytes(offered) <= limit {
        return Ok(());
    }
    let checksum = transport + TCP_CHECKSUM;
    // An option may start at an odd offset. Then its bytes are swapped in the sum (RFC 1071, 2).
    let new = limit.to_be_bytes();
    let odd = (option - transport) % 2 == 1;
    let (from, to) = if odd { (swapped(offered), swapped(new)) } else { (offered, new) };
    rewrite::word(packet, checksum, from, to, 0)?;
    packet.store(option + 2, new)
}

#[inline(always)]
fn swapped([a, b]: [u8; 2]) -> [u8; 2] {
    [b, a]
}

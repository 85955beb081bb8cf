//! Sends a client's packet unchanged to the task's node, in Geneve (RFC 8926) over IPv4, as the
//! routing mesh does inside the tunnel. On that node the program `from_node` decapsulates it.
use aya_ebpf::{
    bindings::xdp_action::XDP_TX,
    helpers::generated::{bpf_ktime_get_coarse_ns, bpf_xdp_adjust_head},
    programs::XdpContext,
};
use shoal_maps::{DropReason, GENEVE_PORT, outer_source_port};

use crate::{
    Refusal,
    flows::Chosen,
    maps::XDP_CONFIG,
    wire::{Frame, Packet, load, store},
};

/// Bytes of IPv4, UDP and Geneve without options.
const OVERHEAD: u32 = 20 + 8 + 8;
/// Bytes of these headers and the Ethernet header.
const HEADERS: usize = 14 + OVERHEAD as usize;
/// EtherType of IPv4, version and header length, type of service.
const START: u32 = u32::from_ne_bytes([0x08, 0x00, 0x45, 0]);
/// Not to be fragmented, time to live 64, UDP (RFC 791, 3.1).
const KIND: u32 = u32::from_ne_bytes([0x40, 0, 64, 17]);
/// RFC 8926, 3.4: version, length of options, flags, EtherType of the inner packet.
const INNER_V4: u32 = u32::from_ne_bytes([0, 0, 0x08, 0x00]);
const INNER_V6: u32 = u32::from_ne_bytes([0, 0, 0x86, 0xdd]);

/// Encapsulates the packet and sends it out of the interface it came by.
#[inline(always)]
pub(crate) fn to_node(
    ctx: &XdpContext,
    packet: &Packet,
    hash: u64,
    to: Chosen,
) -> Result<u32, Refusal> {
    let config = XDP_CONFIG.get(0).ok_or(Refusal::Pass)?;
    // SAFETY: no arguments, no effects.
    let now = unsafe { bpf_ktime_get_coarse_ns() };
    let length = packet.length + OVERHEAD;
    if to.next_hop.until < now || length > config.mtu {
        return Err(Refusal::Pass);
    }
    // SAFETY: the helper makes the room or fails.
    if unsafe { bpf_xdp_adjust_head(ctx.ctx, -(OVERHEAD as i32)) } != 0 {
        return Err(Refusal::Pass);
    }
    let frame = Frame::of(ctx);
    if !frame.has(HEADERS) {
        return Err(DropReason::Helper.into());
    }
    let (from, node) = (u32::from_ne_bytes(config.address), u32::from_ne_bytes(to.next_hop.node));
    let total = (length as u16).to_be();
    // The port differs between flows (RFC 8926, 3.3). Devices that balance by ports then keep each
    // flow together.
    let source = outer_source_port((hash >> 48) as u16).to_be();
    let inner = if packet.v6 { INNER_V6 } else { INNER_V4 };
    let macs = (&raw const to.next_hop.to) as usize;
    // SAFETY: the frame has room for these headers. The two MAC addresses follow each other in the
    // entry as they do in the header.
    unsafe {
        store::<u64, 0>(frame.start, load::<u64, 0>(macs));
        store::<u32, 8>(frame.start, load::<u32, 8>(macs));
        store::<u32, 12>(frame.start, START);
        // The identification is zero: RFC 6864, 4.1.
        store::<u32, 16>(frame.start, u32::from(total));
        store::<u32, 20>(frame.start, KIND);
        store::<u16, 24>(frame.start, checksum(total, from, node));
        store::<u32, 26>(frame.start, from);
        store::<u32, 30>(frame.start, node);
        store::<u32, 34>(frame.start, u32::from(source) | u32::from(GENEVE_PORT.to_be()) << 16);
        // No checksum: RFC 8926, 3.3. The inner packet has its own.
        store::<u32, 38>(frame.start, u32::from((length as u16 - 20).to_be()));
        store::<u32, 42>(frame.start, inner);
        store::<u32, 46>(frame.start, (to.key << 8).to_be());
    }
    Ok(XDP_TX)
}

/// Checksum of the IPv4 header (RFC 1071). The words are in network order, and so is the sum.
#[inline(always)]
fn checksum(total: u16, from: u32, to: u32) -> u16 {
    let fixed = (START >> 16) + (KIND & 0xffff) + (KIND >> 16);
    let halves = |word: u32| (word & 0xffff) + (word >> 16);
    let sum = fixed + u32::from(total) + halves(from) + halves(to);
    let sum = (sum & 0xffff) + (sum >> 16);
    !((sum & 0xffff) + (sum >> 16)) as u16
}

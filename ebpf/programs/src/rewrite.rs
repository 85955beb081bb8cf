//! Translation of addresses and ports, with the checksums that cover them.
use aya_ebpf::{
    bindings::{BPF_F_MARK_MANGLED_0, BPF_F_PSEUDO_HDR},
    helpers::generated::{
        bpf_csum_diff, bpf_csum_update, bpf_l3_csum_replace, bpf_l4_csum_replace,
    },
};
use shoal_maps::{Address, DropReason};

use crate::{
    Refusal,
    packet::{Packet, TCP_ACKNOWLEDGEMENT, TCP_CHECKSUM, UDP},
};

/// What a decrement of IPv6's hop limit adds to a sum over the packet. The field is at an odd offset.
pub(crate) const ONE_HOP_LESS: u32 = !(u16::from_ne_bytes([0, 1]) as u32);

/// An end of a packet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    Source,
    Destination,
}

/// Writes a new address. Not inlined, since programs call it at many places.
#[inline(never)]
pub(crate) fn address(packet: &mut Packet<'_>, end: End, new: &Address) -> Result<(), Refusal> {
    if new.is_v4() == packet.v6 {
        // The tables lead from one address family to the other. Such a packet cannot be sent.
        return Err(DropReason::Helper.into());
    }
    packet.translated = true;
    let old = match end {
        End::Source => &packet.source,
        End::Destination => &packet.destination,
    };
    if packet.v6 {
        address_v6(packet, end, old, new)?
    } else {
        address_v4(packet, end, old, new)?
    }
    match end {
        End::Source => packet.source = *new,
        End::Destination => packet.destination = *new,
    }
    Ok(())
}

#[inline(always)]
fn address_v4(packet: &Packet<'_>, end: End, old: &Address, new: &Address) -> Result<(), Refusal> {
    let (old, new) = (last_word(old), last_word(new));
    if let Some(at) = packet.checksum() {
        let flags = u64::from(BPF_F_PSEUDO_HDR) | 4 | mangled(packet);
        // SAFETY: the helper checks the offset.
        check(unsafe {
            bpf_l4_csum_replace(packet.skb(), at, u64::from(old), u64::from(new), flags)
        })?;
    }
    // RFC 791, 3.1: the header's checksum is at 10, the addresses at 12 and 16.
    // SAFETY: the helper checks the offset.
    check(unsafe {
        bpf_l3_csum_replace(packet.skb(), packet.base + 10, u64::from(old), u64::from(new), 4)
    })?;
    let at = if end == End::Source { 12 } else { 16 };
    packet.store(packet.base + at, new)
}

#[inline(always)]
fn address_v6(packet: &Packet<'_>, end: End, old: &Address, new: &Address) -> Result<(), Refusal> {
    let (from, to) = (&raw const *old, &raw const *new);
    // SAFETY: both are 16 bytes, aligned, and only read.
    let difference =
        unsafe { bpf_csum_diff(from.cast_mut().cast(), 16, to.cast_mut().cast(), 16, 0) };
    if let Some(at) = packet.checksum() {
        let flags = u64::from(BPF_F_PSEUDO_HDR) | mangled(packet);
        // SAFETY: the helper checks the offset.
        check(unsafe { bpf_l4_csum_replace(packet.skb(), at, 0, difference as u64, flags) })?;
    }
    add_to_complete_sum(packet, difference as u32);
    // RFC 8200, 3.
    let at = if end == End::Source { 8 } else { 24 };
    packet.store_from(packet.base + at, new)
}

/// Writes a new port. The packet must have ports; only the first fragment contains them.
#[inline(always)]
pub(crate) fn port(packet: &mut Packet<'_>, end: End, new: [u8; 2]) -> Result<(), Refusal> {
    let (old, at) = match end {
        End::Source => (packet.source_port, 0),
        End::Destination => (packet.destination_port, 2),
    };
    if old == new {
        return Ok(());
    }
    if !packet.later {
        if let Some(checksum) = packet.checksum() {
            word(packet, checksum, old, new, mangled(packet))?;
        }
        packet.store(packet.transport + at, new)?;
    }
    match end {
        End::Source => packet.source_port = new,
        End::Destination => packet.destination_port = new,
    }
    Ok(())
}

/// Offsets of the time to live (RFC 791, 3.1) and of the hop limit (RFC 8200, 3).
#[inline(always)]
fn time_to_live_at(packet: &Packet<'_>) -> u32 {
    packet.base + if packet.v6 { 7 } else { 8 }
}

#[inline(always)]
pub(crate) fn time_to_live(packet: &Packet<'_>) -> Result<u8, Refusal> {
    packet.load(time_to_live_at(packet))
}

/// Lowers the time to live, as a router does. Refuses a packet whose time is over.
#[inline(never)]
pub(crate) fn lower_time_to_live(packet: &Packet<'_>) -> Result<(), Refusal> {
    let old = time_to_live(packet)?;
    if old <= 1 {
        return Err(DropReason::Unroutable.into());
    }
    if !packet.v6 {
        let [from, to] = [old, old - 1].map(|time| u16::from_ne_bytes([time, 0]).into());
        // SAFETY: the helper checks the offset.
        check(unsafe { bpf_l3_csum_replace(packet.skb(), packet.base + 10, from, to, 2) })?;
    } else {
        add_to_complete_sum(packet, ONE_HOP_LESS);
    }
    packet.store(time_to_live_at(packet), old - 1)
}

/// Updates the sum that some network cards compute over the whole packet (`CHECKSUM_COMPLETE`). If it is
/// wrong, the kernel logs "hw csum failure". Every change of an IPv6 header needs this. In an IPv4
/// header, the header's checksum cancels the change.
#[inline(always)]
pub(crate) fn add_to_complete_sum(packet: &Packet<'_>, difference: u32) {
    // SAFETY: the helper does nothing if there is no such sum.
    unsafe { bpf_csum_update(packet.skb(), difference) };
}

/// Writes a new acknowledgement number. The packet must be TCP.
#[inline(always)]
pub(crate) fn acknowledgement(packet: &Packet<'_>, old: u32, new: u32) -> Result<(), Refusal> {
    let (old, new) = (old.to_be(), new.to_be());
    let at = packet.transport + TCP_CHECKSUM;
    // SAFETY: the helper checks the offset.
    check(unsafe { bpf_l4_csum_replace(packet.skb(), at, u64::from(old), u64::from(new), 4) })?;
    packet.store(packet.transport + TCP_ACKNOWLEDGEMENT, new)
}

/// Updates the checksum at `at` for a change of two bytes.
#[inline(always)]
pub(crate) fn word(
    packet: &Packet<'_>,
    at: u32,
    old: [u8; 2],
    new: [u8; 2],
    flags: u64,
) -> Result<(), Refusal> {
    let (old, new) = (u16::from_ne_bytes(old), u16::from_ne_bytes(new));
    // SAFETY: the helper checks the offset.
    check(unsafe {
        bpf_l4_csum_replace(packet.skb(), at, u64::from(old), u64::from(new), 2 | flags)
    })
}

/// RFC 768: a UDP checksum of zero means "none" and must stay, and one that becomes zero is sent as
/// all ones.
#[inline(always)]
fn mangled(packet: &Packet<'_>) -> u64 {
    if packet.protocol == UDP { u64::from(BPF_F_MARK_MANGLED_0) } else { 0 }
}

#[inline(always)]
pub(crate) fn last_word(address: &Address) -> u32 {
    let a = &address.0;
    u32::from_ne_bytes([a[12], a[13], a[14], a[15]])
}

#[inline(always)]
pub(crate) fn check(refused: i64) -> Result<(), Refusal> {
    if refused == 0 { Ok(()) } else { Err(DropReason::Helper.into()) }
}

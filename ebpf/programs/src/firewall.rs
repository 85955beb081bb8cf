//! The host's firewall decides about the first packet of each connection to a published port.
//!
//! ```text
//! from_uplink ─ tagged ─▶ the host's stack: netdev ingress, prerouting, routing, input
//!                           └ Shoal's rule, the last of input ─▶ a copy leaves by the loopback device
//! from_uplink ◀─ marked as admitted ─ from_host ◀─────────────────────────────────┘
//! ```
//!
//! The tag is in the packet's priority, because firewalls overwrite marks: wg-quick does so for all
//! UDP. The way back has no firewall, but clears the priority.
use aya_ebpf::{
    bindings::BPF_F_INGRESS,
    helpers::generated::{bpf_l3_csum_replace, bpf_redirect, bpf_skb_change_type},
    programs::TcContext,
};
use shoal_maps::firewall::{
    ADMITTED, ASKED, ASKED_FRAGMENTABLE, IFINDEX, PROBE, PROBE_ASKED, PROBE_ETHERTYPE, TAGGED,
};

use crate::{
    Refusal,
    packet::{ETHERNET, ETHERTYPE_V6, Packet},
    rewrite::{ONE_HOP_LESS, add_to_complete_sum, check},
    too_big::{self, DONT_FRAGMENT},
};

/// `PACKET_HOST`.
pub(crate) const FOR_THIS_HOST: u32 = 0;

/// Whether the firewall has admitted this packet. A probe passes on to the firewall from here.
#[inline(always)]
pub(crate) fn has_admitted(ctx: &TcContext) -> Result<bool, Refusal> {
    let skb = ctx.skb.skb;
    // SAFETY: the context is valid for the run of the program, which may write these fields.
    unsafe {
        let mark = (*skb).mark;
        if mark != ADMITTED && mark != PROBE {
            return Ok(false);
        }
        (*skb).mark = 0;
        // The Ethernet header is that of the loopback device.
        bpf_skb_change_type(skb, FOR_THIS_HOST);
        if mark == PROBE {
            (*skb).priority = PROBE_ASKED | (*skb).ifindex & IFINDEX;
            return Err(Refusal::Pass);
        }
    }
    Ok(true)
}

/// Passes the packet to the host's stack, from which it comes back if the firewall admits it.
#[inline(always)]
pub(crate) fn ask(packet: &Packet<'_>) -> Refusal {
    let tag = if too_big::may_be_fragmented(packet) { ASKED_FRAGMENTABLE } else { ASKED };
    // SAFETY: as above.
    unsafe { (*packet.skb()).priority = tag | packet.ifindex() & IFINDEX };
    Refusal::Pass
}

/// Sends a tagged packet from the loopback device to the interface that its tag names. Returns `None`
/// for other packets.
#[inline(always)]
pub(crate) fn from_loopback(ctx: &TcContext) -> Result<Option<i32>, Refusal> {
    let skb = ctx.skb.skb;
    // SAFETY: as above.
    let priority = unsafe { (*skb).priority };
    if priority & TAGGED != ASKED {
        return Ok(None);
    }
    let mark = match priority & !IFINDEX {
        PROBE => PROBE,
        PROBE_ASKED => {
            // The daemon reads it, and the host's stack does not answer it.
            Packet::unread(ctx).store(ETHERNET - 2, PROBE_ETHERTYPE)?;
            return Err(Refusal::Pass);
        }
        ASKED_FRAGMENTABLE => {
            allow_fragments(&Packet::unread(ctx), ETHERNET)?;
            ADMITTED
        }
        _ => ADMITTED,
    };
    correct_complete_sum(&Packet::unread(ctx))?;
    // SAFETY: as above; the kernel checks the interface.
    unsafe {
        (*skb).mark = mark;
        (*skb).priority = 0;
        Ok(Some(bpf_redirect(priority & IFINDEX, BPF_F_INGRESS.into()) as i32))
    }
}

/// The copy has the network card's sum of the original. The kernel has lowered its hop limit without
/// updating that sum, and the redirect subtracts an Ethernet header that was never added.
#[inline(always)]
fn correct_complete_sum(copy: &Packet<'_>) -> Result<(), Refusal> {
    let header: [u16; ETHERNET as usize / 2] = copy.load(0)?;
    add_to_complete_sum(copy, header.iter().map(|word| u32::from(*word)).sum());
    let [.., ethertype] = header;
    if ethertype == u16::from_ne_bytes(ETHERTYPE_V6) {
        add_to_complete_sum(copy, ONE_HOP_LESS);
    }
    Ok(())
}

/// Clears "don't fragment" in an IPv4 packet. The flags are at 6, the checksum at 10 (RFC 791, 3.1).
#[inline(always)]
pub(crate) fn allow_fragments(packet: &Packet<'_>, base: u32) -> Result<(), Refusal> {
    let old: u8 = packet.load(base + 6)?;
    let [from, to] = [old, old & !DONT_FRAGMENT].map(|flags| u16::from_ne_bytes([flags, 0]).into());
    // SAFETY: the helper checks the offset.
    check(unsafe { bpf_l3_csum_replace(packet.skb(), base + 10, from, to, 2) })?;
    packet.store(base + 6, old & !DONT_FRAGMENT)
}

//! Tail calls to other programs. Rare or large code paths are separate programs, each with its own
//! stack. The verifier checks each by itself. The called program parses the packet again.
use aya_ebpf::programs::TcContext;
use shoal_maps::{ANSWER, AnswerKind, DropReason};

use crate::{Refusal, deliver, maps::PROGRAMS, packet::Packet, reset, too_big, waiting};

/// Passes the packet to the program at an index of `PROGRAMS`. Returns only if there is no such
/// program.
#[inline(always)]
pub(crate) fn tail_call(packet: &Packet<'_>, index: u32) -> Refusal {
    // SAFETY: no value here has a destructor, which would not run after the call.
    let _ = unsafe { PROGRAMS.tail_call(packet.context(), index) };
    DropReason::Helper.into()
}

/// Answers a packet, which must be unchanged, by a TCP reset.
#[inline(always)]
pub(crate) fn reset(packet: &Packet<'_>, reason: DropReason) -> Refusal {
    answer(packet, AnswerKind::Reset, reason as u32)
}

/// Answers a packet, which must be unchanged, by an ICMP error with the MTU, bytes.
#[inline(always)]
pub(crate) fn too_big(packet: &Packet<'_>, mtu: u32) -> Refusal {
    answer(packet, AnswerKind::TooBig, mtu)
}

#[inline(always)]
fn answer(packet: &Packet<'_>, kind: AnswerKind, number: u32) -> Refusal {
    with_arguments(packet, ANSWER, kind as u32, number)
}

/// As [`tail_call`], with two words that the program reads by [`arguments`].
#[inline(always)]
pub(crate) fn with_arguments(packet: &Packet<'_>, index: u32, first: u32, second: u32) -> Refusal {
    // SAFETY: the context is valid for the run of the program, which may use these words as it
    // likes.
    unsafe {
        (&raw mut (*packet.skb()).cb[0]).write_volatile(first);
        (&raw mut (*packet.skb()).cb[1]).write_volatile(second);
    }
    tail_call(packet, index)
}

#[inline(always)]
pub(crate) fn arguments(ctx: &TcContext) -> (u32, u32) {
    let skb = ctx.skb.skb;
    // SAFETY: as above.
    unsafe {
        ((&raw const (*skb).cb[0]).read_volatile(), (&raw const (*skb).cb[1]).read_volatile())
    }
}

/// Program `answer`: turns the packet into its answer and sends that back to the sender.
#[inline(always)]
pub(crate) fn handle(ctx: &TcContext) -> Result<i32, Refusal> {
    const RESET: u32 = AnswerKind::Reset as u32;
    const TOO_BIG: u32 = AnswerKind::TooBig as u32;
    let (kind, number) = arguments(ctx);
    let mut packet = Packet::unread(ctx);
    packet.read_untagged()?;
    // A container or process of this node has connected to the node itself.
    let itself = packet.source == packet.destination;
    if kind == RESET && number == DropReason::NoBackend as u32 {
        waiting::hold_syn(&packet)?;
    }
    match kind {
        RESET => reset::answer(&mut packet, number)?,
        TOO_BIG => too_big::answer(&mut packet, number)?,
        _ => return Err(DropReason::Helper.into()),
    }
    if itself {
        // SAFETY: as above.
        let ifindex = unsafe { (*packet.skb()).ifindex };
        return deliver::receive_on(&mut packet, ifindex);
    }
    deliver::return_to_sender(&packet)
}

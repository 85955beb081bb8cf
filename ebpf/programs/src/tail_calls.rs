//! Tail calls to other programs. Rare or large code paths are separate programs, each with its own
//! stack. The verifier checks each by itself. The called program parses the packet again.
use aya_ebpf::programs::TcContext;
use shoal_maps::{ANSWER, AnswerKind, DropReason, exit_program, waiting::OUTSIDE_WAIT_SECONDS};

use crate::{Refusal, deliver, exits, maps::PROGRAMS, packet::Packet, reset, too_big, waiting};

/// Added to an [`AnswerKind`] if the packet has arrived at an uplink with Ethernet headers.
const AT_ETHERNET_UPLINK: u32 = 1 << 8;
/// Added to an [`AnswerKind`] if the packet is a published port's reply as it would leave the node.
const LEAVING_REPLY: u32 = 1 << 9;
/// Added to an [`AnswerKind`] if this node is the exit of the packet's sender.
const FROM_CALLER: u32 = 1 << 10;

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

/// As [`too_big`], for a published port's reply that has its published address and an Ethernet header.
/// The error arrives on the uplink like a router's, and so finds the task on any node.
#[inline(always)]
pub(crate) fn reply_too_big(packet: &Packet<'_>, mtu: u32) -> Refusal {
    with_arguments(packet, ANSWER, AnswerKind::TooBig as u32 | LEAVING_REPLY, mtu)
}

/// As [`reset`] and [`too_big`], at an exit. The answer returns through the tunnel.
#[inline(always)]
pub(crate) fn answer_caller(packet: &Packet<'_>, kind: AnswerKind, number: u32) -> Refusal {
    with_arguments(packet, ANSWER, kind as u32 | FROM_CALLER, number)
}

#[inline(always)]
pub(crate) fn answer(packet: &Packet<'_>, kind: AnswerKind, number: u32) -> Refusal {
    with_arguments(packet, ANSWER, kind as u32, number)
}

/// As [`reset`] and [`too_big`], for a published port at an uplink with such a link header.
#[inline(always)]
pub(crate) fn answer_at_uplink(
    packet: &Packet<'_>,
    link_header: u32,
    kind: AnswerKind,
    number: u32,
) -> Refusal {
    let origin = if link_header == 0 { 0 } else { AT_ETHERNET_UPLINK };
    with_arguments(packet, ANSWER, kind as u32 | origin, number)
}

/// As [`tail_call`], with two words that the program reads by [`arguments`].
#[inline(always)]
pub(crate) fn with_arguments(packet: &Packet<'_>, index: u32, first: u32, second: u32) -> Refusal {
    set_arguments(packet, first, second);
    tail_call(packet, index)
}

#[inline(always)]
pub(crate) fn set_arguments(packet: &Packet<'_>, first: u32, second: u32) {
    // SAFETY: the context is valid for the run of the program, which may use these words as it
    // likes.
    unsafe {
        (&raw mut (*packet.skb()).cb[0]).write_volatile(first);
        (&raw mut (*packet.skb()).cb[1]).write_volatile(second);
    }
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
    let (request, number) = arguments(ctx);
    let kind = request & !(AT_ETHERNET_UPLINK | LEAVING_REPLY | FROM_CALLER);
    let mut packet = Packet::unread(ctx);
    packet.read_untagged()?;
    // A container or process of this node has connected to the node itself.
    let itself = packet.source == packet.destination;
    // A connection's first packet loses its Ethernet addresses on the way through the firewall.
    let is_from_firewall = !itself
        && request & AT_ETHERNET_UPLINK != 0
        && matches!(packet.load::<[u32; 3]>(0)?, [0, 0, 0]);
    if kind == RESET && number == DropReason::NoBackend as u32 {
        waiting::hold_syn(&packet, if is_from_firewall { OUTSIDE_WAIT_SECONDS } else { 0 })?;
    }
    match kind {
        RESET => reset::answer(&mut packet, number)?,
        TOO_BIG => too_big::answer(&mut packet, number)?,
        _ => return Err(DropReason::Helper.into()),
    }
    if request & FROM_CALLER != 0 {
        return Err(exits::tail_call(&packet, exit_program::TO_CALLER));
    }
    if request & LEAVING_REPLY != 0 {
        return deliver::receive_on(&mut packet, deliver::config()?.uplink_ifindex);
    }
    if itself {
        // SAFETY: as above.
        let ifindex = unsafe { (*packet.skb()).ifindex };
        return deliver::receive_on(&mut packet, ifindex);
    }
    if is_from_firewall {
        return deliver::to_neighbour(&packet, packet.ifindex());
    }
    deliver::return_to_sender(&packet)
}

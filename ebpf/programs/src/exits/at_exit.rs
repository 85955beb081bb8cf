//! The exit. It masquerades the packets of other nodes' tasks with the code for its own containers, so its
//! routes, its firewall and its rule for link-local addresses apply. It trusts nothing that the task's node
//! has checked.
use aya_ebpf::programs::TcContext;
use shoal_maps::{
    AnswerKind, DropReason, ExitCaller, FROM_EXIT_VNI, Flow, FlowAction, exit_program,
};

use super::{at_caller::read_reply, caller_of, is_listed, prefix_key, tail_call, unwrap};
use crate::{
    Refusal, counters, deliver,
    egress::{self, Origin},
    flows::{self, Entry},
    fragments, geneve, icmp,
    maps::found,
    mss,
    packet::{Packet, TCP},
    plain,
    rewrite::{self, End, last_word},
    route::{self, Route},
    tail_calls, too_big, unreachable, vlan,
};

/// Program `at_exit`: a packet in Geneve whose VNI is the key of a caller.
#[inline(always)]
pub(crate) fn from_caller(ctx: &TcContext) -> Result<i32, Refusal> {
    let mut packet = Packet::unread(ctx);
    let outer = unwrap(&mut packet)?;
    // The tunnel has proven which node sent the packet.
    let Some(caller) = caller_of(&outer.vni).filter(|caller| last_word(&caller.node) == outer.node)
    else {
        return Err(DropReason::SpoofedSource.into());
    };
    deliver::put_blank_ethernet(&mut packet)?;
    fragments::restore_ports(&mut packet)?;
    set_caller(&packet, outer.vni);
    let (error, reason) = match leave(&mut packet, caller, outer.vni) {
        Ok(Some(action)) => return Ok(action),
        Ok(None) => {
            packet.destination = Route::current()?.source;
            (unreachable::EXPIRED, DropReason::Unroutable)
        }
        Err(Refusal::Drop(
            reason @ (DropReason::Internal
            | DropReason::Unroutable
            | DropReason::NoPort
            | DropReason::NoExit),
        )) if !packet.later && egress::is_forwarded(&packet.destination) => (reason as u32, reason),
        Err(refusal) => return Err(refusal),
    };
    if !unreachable::make(&mut packet, error) {
        return Err(reason.into());
    }
    counters::dropped(reason);
    Err(tail_call(&packet, exit_program::TO_CALLER))
}

/// Checks and masquerades a caller's packet. Returns `None` if its time to live is over.
#[inline(always)]
fn leave(packet: &mut Packet<'_>, caller: &ExitCaller, key: u32) -> Result<Option<i32>, Refusal> {
    // The source is part of the flow's key, so a forged one would replace another sender's flow.
    let owner = found!(ENDPOINTS, &packet.source);
    if owner.is_some_and(|owner| owner.task != caller.sender.task)
        || route::is_local(&packet.source)
    {
        return Err(DropReason::SpoofedSource.into());
    }
    // An error must never answer an error, so other ICMP ends here.
    if !packet.has_ports() && egress::read_identifier(packet).is_err() {
        return Err(DropReason::BadEncapsulation.into());
    }
    let [first, second] = packet.destination.halves();
    if !prefix_key(caller.prefixes, first, second).is_some_and(is_listed) {
        return Err(DropReason::NoExit.into());
    }
    if route::is_local(&packet.destination) {
        return Err(DropReason::Internal.into());
    }
    let origin = Origin::Caller(key);
    let entry = Entry::of(packet)?;
    let known = entry.find().filter(|flow| egress::is_masqueraded(flow, &caller.sender));
    match known {
        Some(flow) => entry.update_state(flow, packet.flags, true),
        None if packet.protocol == TCP && !packet.opens() => {
            return Err(origin.answer(packet, AnswerKind::Reset, DropReason::NoFlow as u32));
        }
        None => {}
    }
    Route::current()?.fixed_source = caller.source;
    egress::leave(packet, &caller.sender, known, egress::Target::Outside, origin)
}

/// Program `exit_reply`: a packet from outside that belongs to a caller's flow, or an ICMP error about one.
#[inline(always)]
pub(crate) fn from_outside(ctx: &TcContext) -> Result<i32, Refusal> {
    let (link_header, _) = tail_calls::arguments(ctx);
    let mut packet = Packet::unread(ctx);
    let mut quoted = Packet::unread(ctx);
    packet.read_after(link_header)?;
    fragments::restore_ports(&mut packet)?;
    if read_reply(&mut packet)? {
        let flow = callers_flow(Entry::of(&packet)?)?;
        vlan::untag(&packet)?;
        if link_header == 0 {
            deliver::put_blank_ethernet(&mut packet)?;
        }
        if let Some(mtu) = too_big::exceeds(&packet, geneve::inner_mtu(deliver::config()?))? {
            return Err(tail_calls::answer_at_uplink(
                &packet,
                link_header,
                AnswerKind::TooBig,
                mtu,
            ));
        }
        rewrite::lower_time_to_live(&packet)?;
        egress::translate(&mut packet, End::Destination, &flow.address, flow.port)?;
        set_caller(&packet, flow.ingress_task);
    } else if icmp::quoted(&packet, &mut quoted)? {
        let flow = callers_flow(Entry::answering(&quoted)?)?;
        vlan::untag(&packet)?;
        icmp::translate(&mut packet, &mut quoted, End::Destination, &flow.address, flow.port)?;
        deliver::put_blank_ethernet(&mut packet)?;
        set_caller(&packet, flow.ingress_task);
    } else {
        return Err(Refusal::Pass);
    }
    Err(tail_call(&packet, exit_program::TO_CALLER))
}

/// The flow of the replies to a caller. If its task has lost this exit, the host gets the packet.
#[inline(always)]
fn callers_flow(entry: &Entry) -> Result<&'static Flow, Refusal> {
    let flow = entry.find().filter(|flow| {
        flows::is(flow, FlowAction::Unmasquerade)
            && caller_of(&flow.ingress_task).is_some_and(|caller| caller.sender.task == flow.task)
    });
    flow.ok_or(Refusal::Pass)
}

/// Notes the key of the caller to which program `to_caller` sends the packet. It has a word of its own,
/// which survives the arguments of program `answer`.
#[inline(always)]
fn set_caller(packet: &Packet<'_>, key: u32) {
    // SAFETY: the context is valid for the run of the program, which may use this word as it likes.
    unsafe { (&raw mut (*packet.skb()).cb[2]).write_volatile(key) }
}

/// Program `to_caller`: a packet with an Ethernet header, for the task that [`set_caller`] has noted.
#[inline(always)]
pub(crate) fn to_caller(ctx: &TcContext) -> Result<i32, Refusal> {
    // SAFETY: as above.
    let key = unsafe { (&raw const (*ctx.skb.skb).cb[2]).read_volatile() };
    let Some(caller) = caller_of(&key) else { return Err(DropReason::NoExit.into()) };
    let mut packet = Packet::unread(ctx);
    packet.read_untagged()?;
    // The ports choose the tunnel's worker. Only the first fragment has them, and none may overtake it.
    if packet.fragment {
        packet.source_port = [0; 2];
        packet.destination_port = [0; 2];
    }
    let config = deliver::config()?;
    if packet.syn()?.is_some() {
        mss::clamp(&packet, config)?;
    }
    if packet.has_ports() {
        plain::send::offer(&packet, None, Some((&caller.node, FROM_EXIT_VNI)));
    }
    geneve::to_node(&mut packet, config, &caller.node, FROM_EXIT_VNI)?;
    deliver::into_tunnel(config)
}

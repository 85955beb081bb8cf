//! The node of a task whose exit is another node. It translates nothing. It keeps one entry for each flow,
//! so that the task gets only replies, and only from the node through which the flow left.
use aya_ebpf::programs::TcContext;
use shoal_maps::{
    DropReason, Endpoint, Exit, Flow, FlowAction, THROUGH_EXIT, exit_way, state_flags,
};

use super::{exit_of, unwrap};
use crate::{
    Refusal,
    counters::{self, Direction},
    deliver, egress,
    flows::Entry,
    fragments, geneve, icmp,
    maps::found,
    mss, overlay,
    packet::{Packet, TCP},
    ping, plain, tail_calls, too_big,
};

/// Program `to_exit`: a container's packet that `egress` has checked.
#[inline(always)]
pub(crate) fn to_exit(ctx: &TcContext) -> Result<i32, Refusal> {
    let mut packet = Packet::unread(ctx);
    packet.read_ethernet()?;
    fragments::restore_ports(&mut packet)?;
    let Some(sender) = found!(ENDPOINTS, &packet.source) else {
        return Err(DropReason::SpoofedSource.into());
    };
    // The daemon may have changed the entry since `egress` read it.
    let is_remote = |exit: &&Exit| matches!(exit.way, exit_way::REMOTE | exit_way::SILENT);
    let Some(exit) = exit_of(&sender.task).filter(is_remote) else {
        return Err(DropReason::NoExit.into());
    };
    if !packet.has_ports() {
        egress::read_identifier(&mut packet)?;
    }
    let config = deliver::config()?;
    if let Some(mtu) = too_big::exceeds(&packet, geneve::inner_mtu(config))? {
        return Err(tail_calls::too_big(&packet, mtu));
    }
    track(&packet, sender, exit)?;
    if packet.syn()?.is_some() {
        mss::clamp(&packet, config)?;
    }
    counters::traffic(sender.task, packet.length, Direction::Sent);
    if packet.has_ports() {
        plain::send::offer(&packet, None, Some((&exit.node, exit.key)));
    }
    geneve::to_node(&mut packet, config, &exit.node, exit.key)?;
    deliver::into_tunnel(config)
}

/// Adds the packet's flow if it is new. A TCP connection that began at another exit is reset.
#[inline(always)]
fn track(packet: &Packet<'_>, sender: &Endpoint, exit: &Exit) -> Result<(), Refusal> {
    let entry = Entry::of(packet)?;
    if !packet.opens() {
        if entry
            .find()
            .is_some_and(|flow| egress::is_masqueraded(flow, sender) && exit.carries(flow))
        {
            return Ok(());
        }
        if packet.protocol == TCP {
            return Err(tail_calls::reset(packet, DropReason::NoFlow));
        }
    }
    entry.flow = Flow {
        address: exit.source,
        task: sender.task,
        action: FlowAction::Masquerade as u32,
        ingress_task: THROUGH_EXIT,
        state_flags: state_flags::FIRST,
        sequence: exit.node_word(),
        ..Flow::default()
    };
    entry.put();
    Ok(())
}

/// Program `from_exit`: a reply or an ICMP error for a task of this node.
#[inline(always)]
pub(crate) fn from_exit(ctx: &TcContext) -> Result<i32, Refusal> {
    let mut packet = Packet::unread(ctx);
    let mut quoted = Packet::unread(ctx);
    let outer = unwrap(&mut packet)?;
    fragments::restore_ports(&mut packet)?;
    let receiver = overlay::local_endpoint(&packet.destination)?;
    let is_reply = read_reply(&mut packet)?;
    let entry = if is_reply {
        Entry::answering(&packet)?
    } else if icmp::quoted(&packet, &mut quoted)? {
        Entry::of(&quoted)?
    } else {
        return Err(DropReason::BadEncapsulation.into());
    };
    let Some(flow) = entry.find().filter(|flow| {
        egress::is_masqueraded(flow, receiver)
            && flow.ingress_task == THROUGH_EXIT
            && flow.sequence == outer.node
    }) else {
        return Err(DropReason::NoFlow.into());
    };
    if is_reply {
        entry.update_state(flow, packet.flags, false);
    }
    deliver::into_container(&mut packet, receiver)
}

/// Whether the packet is TCP, UDP or an echo reply. The identifier of an echo becomes its destination port.
#[inline(always)]
pub(super) fn read_reply(packet: &mut Packet<'_>) -> Result<bool, Refusal> {
    if packet.has_ports() {
        return Ok(true);
    }
    let Some(identifier) = ping::identifier(packet, ping::Echo::Reply)? else { return Ok(false) };
    packet.destination_port = identifier;
    Ok(true)
}

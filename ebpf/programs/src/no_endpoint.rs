//! Packets from containers whose destination is not an endpoint. These are replies of published
//! ports to clients that have not yet confirmed their connection, packets to the host itself, and
//! everything that leaves the cluster. This is a separate program. `from_container` makes a tail
//! call to it after it has checked the source.
use aya_ebpf::programs::TcContext;
use shoal_maps::{DropReason, EGRESS, Endpoint, FlowAction, HOST_ROUTE};

use crate::{
    Refusal, container,
    counters::{self, Direction},
    deliver, egress,
    flows::{self, Entry},
    fragments,
    maps::found,
    packet::{Packet, TCP},
    ports, route, tail_calls,
};

/// Handles one packet.
#[inline(always)]
pub(crate) fn handle(ctx: &TcContext) -> Result<i32, Refusal> {
    let mut packet = Packet::unread(ctx);
    packet.read_ethernet()?;
    fragments::restore_ports(&mut packet)?;
    let Some(sender) = found!(ENDPOINTS, &packet.source) else {
        return Err(DropReason::SpoofedSource.into());
    };
    let length = packet.length;
    let action = route(&mut packet, sender)?;
    counters::traffic(sender.task, length, Direction::Sent);
    Ok(action)
}

#[inline(always)]
fn route(packet: &mut Packet<'_>, sender: &Endpoint) -> Result<i32, Refusal> {
    let flow = match packet.has_ports() {
        true => Entry::of(packet)?.track_half_open(packet)?,
        false => None,
    };
    match flow {
        Some(flow) if flows::is(flow, FlowAction::MeshReply) => container::mesh_reply(packet, flow),
        _ if is_for_host(packet, sender) => {
            deliver::to_host_stack(packet, egress::masquerade()?.host_veth_ifindex)
        }
        // The segment belongs to a connection that this node does not know.
        _ if packet.has_ports() && packet.protocol == TCP && packet.syn()?.is_none() => {
            Err(tail_calls::reset(packet, DropReason::NoFlow))
        }
        _ => Err(tail_calls::tail_call(packet, EGRESS)),
    }
}

/// Whether the packet is for the host's own stack, which has a route back to the container. A
/// packet to a published port is not, unless it is a TCP segment that opens no connection. Such a
/// segment may be an answer to a process of the host that connected from a port with the same
/// number.
#[inline(always)]
fn is_for_host(packet: &Packet<'_>, sender: &Endpoint) -> bool {
    let (address, port) = (&packet.destination, packet.destination_port);
    sender.flags & HOST_ROUTE != 0
        && route::is_local(address)
        && (packet.protocol == TCP && !packet.opens()
            || ports::published(address, port, packet.protocol).is_none())
}

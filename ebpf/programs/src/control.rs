//! Calls between the daemons of two nodes, through the tunnel.
//!
//! A daemon has its overlay address in a network namespace of its own, behind the control veth. Only
//! TCP connections to [`CONTROL_PORT`] pass, and only between the overlay addresses of nodes.
use aya_ebpf::{helpers::generated::bpf_redirect_peer, programs::TcContext};
use shoal_maps::{CONTROL_PORT, DropReason, Endpoint};

use crate::{
    Refusal, deliver,
    maps::{CONTROL_VETH, found},
    packet::{Packet, TCP},
};

/// Whether the packet goes to the control port, or answers from it.
#[inline(always)]
pub(crate) fn is_call(packet: &Packet<'_>) -> bool {
    const PORT: [u8; 2] = CONTROL_PORT.to_be_bytes();
    if packet.v6 || packet.fragment || packet.protocol != TCP || !packet.has_ports() {
        return false;
    }
    packet.destination_port == PORT || packet.source_port == PORT && !packet.opens()
}

/// Delivers a call's packet from the tunnel, unless a container or a guest has sent it.
#[inline(always)]
pub(crate) fn to_daemon(packet: &mut Packet<'_>, sender: &Endpoint) -> Result<i32, Refusal> {
    let veth = match CONTROL_VETH.get(0) {
        Some(&veth) if veth != 0 && sender.task == 0 => veth,
        _ => return Err(DropReason::NoEndpoint.into()),
    };
    deliver::put_blank_ethernet(packet)?;
    // SAFETY: the kernel checks the interface.
    Ok(unsafe { bpf_redirect_peer(veth, 0) } as i32)
}

/// Program `from_control`: sends a call's packet into the tunnel.
#[inline(always)]
pub(crate) fn from_daemon(ctx: &TcContext) -> Result<i32, Refusal> {
    let mut packet = Packet::unread(ctx);
    packet.read_ethernet()?;
    let config = deliver::config()?;
    if packet.source != config.overlay {
        return Err(DropReason::SpoofedSource.into());
    }
    match found!(ENDPOINTS, &packet.destination) {
        Some(receiver) if receiver.task == 0 && is_call(&packet) => deliver::into_tunnel(config),
        _ => Err(DropReason::NoEndpoint.into()),
    }
}

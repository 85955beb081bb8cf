//! The MTU of the interface by which a packet leaves the host. A redirect neither checks the size nor
//! fragments, and an interface may be narrower than the containers are.
//!
//! ```text
//! SYN or SYN-ACK ─> its MSS is lowered to what fits the interface
//! too big ─ IPv4 that may be fragmented, into a tunnel ─> sent whole; the tunnel fragments its datagram
//!         ─ else ─> ICMP error with the MTU, after which the sender's kernel fragments
//! ```
use shoal_maps::{DropReason, EgressInterface, TCP_SYN};

use crate::{Refusal, deliver, egress, mss, packet::Packet, route, too_big};

/// Lowers the segment size of a SYN or SYN-ACK that arrives or leaves by an interface.
#[inline(always)]
pub(crate) fn clamp(packet: &Packet<'_>, ifindex: u32) -> Result<(), Refusal> {
    if packet.flags & TCP_SYN != 0
        && u32::from(egress::masquerade()?.smallest_mtu) < deliver::config()?.overlay_mtu
        && !clamp_to_interface(packet, ifindex)
    {
        return Err(DropReason::Malformed.into());
    }
    Ok(())
}

/// Returns whether it has succeeded. Not inlined, since its callers have little stack left.
#[inline(never)]
fn clamp_to_interface(packet: &Packet<'_>, ifindex: u32) -> bool {
    let Ok(config) = deliver::config() else { return false };
    match route::egress_interface(ifindex, packet.v6) {
        Some(&EgressInterface { mtu, .. }) if mtu != 0 && mtu < config.overlay_mtu => {
            mss::clamp_to(packet, mtu).is_ok()
        }
        _ => true,
    }
}

/// The MTU to report to the sender, if the packet cannot leave by the interface.
#[inline(always)]
pub(crate) fn exceeded(packet: &Packet<'_>, ifindex: u32) -> Result<Option<u32>, Refusal> {
    if too_big::size(packet) <= egress::masquerade()?.smallest_mtu.into() {
        return Ok(None);
    }
    Ok(match exceeded_at_interface(packet, ifindex) {
        0 => None,
        mtu => Some(mtu),
    })
}

/// Returns 0 if the packet may leave. Not inlined, since its callers have little stack left.
#[inline(never)]
fn exceeded_at_interface(packet: &Packet<'_>, ifindex: u32) -> u32 {
    let Some(interface) = route::egress_interface(ifindex, packet.v6) else { return 0 };
    let is_tunnel = interface.link_header == 0;
    if too_big::size(packet) <= interface.mtu || is_tunnel && too_big::may_be_fragmented(packet) {
        return 0;
    }
    interface.mtu
}

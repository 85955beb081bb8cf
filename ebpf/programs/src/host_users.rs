//! Keeps the host's users out of the tunnel and of containers' veths.
//!
//! These devices have no routes, but any user may bind a socket to one (`SO_BINDTODEVICE`,
//! `IP_UNICAST_IF`, `IP_PKTINFO`), and IPv4 then sends without a route. Other nodes would trust such
//! a packet as this node's own, and a container would get it without a check of its policy.
use aya_ebpf::{
    bindings::{TC_ACT_SHOT, TC_ACT_UNSPEC},
    helpers::generated::bpf_get_socket_uid,
    programs::TcContext,
};
use shoal_maps::DropReason;

use crate::counters;

/// The owner of the daemon's and the overlay engine's sockets. A packet without a socket has
/// another user, `overflowuid`.
const ROOT: u32 = 0;

/// Passes the packets that were forwarded from another interface, and root's. A drop has no event,
/// because the devices have different link headers.
#[inline(always)]
pub(crate) fn handle(ctx: &TcContext) -> i32 {
    let skb = ctx.skb.skb;
    // SAFETY: the context is valid for the run of the program.
    if unsafe { (*skb).ingress_ifindex != 0 || bpf_get_socket_uid(skb) == ROOT } {
        return TC_ACT_UNSPEC;
    }
    counters::dropped(DropReason::SpoofedSource);
    TC_ACT_SHOT as i32
}

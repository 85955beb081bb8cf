//! The kernel-side programs of Shoal's data plane.
//!
//! | hook | programs | file |
//! |---|---|---|
//! | cgroup, socket calls | `vip_connect4` … `vip_release` | [`sockets`] |
//! | cgroup, TCP callbacks | `tcp_notices` | [`tcp`] |
//! | cgroup, TCP callbacks and `setsockopt()` | `tcp_distance`, `tcp_choice` | [`congestion`] |
//! | tcx ingress, host side of each container's veth | `from_container` | [`container`] |
//! | tcx ingress, `shoal0` (no link header) | `from_overlay` | [`overlay`] |
//! | tcx ingress, `shoal-ctl` | `from_control` | [`control`] |
//! | tcx ingress, uplinks | `from_uplink` | [`uplink`] |
//! | tcx ingress, the host's other interfaces | `from_link` | [`egress`] |
//! | tcx egress, uplinks and other interfaces | `to_link` | [`to_link`] |
//! | tcx egress, loopback device | `from_host` | [`host`] |
//! | egress, `shoal0` and host side of each veth | `to_cluster` | [`host_users`] |
//! | tcx, uplinks, for transport `direct` | `from_node`, `to_node` | [`direct`] |
//! | tcx ingress, `shoal-plain`; tail calls within trusted subnets | `from_plain`, `to_plain` | [`plain`] |
//! | tail calls | `service`, `no_endpoint`, `answer`, `icmp_*` | [`container`], [`no_endpoint`], [`tail_calls`], [`errors`] |
//! | tail calls for frames that are switched or flooded | `segment`, `flood`, `group` | [`mod@segment`], [`mod@flood`] |
//! | tail call from `from_overlay` | `mesh` | [`overlay`] |
//! | tail call from `no_endpoint` | `egress` | [`egress`] |
//! | tail calls for traffic through an exit | `to_exit`, `at_exit`, `exit_reply`, `to_caller`, `from_exit` | [`exits`] |
//!
//! Each packet program is a function from a packet to an action or a [`Refusal`]. Only [`verdict`]
//! translates a refusal into the kernel's verdict.
#![no_std]
#![no_main]
// Atomic addition, see `counters`; stable in effect, and the toolchain is a nightly one anyway.
#![feature(asm_experimental_arch)]

mod balance;
mod by_address;
mod canaries;
mod choice;
mod client_lists;
mod clients;
mod congestion;
mod container;
mod control;
mod counters;
mod deliver;
mod destinations;
mod direct;
mod egress;
mod egress_firewall;
mod errors;
mod events;
mod exchanges;
mod exits;
mod firewall;
mod floating;
mod flood;
mod flow_tables;
mod flows;
mod fragments;
mod geneve;
mod health;
mod host;
mod host_users;
mod icmp;
mod link_mtu;
mod load;
mod maps;
mod masquerade_ports;
mod metadata;
mod mss;
mod no_endpoint;
mod opaque;
mod overlay;
mod packet;
mod ping;
mod plain;
mod policy;
mod port_choice;
mod ports;
mod random;
mod records;
mod reset;
mod retry;
mod rewrite;
mod route;
mod segment;
mod sockets;
mod source;
mod strays;
mod tail_calls;
mod tcp;
mod to_link;
mod too_big;
mod trim;
mod unreachable;
mod uplink;
mod vlan;
mod waiting;
mod watch;

use aya_ebpf::{
    bindings::{TC_ACT_SHOT, TC_ACT_UNSPEC},
    macros::{cgroup_sock, cgroup_sock_addr, cgroup_sockopt, classifier, sock_ops},
    programs::{SockAddrContext, SockContext, SockOpsContext, SockoptContext, TcContext},
};
use shoal_maps::{DropReason, EventHook};
use sockets::{Family, connect, peer, release, sorting, udp};

/// Why a packet program does not forward a packet.
#[derive(Clone, Copy)]
pub(crate) enum Refusal {
    /// The packet is not for Shoal. It passes unchanged to later programs, then to the host's own
    /// stack.
    Pass,
    /// Dropped and counted.
    Drop(DropReason),
}

impl From<DropReason> for Refusal {
    #[inline(always)]
    fn from(reason: DropReason) -> Refusal {
        Refusal::Drop(reason)
    }
}

#[inline(always)]
fn verdict(ctx: &TcContext, hook: EventHook, outcome: Result<i32, Refusal>) -> i32 {
    match outcome {
        Ok(action) => action,
        // `TCX_NEXT`, and with a clsact qdisc "no opinion".
        Err(Refusal::Pass) => TC_ACT_UNSPEC,
        Err(Refusal::Drop(reason)) => {
            counters::dropped(reason);
            events::dropped(ctx, hook, reason);
            TC_ACT_SHOT as i32
        }
    }
}

/// Packets from containers.
#[classifier]
pub fn from_container(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Container, container::handle(&ctx))
}

/// Packets from containers whose destination is not an endpoint.
#[classifier]
pub fn no_endpoint(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Container, no_endpoint::handle(&ctx))
}

/// Frames from containers that are not forwarded by their destination address.
#[classifier]
pub fn segment(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Container, segment::handle(&ctx))
}

/// Frames for all containers of a network.
#[classifier]
pub fn flood(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Container, flood::handle(&ctx))
}

/// Multicast and broadcast from the tunnel.
#[classifier]
pub fn group(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Overlay, flood::from_node(&ctx))
}

/// Packets from containers to a VIP.
#[classifier]
pub fn service(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Container, container::to_service(&ctx))
}

/// Packets that are answered instead of forwarded.
#[classifier]
pub fn answer(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Container, tail_calls::handle(&ctx))
}

/// ICMP from containers.
#[classifier]
pub fn icmp_container(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Container, errors::from_container(&ctx))
}

/// ICMP from the tunnel.
#[classifier]
pub fn icmp_overlay(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Overlay, errors::from_overlay(&ctx))
}

/// ICMP from outside, and other protocols without ports.
#[classifier]
pub fn icmp_uplink(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Uplink, errors::from_uplink(&ctx))
}

/// Packets from containers that leave the cluster.
#[classifier]
pub fn egress(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Container, egress::handle(&ctx))
}

/// Packets from containers whose exit is another node.
#[classifier]
pub fn to_exit(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Container, exits::at_caller::to_exit(&ctx))
}

/// Packets of other nodes' tasks that leave the cluster here.
#[classifier]
pub fn at_exit(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Overlay, exits::at_exit::from_caller(&ctx))
}

/// Replies from outside to those packets.
#[classifier]
pub fn exit_reply(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Uplink, exits::at_exit::from_outside(&ctx))
}

/// Packets that an exit returns to a task's node.
#[classifier]
pub fn to_caller(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Uplink, exits::at_exit::to_caller(&ctx))
}

/// Those packets on the task's node.
#[classifier]
pub fn from_exit(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Overlay, exits::at_caller::from_exit(&ctx))
}

/// Packets from outside on the host's other interfaces.
#[classifier]
pub fn from_link(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Uplink, egress::from_link(&ctx))
}

/// Packets from outside on interfaces without link headers, such as a VPN's.
#[classifier]
pub fn bare_link(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Uplink, uplink::handle(&ctx, 0))
}

/// Packets that leave by one of the host's interfaces.
#[classifier]
pub fn to_link(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Uplink, to_link::handle(&ctx))
}

/// Packets from the host to itself.
#[classifier]
pub fn from_host(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Uplink, host::handle(&ctx))
}

/// Packets from the tunnel.
#[classifier]
pub fn from_overlay(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Overlay, overlay::handle(&ctx))
}

/// Packets from this node's daemon to another node's.
#[classifier]
pub fn from_control(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Container, control::from_daemon(&ctx))
}

/// TCP and UDP of the routing mesh, from the tunnel.
#[classifier]
pub fn mesh(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Overlay, overlay::from_mesh(&ctx))
}

/// Packets from outside on the uplink.
#[classifier]
pub fn from_uplink(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Uplink, uplink::handle(&ctx, packet::ETHERNET))
}

/// Packets from other nodes outside the tunnel.
#[classifier]
pub fn from_node(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Uplink, direct::handle(&ctx))
}

/// Packets that another node could take for those of transport `direct`.
#[classifier]
pub fn to_node(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Uplink, direct::check_outgoing(&ctx))
}

/// Packets into the tunnel or into a container's veth.
#[classifier]
pub fn to_cluster(ctx: TcContext) -> i32 {
    host_users::handle(&ctx)
}

/// Packets for other nodes, while this one is in a trusted subnet.
#[classifier]
pub fn to_plain(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Container, plain::send::handle(&ctx))
}

/// Plain packets from other nodes.
#[classifier]
pub fn from_plain(ctx: TcContext) -> i32 {
    verdict(&ctx, EventHook::Uplink, plain::receive::handle(&ctx))
}

/// `connect()` of an IPv4 socket.
#[cgroup_sock_addr(connect4)]
pub fn vip_connect4(ctx: SockAddrContext) -> i32 {
    connect::handle(&ctx, Family::V4)
}

/// `connect()` of an IPv6 socket, to mapped IPv4 addresses too.
#[cgroup_sock_addr(connect6)]
pub fn vip_connect6(ctx: SockAddrContext) -> i32 {
    connect::handle(&ctx, Family::V6)
}

/// `sendto()` of an unconnected UDP socket, IPv4.
#[cgroup_sock_addr(sendmsg4)]
pub fn vip_sendmsg4(ctx: SockAddrContext) -> i32 {
    udp::send(&ctx, Family::V4)
}

/// `sendto()` of an unconnected UDP socket, IPv6.
#[cgroup_sock_addr(sendmsg6)]
pub fn vip_sendmsg6(ctx: SockAddrContext) -> i32 {
    udp::send(&ctx, Family::V6)
}

/// `recvfrom()` of a UDP socket, IPv4.
#[cgroup_sock_addr(recvmsg4)]
pub fn vip_recvmsg4(ctx: SockAddrContext) -> i32 {
    udp::receive(&ctx, Family::V4)
}

/// `recvfrom()` of a UDP socket, IPv6.
#[cgroup_sock_addr(recvmsg6)]
pub fn vip_recvmsg6(ctx: SockAddrContext) -> i32 {
    udp::receive(&ctx, Family::V6)
}

/// `getpeername()`, IPv4.
#[cgroup_sock_addr(getpeername4)]
pub fn vip_getpeername4(ctx: SockAddrContext) -> i32 {
    peer::name(&ctx, Family::V4)
}

/// `getpeername()`, IPv6.
#[cgroup_sock_addr(getpeername6)]
pub fn vip_getpeername6(ctx: SockAddrContext) -> i32 {
    peer::name(&ctx, Family::V6)
}

/// `getsockname()`, IPv4.
#[cgroup_sock_addr(getsockname4)]
pub fn vip_getsockname4(ctx: SockAddrContext) -> i32 {
    sorting::name(&ctx, Family::V4)
}

/// `getsockname()`, IPv6.
#[cgroup_sock_addr(getsockname6)]
pub fn vip_getsockname6(ctx: SockAddrContext) -> i32 {
    sorting::name(&ctx, Family::V6)
}

/// A socket is closed.
#[cgroup_sock(sock_release)]
pub fn vip_release(ctx: SockContext) -> i32 {
    release::handle(&ctx)
}

/// Callbacks of the kernel's TCP.
#[sock_ops]
pub fn tcp_notices(ctx: SockOpsContext) -> u32 {
    tcp::handle(&ctx)
}

/// The same callbacks, after [`tcp_notices`].
#[sock_ops]
pub fn tcp_distance(ctx: SockOpsContext) -> u32 {
    congestion::handle(&ctx);
    tcp::CONTINUE
}

/// `setsockopt()`.
#[cgroup_sockopt(setsockopt)]
pub fn tcp_choice(ctx: SockoptContext) -> i32 {
    congestion::note_choice(&ctx);
    tcp::CONTINUE as i32
}

#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    // Never linked in: the verifier would refuse an endless loop.
    loop {}
}

#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 13] = *b"Dual MIT/GPL\0";

//! Where packets are sent: into a container, into the tunnel, out of an interface.
use aya_ebpf::{
    bindings::BPF_F_INGRESS,
    helpers::generated::{
        bpf_redirect, bpf_redirect_neigh, bpf_redirect_peer, bpf_skb_change_head, bpf_skb_pull_data,
    },
};
use shoal_maps::{DropReason, Endpoint, HOST_VETH_MACS, NodeConfig};

use crate::{
    Refusal,
    counters::{self, Direction},
    link_mtu,
    maps::CONFIG,
    packet::{ETHERNET, Packet},
    route::{self, Route},
    tail_calls,
};

/// An Ethernet header (IEEE 802.3).
#[repr(C)]
#[derive(Clone, Copy)]
struct Ethernet {
    destination: [u8; 6],
    source: [u8; 6],
    ethertype: [u8; 2],
}

/// The programs' settings for this node.
#[inline(always)]
pub(crate) fn config() -> Result<&'static NodeConfig, Refusal> {
    // An array's entry always exists, but the verifier requires the check.
    CONFIG.get(0).ok_or(Refusal::Drop(DropReason::Helper))
}

/// Sends the packet into the container behind a local endpoint.
#[inline(always)]
pub(crate) fn into_container(packet: &mut Packet<'_>, to: &Endpoint) -> Result<i32, Refusal> {
    let header =
        Ethernet { destination: to.mac, source: to.host_mac, ethertype: packet.ethertype() };
    put_ethernet(packet, header)?;
    counters::traffic(to.task, packet.length, Direction::Received);
    // SAFETY: the kernel checks the interface.
    Ok(unsafe { bpf_redirect_peer(to.ifindex, 0) } as i32)
}

/// Sends the packet into the tunnel. The overlay engine finds the node by the destination address;
/// the kernel removes the Ethernet header.
#[inline(always)]
pub(crate) fn into_tunnel(config: &NodeConfig) -> Result<i32, Refusal> {
    // SAFETY: the kernel checks the interface.
    Ok(unsafe { bpf_redirect(config.overlay_ifindex, 0) } as i32)
}

/// Sends a reply out of one of the host's interfaces. If that has no route to the client, the reply
/// takes the host's route instead.
///
/// Use this only on ingress, where packets have no route entry yet. Without a next hop, kernels from
/// before October 2025 leak that entry.
#[inline(always)]
pub(crate) fn out_of(packet: &mut Packet<'_>, ifindex: u32) -> Result<i32, Refusal> {
    put_blank_ethernet(packet)?;
    if takes_hosts_route(packet, ifindex) {
        return Ok(Route::current()?.redirect());
    }
    to_neighbour(packet, ifindex)
}

/// Like [`out_of`], for TCP and UDP, which must fit the interface.
#[inline(always)]
pub(crate) fn out_of_if_it_fits(packet: &mut Packet<'_>, ifindex: u32) -> Result<i32, Refusal> {
    put_blank_ethernet(packet)?;
    if takes_hosts_route(packet, ifindex) {
        let route = Route::current()?;
        fit(packet, route.ifindex())?;
        return Ok(route.redirect());
    }
    fit(packet, ifindex)?;
    to_neighbour(packet, ifindex)
}

/// Whether the interface has no route for a reply. Then the host's route is the current one.
#[inline(always)]
fn takes_hosts_route(packet: &Packet<'_>, ifindex: u32) -> bool {
    route::may_be_stub(packet, ifindex)
        && route::is_beyond(packet, ifindex)
        && route::find_for_reply(packet)
}

#[inline(always)]
fn fit(packet: &Packet<'_>, ifindex: u32) -> Result<(), Refusal> {
    if let Some(mtu) = link_mtu::exceeded(packet, ifindex)? {
        return Err(tail_calls::reply_too_big(packet, mtu));
    }
    link_mtu::clamp(packet, ifindex)
}

/// Like [`out_of`], for a packet with an Ethernet header. It tries no other interface, and so needs
/// less stack.
#[inline(always)]
pub(crate) fn to_neighbour(packet: &Packet<'_>, ifindex: u32) -> Result<i32, Refusal> {
    pull_ip_header(packet)?;
    // SAFETY: without parameters the helper looks up the route itself; the kernel checks the
    // interface.
    Ok(unsafe { bpf_redirect_neigh(ifindex, core::ptr::null_mut(), 0, 0) } as i32)
}

/// `bpf_redirect_neigh` reads the destination from the buffer's linear part without checking that
/// it is there. Many drivers put only the outer headers in that part, so an unwrapped packet's IP
/// header may still be in a page.
#[inline(always)]
fn pull_ip_header(packet: &Packet<'_>) -> Result<(), Refusal> {
    /// Enough for both IP versions.
    const HEADERS: u32 = ETHERNET + 40;
    let skb = packet.skb();
    // SAFETY: the context is valid for the run of the program, and the helper checks the length.
    let refused = unsafe { bpf_skb_pull_data(skb, (*skb).len.min(HEADERS)) };
    if refused == 0 { Ok(()) } else { Err(DropReason::Helper.into()) }
}

/// Makes the packet arrive on an interface. The interface's programs get it first, then the host's
/// own stack.
#[inline(always)]
pub(crate) fn receive_on(packet: &mut Packet<'_>, ifindex: u32) -> Result<i32, Refusal> {
    put_blank_ethernet(packet)?;
    // SAFETY: the kernel checks the interface.
    Ok(unsafe { bpf_redirect(ifindex, u64::from(BPF_F_INGRESS)) } as i32)
}

/// Sends the packet to the host's own stack, through the host veth.
#[inline(always)]
pub(crate) fn to_host_stack(packet: &mut Packet<'_>, host_veth: u32) -> Result<i32, Refusal> {
    let [destination, source] = HOST_VETH_MACS;
    put_ethernet(packet, Ethernet { destination, source, ethertype: packet.ethertype() })?;
    // SAFETY: the kernel checks the interface.
    Ok(unsafe { bpf_redirect(host_veth, 0) } as i32)
}

/// Sends a packet with an Ethernet header back to its sender, out of the interface it came by.
#[inline(always)]
pub(crate) fn return_to_sender(packet: &Packet<'_>) -> Result<i32, Refusal> {
    let [to, from]: [[u8; 6]; 2] = packet.load(0)?;
    packet.store(0, [from, to])?;
    Ok(out_of_ingress(packet))
}

/// Sends the packet out of the interface it came by.
#[inline(always)]
pub(crate) fn out_of_ingress(packet: &Packet<'_>) -> i32 {
    // SAFETY: the kernel checks the interface.
    (unsafe { bpf_redirect(packet.ifindex(), 0) }) as i32
}

/// Sends an answer back to the container that sent the packet, out of the same interface.
#[inline(always)]
pub(crate) fn back_to_container(packet: &mut Packet<'_>, to: &Endpoint) -> Result<i32, Refusal> {
    let header =
        Ethernet { destination: to.mac, source: to.host_mac, ethertype: packet.ethertype() };
    put_ethernet(packet, header)?;
    // SAFETY: the kernel checks the interface.
    Ok(unsafe { bpf_redirect(to.ifindex, 0) } as i32)
}

/// Writes an Ethernet header without addresses.
#[inline(always)]
pub(crate) fn put_blank_ethernet(packet: &mut Packet<'_>) -> Result<(), Refusal> {
    let header = Ethernet { destination: [0; 6], source: [0; 6], ethertype: packet.ethertype() };
    put_ethernet(packet, header)
}

/// Gives the packet an Ethernet header with these addresses.
#[inline(always)]
pub(crate) fn address_frame(
    packet: &mut Packet<'_>,
    destination: [u8; 6],
    source: [u8; 6],
) -> Result<(), Refusal> {
    put_ethernet(packet, Ethernet { destination, source, ethertype: packet.ethertype() })
}

/// Writes the Ethernet header, and makes room for it if the packet has none. Without the header a
/// redirect to a device with link headers would silently drop the packet.
#[inline(always)]
fn put_ethernet(packet: &mut Packet<'_>, header: Ethernet) -> Result<(), Refusal> {
    if packet.base == 0 {
        // SAFETY: the helper makes the room or fails.
        if unsafe { bpf_skb_change_head(packet.skb(), ETHERNET, 0) } != 0 {
            return Err(DropReason::Helper.into());
        }
        packet.base += ETHERNET;
        packet.transport += ETHERNET;
    }
    packet.store(0, header)
}

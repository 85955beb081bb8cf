//! Multicast and broadcast: a copy for each container of the network on this node, and, on an overlay
//! that asks for it, one for each other node with such containers.
//!
//! ```text
//! node 1  container ─▶ segment ─▶ flood ─┬─▶ containers here
//!                                        └─▶ Geneve, from the sender's address to each node's
//! node 2  from_overlay ─▶ group ─▶ flood ──▶ containers there
//! ```
use aya_ebpf::{
    bindings::TC_ACT_SHOT, helpers::generated::bpf_clone_redirect, macros::map, maps::LruHashMap,
    programs::TcContext,
};
use shoal_maps::{
    Address, DropReason, Endpoint, FLOOD, GROUP_BURST, GROUP_VNI, HOST_VETH_MACS,
    MAX_SEGMENT_LINKS, MAX_SEGMENT_NODES, MAX_SEGMENTS, MAX_STATION_NETWORKS, Segment,
};

use crate::{
    Refusal,
    counters::{self, Direction},
    deliver, flows,
    geneve::{self, Inner},
    maps::found,
    packet::{ETHERNET, Ipv4, Packet},
    segment::{self, Frame},
    tail_calls,
};

/// By network: the time until which its rate is spent, ns.
#[map]
static GROUP_RATES: LruHashMap<u64, u64> = LruHashMap::with_max_entries(MAX_SEGMENTS, 0);

/// IP protocol of IGMP (RFC 3376). Every member sends it, and nobody on another node needs it.
const IGMP: u8 = 2;
/// Results of [`shoal_next_link`] that are no veth.
const END: u32 = 0;
const SKIP: u32 = u32::MAX;

/// Floods the current [`Frame`]. Returns only if the program is missing.
#[inline(always)]
pub(crate) fn start(packet: &Packet<'_>) -> Refusal {
    tail_calls::tail_call(packet, FLOOD)
}

/// Floods a packet that a container sends to a group, from its address on an overlay.
#[inline(always)]
pub(crate) fn from_container(packet: &Packet<'_>, frame: &mut Frame, sender: &Endpoint) -> Refusal {
    let Some(segment) = segment::segment(sender.network) else {
        return DropReason::Unroutable.into();
    };
    if let Err(refusal) = check_group(packet, segment) {
        return refusal;
    }
    frame.of_overlay(sender);
    frame.crosses = u32::from(segment.interval != 0 && (packet.v6 || packet.protocol != IGMP));
    counters::traffic(sender.task, packet.length, Direction::Sent);
    start(packet)
}

/// Program `group`: Geneve from a container on another node, after `from_overlay` has found that
/// container by the outer source.
#[inline(always)]
pub(crate) fn from_node(ctx: &TcContext) -> Result<i32, Refusal> {
    let refused = Refusal::Drop(DropReason::BadEncapsulation);
    let mut packet = Packet::unread(ctx);
    packet.read_ip(0)?;
    let outer = found!(ENDPOINTS, &packet.source).ok_or(refused)?;
    let Inner { vni, base } = geneve::inner(&packet)?;
    let segment = segment::segment(outer.network).filter(|segment| segment.interval != 0);
    let segment = segment.filter(|_| vni == GROUP_VNI).ok_or(refused)?;
    packet.read_ip(base)?;
    let sender = found!(ENDPOINTS, &packet.source)
        .filter(|inner| inner.task == outer.task && inner.network == outer.network)
        .ok_or(Refusal::Drop(DropReason::SpoofedSource))?;
    check_group(&packet, segment)?;
    let frame = Frame::current().ok_or(Refusal::Drop(DropReason::Helper))?;
    frame.of_overlay(sender);
    frame.length = packet.length;
    geneve::decapsulate(&mut packet)?;
    let to = group_mac(&packet);
    deliver::address_frame(&mut packet, to, HOST_VETH_MACS[1])?;
    Err(start(&packet))
}

/// Refuses all but multicast and the network's broadcast. Overlays have no neighbour discovery, by
/// which a container could redirect the traffic of its receivers' other networks.
#[inline(always)]
fn check_group(packet: &Packet<'_>, segment: &Segment) -> Result<(), Refusal> {
    let a = &packet.destination.0;
    let is_group = match packet.v6 {
        true => a[0] == 0xff,
        false => {
            a[12] >> 4 == 14
                || a[12] & a[13] & a[14] & a[15] == 255
                || packet.destination.halves()[1] == segment.broadcast.halves()[1]
        }
    };
    match is_group && segment::discovery_type(packet)?.is_none() {
        true => Ok(()),
        false => Err(DropReason::Unroutable.into()),
    }
}

/// RFC 1112, 6.4; RFC 2464, 7.
#[inline(always)]
fn group_mac(packet: &Packet<'_>) -> [u8; 6] {
    let a = &packet.destination.0;
    match packet.v6 {
        true => [0x33, 0x33, a[12], a[13], a[14], a[15]],
        false if a[12] >> 4 == 14 => [0x01, 0x00, 0x5e, a[13] & 0x7f, a[14], a[15]],
        false => [0xff; 6],
    }
}

/// Program `flood`: sends the copies of the current [`Frame`], and consumes the frame itself.
#[inline(always)]
pub(crate) fn handle(ctx: &TcContext) -> Result<i32, Refusal> {
    for _ in 0..MAX_SEGMENT_LINKS + MAX_STATION_NETWORKS {
        match shoal_next_link() {
            END => break,
            SKIP => {}
            ifindex => copy(ctx, ifindex),
        }
    }
    let frame = Frame::current().ok_or(Refusal::Drop(DropReason::Helper))?;
    if frame.crosses != 0 {
        to_nodes(ctx, frame)?;
    }
    Ok(TC_ACT_SHOT as i32)
}

#[inline(always)]
fn copy(ctx: &TcContext, ifindex: u32) {
    // SAFETY: the kernel checks the interface. A copy that it refuses is lost as on any link.
    unsafe { bpf_clone_redirect(ctx.skb.skb, ifindex, 0) };
}

/// The veth of the next container that gets the current frame.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_next_link() -> u32 {
    let Some(frame) = Frame::current() else { return END };
    let segment = segment::segment(frame.network);
    let link = segment.and_then(|segment| at(&segment.links, frame.next_link)).unwrap_or(0);
    if link == 0 {
        let networks = segment::station(frame.ifindex);
        let next = networks.and_then(|networks| at(networks, frame.next_network));
        let Some(network) = next.filter(|network| *network != 0) else { return END };
        (frame.network, frame.next_link) = (network, 0);
        frame.next_network += 1;
        return SKIP;
    }
    frame.next_link += 1;
    if link == frame.ifindex {
        if segment.is_some_and(|segment| segment.is_bridge != 0) {
            frame.learn(frame.network);
        }
        return SKIP;
    }
    match segment::member(frame.network, link) {
        Some(receiver) if frame.admits(receiver) => {
            counters::traffic(receiver.task, frame.length, Direction::Received);
            link
        }
        _ => SKIP,
    }
}

/// An element of a list whose length is a power of two. The mask shows the verifier the bound.
#[inline(always)]
fn at<T: Copy, const N: usize>(list: &[T; N], index: u32) -> Option<T> {
    let masked = core::hint::black_box(index as usize) & (N - 1);
    ((index as usize) < N).then(|| list[masked])
}

/// Sends a copy to each other node of the network.
#[inline(always)]
fn to_nodes(ctx: &TcContext, frame: &mut Frame) -> Result<(), Refusal> {
    frame.next_link = 0;
    if shoal_next_node() == 0 {
        return Ok(());
    }
    // SAFETY: the context is valid for the run of the program.
    let packets = unsafe { (*ctx.skb.skb).gso_segs }.max(1);
    if shoal_spend_rate(packets) == 0 {
        return Err(DropReason::MulticastRate.into());
    }
    let mut packet = Packet::unread(ctx);
    packet.read_ethernet()?;
    // The tunnel's addresses are IPv4, which every container on an overlay has.
    let own = segment::address_of(frame.network, frame.ifindex);
    let own = own.ok_or(Refusal::Drop(DropReason::NoEndpoint))?;
    geneve::encapsulate(&mut packet, own, &Address::NONE, GROUP_VNI)?;
    let tunnel = deliver::config()?.overlay_ifindex;
    frame.next_link = 0;
    for _ in 0..MAX_SEGMENT_NODES {
        let node = shoal_next_node();
        if node == 0 {
            break;
        }
        let mut outer: Ipv4 = packet.load(ETHERNET)?;
        outer.destination = node.to_ne_bytes();
        // A packet of full size is too long with these headers, and the sender of multicast learns no
        // MTU. So the tunnel's own datagram is fragmented.
        outer.fragment = [0; 2];
        outer.checksum = geneve::header_checksum(&outer);
        packet.store(ETHERNET, outer)?;
        copy(ctx, tunnel);
    }
    Ok(())
}

/// The overlay address of the next node that gets the current frame, in network order; 0 at the end.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_next_node() -> u32 {
    let Some(frame) = Frame::current() else { return 0 };
    let Some(segment) = segment::segment(frame.network) else { return 0 };
    let node = at(&segment.nodes, frame.next_link).unwrap_or([0; 4]);
    frame.next_link += 1;
    u32::from_ne_bytes(node)
}

/// Takes packets from the rate of the current frame's network. Returns 0 if it is spent.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_spend_rate(packets: u32) -> u32 {
    let Some(frame) = Frame::current() else { return 0 };
    let Some(segment) = segment::segment(frame.network) else { return 0 };
    let (now, cost) = (flows::now(), segment.interval * u64::from(packets));
    let Some(spent) = GROUP_RATES.get_ptr_mut(&frame.network) else {
        return GROUP_RATES.insert(&frame.network, &(now + cost), 0).is_ok().into();
    };
    // SAFETY: a live entry. CPUs that start it anew at the same time get a few packets more.
    unsafe {
        let until = spent.read_volatile();
        if until >= now + GROUP_BURST {
            return 0;
        }
        if until < now {
            spent.write_volatile(now);
        }
        counters::add(spent, cost);
    }
    1
}

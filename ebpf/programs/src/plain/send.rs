//! Sends packets past the tunnel, where that is allowed and the path is open.
use aya_ebpf::{
    bindings::{
        BPF_ADJ_ROOM_ENCAP_L2_SHIFT, BPF_F_ADJ_ROOM_ENCAP_L2_ETH, BPF_F_ADJ_ROOM_ENCAP_L3_IPV4,
        BPF_F_ADJ_ROOM_ENCAP_L3_IPV6, BPF_F_ADJ_ROOM_ENCAP_L4_UDP, BPF_F_ADJ_ROOM_FIXED_GSO,
        bpf_adj_room_mode::BPF_ADJ_ROOM_MAC,
    },
    helpers::generated::bpf_skb_adjust_room,
    programs::TcContext,
};
use shoal_maps::{
    Address, DropReason, TO_PLAIN,
    plain::{self, Header, PlainConfig, PlainPeer, overhead},
};

use super::{both_may_be_plain, config, ecn, may_be_plain, owner, peer};
use crate::{
    Refusal,
    counters::{self, Direction},
    deliver, flows, geneve, mss,
    packet::{ETHERNET, Ipv6, Packet, TCP, UDP},
    rewrite::last_word,
    route::{self, Found, Route},
    tail_calls, too_big,
};

/// Passes a packet for another node to program `to_plain`, if this node is in a trusted subnet. `sender`
/// is the task for which it is counted. For the routing mesh, `mesh` has the node and the VNI.
#[inline(always)]
pub(crate) fn offer(packet: &Packet<'_>, sender: Option<u64>, mesh: Option<(&Address, u32)>) {
    if config().is_none() || mesh.is_some() && packet.fragment {
        return;
    }
    if let Some(task) = sender {
        counters::traffic(task, packet.length, Direction::Sent);
    }
    let (node, vni) = mesh.map_or((0, 0), |(node, vni)| (last_word(node), vni));
    tail_calls::with_arguments(packet, TO_PLAIN, node, vni);
}

/// In place of a node: the packet tests a path, and the other argument is its peer's index.
pub(super) const PROBING: u32 = u32::MAX;

/// Passes the daemon's [`plain::SEGMENTS`] to program `to_plain`. Returns `Ok` for any other packet.
#[inline(always)]
pub(crate) fn at_loopback(packet: &Packet<'_>) -> Result<(), Refusal> {
    // SAFETY: the context is valid for the run of the program.
    unsafe {
        if (*packet.skb()).priority != plain::SEGMENTS_PRIORITY {
            return Ok(());
        }
        (*packet.skb()).priority = 0;
    }
    let header: Header = packet.load(0)?;
    Err(tail_calls::with_arguments(packet, TO_PLAIN, PROBING, header.task()))
}

/// Program `to_plain`: a packet that has passed all checks.
#[inline(always)]
pub(crate) fn handle(ctx: &TcContext) -> Result<i32, Refusal> {
    let (node, vni) = tail_calls::arguments(ctx);
    let mut packet = Packet::unread(ctx);
    if node == PROBING {
        return probe(&mut packet, vni);
    }
    let (is_mesh, node) = (node != 0, Address::v4(node.to_ne_bytes()));
    packet.read_untagged()?;
    let (kind, index) = match is_mesh {
        true => (plain::MESH, owner(&node).filter(|_| may_be_plain(&node))),
        false => (plain::TASK, owner(&packet.destination).filter(|_| both_may_be_plain(&packet))),
    };
    if let (Some(config), Some(peer)) = (config(), index.and_then(peer)) {
        let mtu = u32::from(config.mtu);
        if packet.syn()?.is_some() && mtu < deliver::config()?.overlay_mtu {
            mss::clamp_to(&packet, mtu)?;
        }
        let size = size(&packet)?;
        if flows::now() < peer.open_until && size <= mtu {
            let header = Header::new(kind, vni, peer.token, packet.ethertype());
            // The stack has room for one packet, so this becomes the outer one.
            let ecn = ecn(&packet);
            // Later fragments have no ports, and must not take another queue than the first.
            packet.source_port =
                if packet.fragment { config.port } else { geneve::entropy(&packet) };
            if has_route(&mut packet, config, peer, size)
                && let Some(action) = send(&mut packet, header, ecn)?
            {
                // SAFETY: a word of a live entry.
                unsafe { counters::add(&raw mut peer.sent[0], packet.length.into()) };
                return Ok(action);
            }
        }
    }
    let config = deliver::config()?;
    if is_mesh {
        packet.v6 = false;
        packet.read_untagged()?;
        geneve::to_node(&mut packet, config, &node, vni)?;
    }
    deliver::into_tunnel(config)
}

/// Returns a probe, sends the daemon's segments, or counts an answer. All need a route for plain packets.
#[inline(always)]
fn probe(outer: &mut Packet<'_>, index: u32) -> Result<i32, Refusal> {
    const CONSUMED: i32 = aya_ebpf::bindings::TC_ACT_SHOT as i32;
    let header: Header = outer.load(0)?;
    let peer = peer(index).filter(|peer| peer.token == header.token());
    let (Some(config), Some(peer)) = (config(), peer) else {
        return Ok(CONSUMED);
    };
    outer.source_port = config.port;
    let mut size = outer.context().len() - ETHERNET;
    let mut kind = plain::ANSWER;
    if header.kind() == plain::SEGMENTS {
        outer.source_port = geneve::entropy(outer);
        size = config.mtu.into();
        kind = plain::SEGMENTS;
    }
    if !has_route(outer, config, peer, size) {
        return Ok(CONSUMED);
    }
    if header.kind() != plain::ANSWER {
        let inner = Header::new(kind, plain::VERSION - 1, peer.token, header.ethertype);
        return Ok(send(outer, inner, 0)?.unwrap_or(CONSUMED));
    }
    peer.version = u64::from(header.task()) + 1;
    // SAFETY: a word of a live entry.
    unsafe { counters::add(&raw mut peer.answers, 1) };
    Ok(CONSUMED)
}

/// The size on a wire, bytes, with TCP's options. Nothing cuts a segment that is too long.
#[inline(always)]
fn size(packet: &Packet<'_>) -> Result<u32, Refusal> {
    let size = too_big::size(packet);
    if size == packet.length || packet.protocol != TCP {
        return Ok(size);
    }
    let offset: u8 = packet.load(packet.transport + mss::DATA_OFFSET)?;
    Ok(size + u32::from(offset >> 4) * 4 - mss::TCP_HEADER)
}

/// Describes the outer packet, and returns whether the host would send it by the uplink as it is. So no
/// plain packet takes the default route when a VPN is down. `size` is that of the inner packet.
#[inline(always)]
fn has_route(outer: &mut Packet<'_>, config: &PlainConfig, peer: &PlainPeer, size: u32) -> bool {
    (outer.source, outer.destination) = (config.address, peer.address);
    (outer.protocol, outer.destination_port) = (UDP, config.port);
    (outer.base, outer.v6) = (ETHERNET, !Address::is_mapped(config.address.halves()));
    let Ok(route) = Route::current() else { return false };
    (route.source, route.by_sender) = (config.address, 0);
    !route::needs_ipsec(&outer.destination)
        && route
            .follow(outer, size + overhead(outer.v6))
            .is_ok_and(|found| found == Found::Interface(config.ifindex))
}

/// What follows the outer IP header.
#[repr(C)]
#[derive(Clone, Copy)]
struct Headers {
    udp: [[u8; 2]; 4],
    vxlan: [u8; 8],
    inner: Header,
}

/// Adds the outer headers after [`has_route`], and sends the packet. `None`: it is unchanged, as it is too
/// long or in a container's own tunnel.
#[inline(always)]
fn send(outer: &mut Packet<'_>, inner: Header, ecn: u8) -> Result<Option<i32>, Refusal> {
    let (room, length) = (overhead(outer.v6), outer.context().len() - ETHERNET);
    let Ok(total) = u16::try_from(room + length) else { return Ok(None) };
    let family = if outer.v6 { BPF_F_ADJ_ROOM_ENCAP_L3_IPV6 } else { BPF_F_ADJ_ROOM_ENCAP_L3_IPV4 };
    // With these flags the network card, or else the kernel, segments the packet and sums it up.
    let flags =
        BPF_F_ADJ_ROOM_ENCAP_L4_UDP | BPF_F_ADJ_ROOM_ENCAP_L2_ETH | BPF_F_ADJ_ROOM_FIXED_GSO;
    let flags = u64::from(family | flags) | u64::from(ETHERNET) << BPF_ADJ_ROOM_ENCAP_L2_SHIFT;
    // SAFETY: the helper makes the room or fails.
    if unsafe { bpf_skb_adjust_room(outer.skb(), room as i32, BPF_ADJ_ROOM_MAC, flags) } != 0 {
        return Ok(None);
    }
    let datagram = (length as u16 + size_of::<Headers>() as u16).to_be_bytes();
    if !put_ip(outer, total.into(), ecn.into()) {
        return Err(DropReason::Helper.into());
    }
    // The inner packet has a checksum (RFC 7348, 5; RFC 6935).
    let udp = [outer.source_port, outer.destination_port, datagram, [0; 2]];
    let at = ETHERNET + room - size_of::<Headers>() as u32;
    outer.store(at, Headers { udp, vxlan: plain::VXLAN, inner })?;
    Route::current()?.send(outer).map(Some)
}

/// Writes the outer IP header. Not inlined, so that its callers need no stack for it.
#[inline(never)]
fn put_ip(outer: &Packet<'_>, total: u32, ecn: u32) -> bool {
    let (total, ecn) = (total as u16, ecn as u8);
    if outer.v6 {
        let ip = Ipv6 {
            version_class_flow: [0x60, ecn << 4, 0, 0],
            payload_length: (total - size_of::<Ipv6>() as u16).to_be_bytes(),
            next_header: UDP,
            hop_limit: geneve::TTL,
            source: outer.source,
            destination: outer.destination,
        };
        outer.store_from(ETHERNET, &ip).is_ok()
    } else {
        let (from, to) = (geneve::v4(&outer.source), geneve::v4(&outer.destination));
        outer.store(ETHERNET, geneve::ip_header(from, to, total, ecn)).is_ok()
    }
}

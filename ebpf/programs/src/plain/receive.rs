//! Takes plain packets from trusted peers.
//!
//! Only the kernel's VXLAN device can take a GSO packet out of its tunnel so that it can be forwarded. A
//! tag in the packet's priority says that it came by the uplink, and from which peer.
use aya_ebpf::{
    helpers::generated::bpf_skb_change_type, macros::map, maps::PerCpuArray, programs::TcContext,
};
use shoal_maps::{
    Address, DropReason, FROM_PLAIN, MESH, TO_PLAIN,
    plain::{self, Header, MAX_PEERS, overhead},
};

use super::{
    CONGESTED, PLAIN_NODES, both_may_be_plain, config, ecn, may_be_plain, owner, peer, send,
};
use crate::{
    Refusal, counters,
    firewall::FOR_THIS_HOST,
    flows, geneve, overlay,
    packet::{ETHERNET, ETHERTYPE_V4, Packet, UDP},
    ping, tail_calls,
};

/// The tag's first byte, beside those of [`shoal_maps::firewall`]. A serial number and the peer's index
/// follow.
const TAG: u32 = 0xd800_0000;
const TAG_MASK: u32 = 0xff00_0000;
const SERIAL_MASK: u32 = !TAG_MASK & !(MAX_PEERS - 1);
/// `PACKET_OTHERHOST`: the daemon's packet socket gets such a frame, and the host's stack drops it.
const FOR_ANOTHER_HOST: u32 = 3;

/// Serial numbers of the last packet that was passed to the host, and of the last that came out of the
/// device. The device has a queue, so while they differ no packet may go past it.
#[map]
static PLAIN_SERIALS: PerCpuArray<[u32; 2]> = PerCpuArray::with_max_entries(1, 0);

#[inline(always)]
fn serials() -> Option<&'static mut [u32; 2]> {
    // SAFETY: this CPU's own entry.
    PLAIN_SERIALS.get_ptr_mut(0).map(|serials| unsafe { &mut *serials })
}

#[repr(u64)]
enum Arrival {
    Other,
    ForDevice,
    Unwrapped,
}

/// Returns only `Ok` for a packet from outside that is no plain packet of a peer.
#[inline(always)]
pub(crate) fn at_uplink(packet: &Packet<'_>) -> Result<(), Refusal> {
    if packet.protocol != UDP || config().is_none_or(|own| own.port != packet.destination_port) {
        return Ok(());
    }
    match arrive(packet) {
        Arrival::Other => Ok(()),
        Arrival::ForDevice => Err(Refusal::Pass),
        Arrival::Unwrapped => Err(tail_calls::tail_call(packet, FROM_PLAIN)),
    }
}

#[repr(C)]
#[derive(Clone, Copy)]
struct Payload {
    vxlan: [u8; 8],
    inner: Header,
}

#[inline(never)]
fn arrive(packet: &Packet<'_>) -> Arrival {
    // SAFETY: any bytes are a valid value.
    let index = unsafe { PLAIN_NODES.get(&packet.source) };
    let (Some(config), Some(&index), Some([passed, arrived])) = (config(), index, serials()) else {
        return Arrival::Other;
    };
    let start = packet.transport + 8;
    let Ok(Payload { vxlan, inner }) = packet.load(start) else { return Arrival::Other };
    if vxlan != plain::VXLAN
        || packet.fragment
        || packet.ifindex() != config.ifindex
        || packet.destination != config.address
    {
        return Arrival::Other;
    }
    let (skb, room) = (packet.skb(), overhead(packet.v6));
    // SAFETY: the context is valid for the run of the program.
    let is_simple = unsafe { (*skb).gso_size | (*skb).vlan_present == 0 }
        && *passed == *arrived
        && inner.kind() < plain::PROBE
        && inner.ethertype == packet.ethertype()
        && start + size_of::<Payload>() as u32 == ETHERNET + room
        && ecn(packet) != CONGESTED;
    let arrival = if is_simple && geneve::shrink(packet, room, 0) == 0 {
        // Without this header the packet has no token, and is dropped.
        let _ = packet.store(0, inner);
        Arrival::Unwrapped
    } else {
        *passed = (*passed + MAX_PEERS) & SERIAL_MASK;
        Arrival::ForDevice
    };
    // SAFETY: as above.
    unsafe { (*skb).priority = TAG | *passed | index };
    arrival
}

/// Program `from_plain`: the inner frame.
#[inline(always)]
pub(crate) fn handle(ctx: &TcContext) -> Result<i32, Refusal> {
    let mut packet = Packet::unread(ctx);
    let admitted = admit(&packet);
    let (index, kind) = ((admitted >> 8) as u32, admitted as u8);
    let Some(peer) = peer(index) else { return Err(DropReason::SpoofedSource.into()) };
    if kind >= plain::SEGMENTS {
        // Not every other protocol of the host looks at the packet's type.
        if packet.load::<[u8; 2]>(ETHERNET - 2)? != ETHERTYPE_V4 {
            return Err(DropReason::BadEncapsulation.into());
        }
        // SAFETY: the context is valid for the run of the program.
        unsafe { bpf_skb_change_type(packet.skb(), FOR_ANOTHER_HOST) };
        return Err(Refusal::Pass);
    }
    if kind >= plain::PROBE {
        return Err(tail_calls::with_arguments(&packet, TO_PLAIN, send::PROBING, index));
    }
    packet.read_ethernet()?;
    // SAFETY: a word of a live entry.
    unsafe { counters::add(&raw mut peer.received[0], packet.length.into()) };
    if kind == plain::TASK {
        let sender = overlay::remote_endpoint(&packet.source)?;
        if owner(&packet.source) != Some(index) {
            return Err(DropReason::SpoofedSource.into());
        }
        if !both_may_be_plain(&packet) || ping::is_icmp(&packet) {
            return Err(DropReason::BadEncapsulation.into());
        }
        return overlay::to_container(&mut packet, sender);
    }
    let node = peer.overlay as u32;
    packet.source = Address::v4(node.to_be_bytes());
    overlay::remote_endpoint(&packet.source)?;
    if kind != plain::MESH
        || !packet.has_ports()
        || packet.fragment
        || !may_be_plain(&packet.source)
    {
        return Err(DropReason::BadEncapsulation.into());
    }
    Err(tail_calls::with_arguments(&packet, MESH, node, 0))
}

/// Checks tag and token. Returns the peer's index, and in the lowest byte the packet's kind. Not inlined, so
/// that its caller needs no stack for it.
#[inline(never)]
fn admit(packet: &Packet<'_>) -> u64 {
    const NOBODY: u64 = u64::MAX;
    // SAFETY: as above.
    let tag = unsafe { core::mem::take(&mut (*packet.skb()).priority) };
    let index = tag % MAX_PEERS;
    let (TAG, Some(peer), Some([_, arrived])) = (tag & TAG_MASK, peer(index), serials()) else {
        return NOBODY;
    };
    *arrived = tag & SERIAL_MASK;
    let Ok(header) = packet.load::<Header>(0) else { return NOBODY };
    let token = header.token();
    // A masqueraded container has its node's address, but not the token.
    if token == 0
        || token != peer.token && (token != peer.former_token || flows::now() >= peer.former_until)
    {
        return NOBODY;
    }
    // SAFETY: as above. The device has taken the frame for another host's.
    unsafe { bpf_skb_change_type(packet.skb(), FOR_THIS_HOST) };
    u64::from(index) << 8 | u64::from(header.kind())
}

/// For program `mesh`: if [`handle`] has passed the packet on, makes the node its source and returns the VNI.
/// Else returns [`NOT_PLAIN`]: a packet from the tunnel begins with its IP version, which is no kind.
#[inline(never)]
pub(crate) fn of_mesh(packet: &mut Packet<'_>) -> u64 {
    match packet.load::<Header>(0) {
        Ok(header) if header.kind() == plain::MESH => {
            packet.source = Address::v4(tail_calls::arguments(packet.context()).0.to_be_bytes());
            header.task().into()
        }
        _ => NOT_PLAIN,
    }
}

pub(crate) const NOT_PLAIN: u64 = u64::MAX;

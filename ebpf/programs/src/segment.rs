//! Frames of containers that are not for the host's end of their veth pair, or not from an address of
//! their own. A bridge network is switched by MAC addresses, as by a Linux bridge.
//!
//! ```text
//! to a group, from an address on an overlay ─> `flood`
//! the container is on no bridge network ─> drop
//! ARP request for the gateway ─> answered here
//! to the host's end, from a floating or a neighbour's address ─> received on that address's veth
//! to a known MAC address ─> into that container
//! else ─> `flood`
//! ```
//!
//! A container has one interface for all its networks, so a frame does not show its network. Its
//! addresses do. And the receiver cannot tell where a frame comes from, so [`Frame::admits`] does.
use aya_ebpf::{
    bindings::BPF_F_INGRESS,
    helpers::generated::{bpf_redirect, bpf_skb_change_type},
    macros::map,
    maps::{HashMap, LpmTrie, LruHashMap, PerCpuArray, lpm_trie},
    programs::TcContext,
};
use shoal_maps::{
    Address, DropReason, Endpoint, FLOATING, MAX_CALLERS, MAX_MACS, MAX_SEGMENTS,
    MAX_STATION_NETWORKS, MacKey, Member, MemberKey, SEGMENT, STATION, Segment, SegmentSubnet,
    Station,
};

use crate::{
    Refusal,
    counters::{self, Direction},
    destinations, floating, flood,
    maps::{SPARSE, found},
    packet::{ETHERNET, ETHERTYPE_V4, ETHERTYPE_V6, ICMP_V6, Packet, is_extension},
    policy, tail_calls,
};

#[map]
static SEGMENTS: HashMap<u64, Segment> = HashMap::with_max_entries(MAX_SEGMENTS, SPARSE);
#[map]
static MEMBERS: HashMap<MemberKey, Member> = HashMap::with_max_entries(MAX_CALLERS, SPARSE);
#[map]
static STATIONS: HashMap<u32, Station> = HashMap::with_max_entries(MAX_CALLERS, SPARSE);
#[map]
static SEGMENT_SUBNETS: LpmTrie<[u8; 16], SegmentSubnet> =
    LpmTrie::with_max_entries(2 * MAX_SEGMENTS, 0);
#[map]
static MACS: LruHashMap<MacKey, u32> = LruHashMap::with_max_entries(MAX_MACS, 0);
/// Working memory. The packet programs run with softirqs off, one at a time on a CPU.
#[map]
static FRAME: PerCpuArray<Frame> = PerCpuArray::with_max_entries(1, 0);

/// EtherType of ARP, and the start of its packets for IPv4 over Ethernet (RFC 826).
const ETHERTYPE_ARP: [u8; 2] = [0x08, 0x06];
const ARP_LENGTHS: [u8; 2] = [6, 4];
const ARP_REQUEST: [u8; 2] = [0, 1];
const ARP_REPLY: [u8; 2] = [0, 2];
/// Types of neighbour discovery, and the offset of their target address (RFC 4861, 4).
const ROUTER_SOLICITATION: u8 = 133;
const NEIGHBOUR_SOLICITATION: u8 = 135;
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
const REDIRECT: u8 = 137;
const TARGET: u32 = 8;
/// `PACKET_HOST` (`include/uapi/linux/if_packet.h`).
const PACKET_HOST: u32 = 0;

/// Contents of a frame: IP, ARP or neighbour discovery, an ARP request, and all others.
const IP: u32 = 0;
const DISCOVERY: u32 = 1;
const QUESTION: u32 = 2;
const OTHER: u32 = 3;

/// Results of [`shoal_switch`].
const DROP: u32 = 0;
const ANSWER: u32 = 1;
const RECEIVE: u32 = 2;
const SEND: u32 = 3;
const FLOOD: u32 = 4;

/// RFC 826.
#[repr(C)]
#[derive(Clone, Copy)]
struct Arp {
    types: [u8; 4],
    lengths: [u8; 2],
    operation: [u8; 2],
    sender_mac: [u8; 6],
    sender: [u8; 4],
    target_mac: [u8; 6],
    target: [u8; 4],
}

/// The frame that is being switched or flooded.
#[repr(C)]
pub(crate) struct Frame {
    /// The address that the receiver takes for the sender's.
    pub(crate) source: Address,
    /// The address that the frame is for, or asks for.
    subject: Address,
    /// The network on which it is being flooded.
    pub(crate) network: u64,
    /// The network that `source` belongs to, if the sender may not speak for it. Else zero.
    pub(crate) foreign: u64,
    /// The sender's service.
    pub(crate) service: u64,
    /// The sender's veth; zero if it is on another node.
    pub(crate) ifindex: u32,
    /// Bytes behind the Ethernet header.
    pub(crate) length: u32,
    pub(crate) content: u32,
    /// Index in the sender's [`Station`] of the next network to flood.
    pub(crate) next_network: u32,
    /// Index of the next receiver in the network's [`Segment`].
    pub(crate) next_link: u32,
    /// Whether other nodes get it, too.
    pub(crate) crosses: u32,
    /// With the result of [`shoal_switch`]: the reason of a drop, or a veth.
    argument: u32,
    to: [u8; 6],
    pub(crate) from: [u8; 6],
}

impl Frame {
    /// This CPU's.
    #[inline(always)]
    pub(crate) fn current() -> Option<&'static mut Frame> {
        // SAFETY: this CPU's own entry, which no other program uses during this run.
        FRAME.get_ptr_mut(0).map(|frame| unsafe { &mut *frame })
    }

    /// Prepares for an IP packet of a container on an overlay.
    #[inline(always)]
    pub(crate) fn of_overlay(&mut self, sender: &Endpoint) {
        (self.service, self.ifindex, self.content) = (sender.service, sender.ifindex, IP);
        (self.foreign, self.crosses) = (0, 0);
        self.flood_only(sender.network);
    }

    #[inline(always)]
    fn flood_only(&mut self, network: u64) {
        self.network = network;
        (self.next_link, self.next_network) = (0, MAX_STATION_NETWORKS as u32);
    }

    /// Whether a container may get the frame. It must not seem to come from another network of that
    /// container, and a policy must allow its sender.
    #[inline(always)]
    pub(crate) fn admits(&self, receiver: &Endpoint) -> bool {
        if self.foreign != 0 && member(self.foreign, receiver.ifindex).is_some() {
            return false;
        }
        receiver.has_policy == 0
            || self.is_discovery()
            || policy::allows(receiver.service, self.service)
    }

    #[inline(always)]
    fn is_discovery(&self) -> bool {
        self.content == DISCOVERY || self.content == QUESTION
    }

    /// Notes that the frame's source MAC address is at the sender's veth.
    #[inline(always)]
    pub(crate) fn learn(&self, network: u64) {
        let key = MacKey { network, mac: self.from, pad: [0; 2] };
        // SAFETY: plain integers.
        if unsafe { MACS.get(&key) }.is_none_or(|ifindex| *ifindex != self.ifindex) {
            // Fails only without memory. Then frames for the address are flooded.
            let _ = MACS.insert(&key, &self.ifindex, 0);
        }
    }

    #[inline(always)]
    fn refuse(&mut self, reason: DropReason) -> u32 {
        self.argument = reason as u32;
        DROP
    }
}

/// Parses a packet of a container and finds its sender. Frames that `from_container` cannot forward
/// by their destination address go to program `segment`.
#[inline(always)]
pub(crate) fn sender_of(packet: &mut Packet<'_>) -> Result<&'static Endpoint, Refusal> {
    if packet.read_ethernet().is_ok()
        && let Some(sender) = found!(ENDPOINTS, &packet.source)
        && sender.ifindex == packet.ifindex()
        && is_routed(packet, sender)
    {
        return Ok(sender);
    }
    Err(tail_calls::tail_call(packet, SEGMENT))
}

/// Whether the frame is for the host's end, or for the neighbour that has its destination address.
#[inline(always)]
fn is_routed(packet: &Packet<'_>, sender: &Endpoint) -> bool {
    let (start, end) = (packet.context().data(), packet.context().data_end());
    if start + ETHERNET as usize > end {
        return false;
    }
    // SAFETY: within the packet, as checked. It is read in place, since every packet passes here.
    let to = unsafe { &*(start as *const [u8; 6]) };
    if is_group(to) {
        return false;
    }
    if sender.flags & STATION == 0 || is_same(to, &sender.host_mac) {
        return true;
    }
    let is_direct = found!(ENDPOINTS, &packet.destination)
        .is_some_and(|receiver| receiver.network == sender.network && is_same(to, &receiver.mac));
    // The kernel has marked the frame as another host's, and before Linux 6.15 the mark survives the
    // redirect.
    // SAFETY: the helper checks the type.
    is_direct && unsafe { bpf_skb_change_type(packet.skb(), PACKET_HOST) } == 0
}

/// Program `segment`.
#[inline(always)]
pub(crate) fn handle(ctx: &TcContext) -> Result<i32, Refusal> {
    let mut packet = Packet::unread(ctx);
    let frame = Frame::current().ok_or(Refusal::Drop(DropReason::Helper))?;
    frame.ifindex = packet.ifindex();
    let is_station = station(frame.ifindex).is_some();
    match packet.read_ethernet() {
        Ok(()) => {
            [frame.to, frame.from] = packet.load(0)?;
            frame.length = packet.length;
            let sender = found!(ENDPOINTS, &packet.source);
            match sender.filter(|sender| sender.ifindex == frame.ifindex) {
                Some(sender) if is_group(&frame.to) && !is_bridge(sender.network) => {
                    return Err(flood::from_container(&packet, frame, sender));
                }
                None if !is_station && packet.source.announces_to(&packet.destination) => {
                    return Err(DropReason::Unroutable.into());
                }
                _ if !is_station => return Err(DropReason::SpoofedSource.into()),
                _ => read_ip(&packet, frame)?,
            }
        }
        Err(Refusal::Drop(DropReason::NotIp)) if is_station => read_other(&packet, frame)?,
        Err(refusal) => return Err(refusal),
    }
    match shoal_switch() {
        FLOOD => Err(flood::start(&packet)),
        // SAFETY: the kernel checks the interface.
        SEND => Ok(unsafe { bpf_redirect(frame.argument, 0) } as i32),
        RECEIVE => {
            packet.store(0, frame.to)?;
            // SAFETY: as above.
            Ok(unsafe { bpf_redirect(frame.argument, u64::from(BPF_F_INGRESS)) } as i32)
        }
        ANSWER => answer(&packet, frame),
        _ if frame.argument == DropReason::Denied as u32 => Err(DropReason::Denied.into()),
        _ if frame.argument == DropReason::NotIp as u32 => Err(DropReason::NotIp.into()),
        _ => Err(DropReason::SpoofedSource.into()),
    }
}

/// The type of a packet of neighbour discovery; `None` for other packets.
#[inline(always)]
pub(crate) fn discovery_type(packet: &Packet<'_>) -> Result<Option<u8>, Refusal> {
    if !packet.v6 || packet.later {
        return Ok(None);
    }
    if is_extension(packet.protocol) {
        // There are more headers than are parsed, and such a packet may be behind them.
        return Err(DropReason::Malformed.into());
    }
    if packet.protocol != ICMP_V6 {
        return Ok(None);
    }
    let [kind, _]: [u8; 2] = packet.load(packet.transport)?;
    Ok((ROUTER_SOLICITATION..=REDIRECT).contains(&kind).then_some(kind))
}

#[inline(always)]
fn read_ip(packet: &Packet<'_>, frame: &mut Frame) -> Result<(), Refusal> {
    (frame.source, frame.subject, frame.content) = (packet.source, packet.destination, IP);
    let Some(kind) = discovery_type(packet)? else { return Ok(()) };
    frame.content = DISCOVERY;
    if kind == NEIGHBOUR_SOLICITATION || kind == NEIGHBOUR_ADVERTISEMENT {
        frame.subject = packet.load(packet.transport + TARGET)?;
    }
    if kind == NEIGHBOUR_ADVERTISEMENT {
        frame.source = frame.subject;
    }
    Ok(())
}

#[inline(always)]
fn read_other(packet: &Packet<'_>, frame: &mut Frame) -> Result<(), Refusal> {
    let ethertype: [u8; 2] = packet.load(ETHERNET - 2)?;
    // SAFETY: the context is valid for the run of the program.
    let is_tagged = unsafe { (*packet.skb()).vlan_present } != 0;
    if is_tagged || ethertype == ETHERTYPE_V4 || ethertype == ETHERTYPE_V6 {
        // The receiver may see addresses in it that were not checked here.
        return Err(DropReason::NotIp.into());
    }
    [frame.to, frame.from] = packet.load(0)?;
    frame.length = packet.context().len().saturating_sub(ETHERNET);
    (frame.source, frame.subject, frame.content) = (Address::NONE, Address::NONE, OTHER);
    if ethertype == ETHERTYPE_ARP {
        let arp: Arp = packet.load(ETHERNET)?;
        if arp.lengths != ARP_LENGTHS {
            return Err(DropReason::Malformed.into());
        }
        (frame.source, frame.subject) = (Address::v4(arp.sender), Address::v4(arp.target));
        frame.content = if arp.operation == ARP_REQUEST { QUESTION } else { DISCOVERY };
    }
    Ok(())
}

/// Turns an ARP request into its reply, with the MAC address in `frame.to`.
#[inline(always)]
fn answer(packet: &Packet<'_>, frame: &Frame) -> Result<i32, Refusal> {
    let request: Arp = packet.load(ETHERNET)?;
    let reply = Arp {
        operation: ARP_REPLY,
        sender_mac: frame.to,
        sender: request.target,
        target_mac: request.sender_mac,
        target: request.sender,
        ..request
    };
    packet.store(ETHERNET, reply)?;
    packet.store(0, [frame.from, frame.to])?;
    // SAFETY: the kernel checks the interface.
    Ok(unsafe { bpf_redirect(frame.ifindex, 0) } as i32)
}

/// Decides where the current [`Frame`] of a station goes. Global, so that the verifier checks it once
/// and not for each way of parsing.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_switch() -> u32 {
    let Some(frame) = Frame::current() else { return DROP };
    let own = station(frame.ifindex).and_then(|networks| member(networks[0], frame.ifindex));
    let Some(own) = own else { return frame.refuse(DropReason::SpoofedSource) };
    (frame.service, frame.foreign, frame.crosses) = (own.service, 0, 0);
    let is_for_host = is_same(&frame.to, &own.host_mac);
    // The sender's bridge network that has the source address.
    let mut home = 0;
    if let Some(subnet) = subnet_of(&frame.source) {
        let holder = found!(ENDPOINTS, &frame.source);
        let is_assigned = holder.is_some_and(|holder| holder.flags & FLOATING == 0);
        let is_own = holder.is_some_and(|holder| holder.ifindex == frame.ifindex);
        if !is_on_bridge(subnet.network, frame.ifindex) {
            frame.foreign = if is_own { 0 } else { subnet.network };
        } else if is_assigned && !is_own && frame.is_discovery() {
            return frame.refuse(DropReason::SpoofedSource);
        } else {
            home = subnet.network;
            if !is_assigned && (is_for_host || frame.is_discovery()) {
                // Nobody may take the gateway's address.
                if frame.source.halves() == subnet.gateway.halves() {
                    return frame.refuse(DropReason::SpoofedSource);
                }
                floating::shoal_take_address(home);
            }
        }
    }
    if is_for_host && frame.content == IP {
        return for_host(frame, home);
    }
    counters::traffic(own.task, frame.length, Direction::Sent);
    if let Some(subnet) = subnet_of(&frame.subject)
        && is_on_bridge(subnet.network, frame.ifindex)
    {
        if frame.content == QUESTION && frame.subject.halves() == subnet.gateway.halves() {
            frame.to = own.host_mac;
            return ANSWER;
        }
        home = subnet.network;
    }
    if is_for_host {
        return frame.refuse(DropReason::NotIp);
    }
    frame.flood_only(home);
    if home == 0 {
        // As for link-local addresses: it may be meant for any of the sender's bridge networks.
        frame.next_network = 0;
    }
    if is_group(&frame.to) { FLOOD } else { shoal_find_receiver() }
}

/// A packet for the host or the outside with a floating source address, or with that of a neighbour
/// for which the sender routes. It goes on as if the address's holder had sent it. No container may
/// pass for a task, which policies name, and none with a list of destinations for one without.
#[inline(always)]
fn for_host(frame: &mut Frame, home: u64) -> u32 {
    match found!(ENDPOINTS, &frame.source) {
        Some(holder)
            if holder.network == home
                && holder.ifindex != 0
                && (holder.ifindex == frame.ifindex
                    || holder.service == 0 && !destinations::has_policy(&frame.ifindex)) =>
        {
            (frame.to, frame.argument) = (holder.host_mac, holder.ifindex);
            RECEIVE
        }
        _ => frame.refuse(DropReason::SpoofedSource),
    }
}

/// Looks for the current frame's destination MAC address on the sender's bridge networks.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_find_receiver() -> u32 {
    let Some(frame) = Frame::current() else { return DROP };
    let Some(networks) = station(frame.ifindex) else { return FLOOD };
    for network in networks {
        if *network == 0 {
            break;
        }
        let key = MacKey { network: *network, mac: frame.to, pad: [0; 2] };
        // SAFETY: plain integers.
        let Some(ifindex) = (unsafe { MACS.get(&key) }) else { continue };
        let Some(receiver) = member(*network, *ifindex) else { continue };
        if receiver.ifindex == frame.ifindex {
            continue;
        }
        frame.learn(receiver.network);
        if !frame.admits(receiver) {
            let is_foreign = frame.foreign != 0;
            return frame.refuse(if is_foreign {
                DropReason::SpoofedSource
            } else {
                DropReason::Denied
            });
        }
        counters::traffic(receiver.task, frame.length, Direction::Received);
        frame.argument = receiver.ifindex;
        return SEND;
    }
    FLOOD
}

/// A container on a network.
#[inline(always)]
pub(crate) fn member(network: u64, ifindex: u32) -> Option<&'static Endpoint> {
    // SAFETY: plain integers; see `found`.
    unsafe { MEMBERS.get(&MemberKey::new(network, ifindex)) }.map(|member| &member.endpoint)
}

/// A container's first address on a network.
#[inline(always)]
pub(crate) fn address_of(network: u64, ifindex: u32) -> Option<&'static Address> {
    // SAFETY: as above.
    unsafe { MEMBERS.get(&MemberKey::new(network, ifindex)) }.map(|member| &member.address)
}

/// The bridge networks of a container that has any.
#[inline(always)]
pub(crate) fn station(ifindex: u32) -> Option<&'static Station> {
    // SAFETY: as above.
    unsafe { STATIONS.get(&ifindex) }
}

/// The receivers on a network that has multicast and broadcast.
#[inline(always)]
pub(crate) fn segment(network: u64) -> Option<&'static Segment> {
    // SAFETY: as above.
    unsafe { SEGMENTS.get(&network) }
}

#[inline(always)]
fn is_bridge(network: u64) -> bool {
    segment(network).is_some_and(|segment| segment.is_bridge != 0)
}

#[inline(always)]
fn is_on_bridge(network: u64, ifindex: u32) -> bool {
    member(network, ifindex).is_some_and(|member| member.flags & STATION != 0)
}

#[inline(always)]
fn subnet_of(address: &Address) -> Option<&'static SegmentSubnet> {
    SEGMENT_SUBNETS.get(&lpm_trie::Key::new(128, address.0))
}

/// IEEE 802, 8.2.2.
#[inline(always)]
fn is_group(mac: &[u8; 6]) -> bool {
    mac[0] & 1 != 0
}

/// Compares without a branch for each byte.
#[inline(always)]
pub(crate) fn is_same(a: &[u8; 6], b: &[u8; 6]) -> bool {
    let word = |mac: &[u8; 6], at: usize| u16::from_ne_bytes([mac[at], mac[at + 1]]);
    (word(a, 0) ^ word(b, 0)) | (word(a, 2) ^ word(b, 2)) | (word(a, 4) ^ word(b, 4)) == 0
}

//! Egress from the cluster: masquerading.
//!
//! ```text
//! packet of a container, to neither an endpoint nor a VIP, and not sent to the host by `no_endpoint`
//!   destination in an overlay subnet ─> drop; all networks of the container internal ─> drop
//!   one of the node's own addresses ─ published port ─> received on the uplink
//!                                   ─ else ─> through the host veth, to the host's own stack
//!   elsewhere ─> out of the interface of the host's route
//!   each packet that is sent gets an address of the node and a port of the range as its source
//! answer, on any of the host's interfaces ─> back into the container
//! ```
//!
//! Several flows may use one port at the same time, if they have different destinations.
use aya_ebpf::{
    bindings::{__sk_buff, bpf_sock_tuple},
    helpers::generated::{bpf_sk_lookup_udp, bpf_sk_release, bpf_skc_lookup_tcp},
    maps::lpm_trie,
    programs::TcContext,
};
use shoal_maps::{
    Address, DropReason, EgressInterfaceKey, Endpoint, Flow, FlowAction, FlowKey, HOST_ROUTE,
    HOST_TASK, Masquerade, OUTBOUND, OVERLAY_ROUTE, PortKey, state_flags,
};

use crate::{
    Refusal,
    counters::{self, Direction},
    deliver,
    flows::{self, Entry},
    fragments, host, icmp,
    maps::{MASQUERADE, ROUTES, found},
    packet::{ETHERNET, ETHERTYPE_V4, ETHERTYPE_V6, ICMP_CHECKSUM, Packet, TCP},
    ping, ports, random,
    rewrite::{self, End},
    unreachable, vlan,
};

/// Ports tried for a new flow before its packet is dropped. When flows to the same destination
/// occupy two thirds of all ports, one flow in 400,000 finds none.
const PORT_TRIES: u32 = 32;
/// Offset of an echo's identifier (RFC 792, RFC 4443).
const IDENTIFIER: u32 = 4;
/// `BPF_F_CURRENT_NETNS`.
const CURRENT_NETNS: u64 = u64::MAX;

/// Source address and interface of a packet that leaves.
struct Exit {
    address: Address,
    ifindex: u32,
}

/// Handles a packet that arrived on another interface than the uplinks. Answers to masqueraded
/// flows are delivered, and so are the host's own packets to containers. All other packets pass to
/// the host's own stack.
#[inline(always)]
pub(crate) fn from_link(ctx: &TcContext) -> Result<i32, Refusal> {
    let mut packet = Packet::unread(ctx);
    // SAFETY: the context is valid for the run of the program.
    let (ifindex, protocol, tagged) = unsafe {
        ((*packet.skb()).ifindex, (*packet.skb()).protocol, (*packet.skb()).vlan_present)
    };
    let host_veth = masquerade()?.host_veth_ifindex == ifindex;
    let version = match (protocol as u16).to_ne_bytes() {
        ETHERTYPE_V4 => 4,
        ETHERTYPE_V6 => 6,
        _ => 0,
    };
    let interface = found!(EGRESS_LINKS, &EgressInterfaceKey { ifindex, version });
    let answered = match interface {
        Some(interface) if tagged == 0 => {
            let base = if interface.link_header == 0 { 0 } else { ETHERNET };
            if packet.read_ip(base).is_ok() { answer(&mut packet)? } else { None }
        }
        _ => None,
    };
    match answered {
        Some(action) => Ok(action),
        None if host_veth => to_container(&mut packet),
        None => Err(Refusal::Pass),
    }
}

/// Delivers a packet of the host itself to a container to which the host has a route. All other
/// packets on the host veth are answers to masqueraded flows, which the caller has handled.
#[inline(always)]
fn to_container(packet: &mut Packet<'_>) -> Result<i32, Refusal> {
    match found!(ENDPOINTS, &packet.destination) {
        Some(receiver)
            if receiver.flags & HOST_ROUTE != 0
                && found!(NODE_ADDRESSES, &packet.source).is_some() =>
        {
            deliver::into_container(packet, receiver)
        }
        _ => Err(DropReason::NoFlow.into()),
    }
}

/// Program `egress`: packets from containers, after the source was checked.
#[inline(always)]
pub(crate) fn handle(ctx: &TcContext) -> Result<i32, Refusal> {
    let mut packet = Packet::unread(ctx);
    packet.read_ethernet()?;
    fragments::restore_ports(&mut packet)?;
    let Some(sender) = found!(ENDPOINTS, &packet.source) else {
        return Err(DropReason::SpoofedSource.into());
    };
    let length = packet.length;
    let action = send_out(&mut packet, sender)?;
    counters::traffic(sender.task, length, Direction::Sent);
    Ok(action)
}

/// Sends a packet out of the cluster. If it cannot leave, the sender gets an ICMP error at once.
#[inline(always)]
fn send_out(packet: &mut Packet<'_>, sender: &Endpoint) -> Result<i32, Refusal> {
    let reason = match masquerade_new(packet, sender) {
        Err(Refusal::Drop(
            reason @ (DropReason::Internal | DropReason::Unroutable | DropReason::NoPort),
        )) if packet.has_ports() && is_forwarded(&packet.destination) => reason,
        outcome => return outcome,
    };
    let answered = unreachable::answer(packet, sender, reason as u32);
    if answered < 0 {
        return Err(reason.into());
    }
    counters::dropped(reason);
    Ok(answered as i32)
}

#[inline(always)]
fn masquerade_new(packet: &mut Packet<'_>, sender: &Endpoint) -> Result<i32, Refusal> {
    let route = match ROUTES.get(&lpm_trie::Key::new(128, packet.destination.0)) {
        // The node has an address of its own in the subnets of its own networks.
        Some(&OVERLAY_ROUTE) if found!(NODE_ADDRESSES, &packet.destination).is_none() => {
            return Err(DropReason::NoEndpoint.into());
        }
        Some(ifindex) => *ifindex,
        None => 0,
    };
    if sender.flags & OUTBOUND == 0 {
        return Err(DropReason::Internal.into());
    }
    if packet.fragment && !packet.has_ports() {
        return Err(DropReason::Fragment.into());
    }
    if !packet.has_ports() {
        let Some(identifier) = ping::identifier(packet, ping::Echo::Request)? else {
            return Err(DropReason::Unroutable.into());
        };
        packet.source_port = identifier;
    }
    let Exit { address, ifindex } = select_exit(packet, route)?;
    let known = match Entry::of(packet)?.find() {
        Some(flow) if is_masqueraded(flow, sender) && flow.address == address => flow.port,
        _ => [0; 2],
    };
    if known != [0; 2] && !packet.has_ports() {
        return send(packet, &address, known, ifindex);
    }
    let port = match allocate_port(packet, &address, sender.task, u16::from_be_bytes(known).into())
    {
        0 => return Err(DropReason::NoPort.into()),
        port => (port as u16).to_be_bytes(),
    };
    let entry = Entry::of(packet)?;
    entry.flow = Flow {
        address,
        task: sender.task,
        action: FlowAction::Masquerade as u32,
        ingress_task: ifindex,
        port,
        state_flags: state_flags::FIRST,
        ..Flow::default()
    };
    entry.put();
    send(packet, &address, port, ifindex)
}

/// Whether a flow is masqueraded for this container. An earlier container may have had the same
/// address.
#[inline(always)]
pub(crate) fn is_masqueraded(flow: &Flow, sender: &Endpoint) -> bool {
    flows::is(flow, FlowAction::Masquerade) && flow.task == sender.task
}

/// Sends out a packet of a known flow.
#[inline(always)]
pub(crate) fn forward_known(packet: &mut Packet<'_>, flow: &Flow) -> Result<i32, Refusal> {
    let (address, port, ifindex) = (flow.address, flow.port, flow.ingress_task);
    send(packet, &address, port, ifindex)
}

#[inline(always)]
fn send(
    packet: &mut Packet<'_>,
    address: &Address,
    port: [u8; 2],
    ifindex: u32,
) -> Result<i32, Refusal> {
    let to_itself = *address == packet.destination;
    translate(packet, End::Source, address, port)?;
    if to_itself {
        deliver::receive_on(packet, ifindex)
    } else if ifindex == masquerade()?.host_veth_ifindex {
        deliver::to_host_stack(packet, ifindex)
    } else {
        deliver::out_of(packet, ifindex)
    }
}

/// Sends a published port's reply to its client, out of the interface by which the client's packets
/// come. If the client is a container of this node that connected to the node's own address,
/// `from_uplink` delivers the reply.
#[inline(always)]
pub(crate) fn to_client(packet: &mut Packet<'_>, ifindex: u32) -> Result<i32, Refusal> {
    if packet.source == packet.destination {
        return deliver::receive_on(packet, deliver::config()?.uplink_ifindex);
    }
    deliver::out_of(packet, ifindex)
}

/// If the packet is an answer to a masqueraded flow, delivers it to the flow's container. Otherwise
/// returns `None`.
#[inline(always)]
pub(crate) fn answer(packet: &mut Packet<'_>) -> Result<Option<i32>, Refusal> {
    let masquerade = masquerade()?;
    if !packet.has_ports() {
        let Ok(Some(identifier)) = ping::identifier(packet, ping::Echo::Reply) else {
            return Ok(None);
        };
        packet.destination_port = identifier;
    }
    let offset = u16::from_be_bytes(packet.destination_port).wrapping_sub(masquerade.first_port);
    if offset >= masquerade.ports {
        return Ok(None);
    }
    let flow = match Entry::of(packet)?.track(packet)? {
        Some(flow) if flows::is(flow, FlowAction::Unmasquerade) => flow,
        _ => return Ok(None),
    };
    if flow.task == HOST_TASK {
        return host::answer(packet, flow).map(Some);
    }
    let (address, port) = (flow.address, flow.port);
    let receiver = match found!(ENDPOINTS, &address) {
        Some(receiver) if receiver.task == flow.task && receiver.ifindex != 0 => receiver,
        // The container is gone. The packet passes to the host's own stack, which answers the
        // sender.
        _ => return Ok(None),
    };
    vlan::untag(packet)?;
    translate(packet, End::Destination, &address, port)?;
    deliver::into_container(packet, receiver).map(Some)
}

/// Delivers an ICMP error about a masqueraded flow to the container.
#[inline(always)]
pub(crate) fn error(
    packet: &mut Packet<'_>,
    quoted: &mut Packet<'_>,
    flow: &Flow,
) -> Result<i32, Refusal> {
    let (address, port) = (flow.address, flow.port);
    let receiver = match found!(ENDPOINTS, &address) {
        Some(receiver) if receiver.task == flow.task && receiver.ifindex != 0 => receiver,
        _ => return Err(Refusal::Pass),
    };
    vlan::untag(packet)?;
    icmp::translate(packet, quoted, End::Destination, &address, port)?;
    deliver::into_container(packet, receiver)
}

#[inline(always)]
fn translate(
    packet: &mut Packet<'_>,
    end: End,
    address: &Address,
    port: [u8; 2],
) -> Result<(), Refusal> {
    rewrite::address(packet, end, address)?;
    if packet.has_ports() {
        return rewrite::port(packet, end, port);
    }
    let old = if end == End::Source { packet.source_port } else { packet.destination_port };
    rewrite::word(packet, packet.transport + ICMP_CHECKSUM, old, port, 0)?;
    packet.store(packet.transport + IDENTIFIER, port)
}

/// Selects interface and source address for a packet. `route` is the interface of the host's route.
#[inline(always)]
fn select_exit(packet: &Packet<'_>, route: u32) -> Result<Exit, Refusal> {
    let destination = packet.destination;
    let ifindex = if found!(NODE_ADDRESSES, &destination).is_some() {
        if ports::published(&destination, packet.destination_port, packet.protocol).is_some() {
            return Ok(Exit { address: destination, ifindex: deliver::config()?.uplink_ifindex });
        }
        masquerade()?.host_veth_ifindex
    } else if is_forwarded(&destination) {
        route
    } else {
        0
    };
    let version = if packet.v6 { 6 } else { 4 };
    match found!(EGRESS_LINKS, &EgressInterfaceKey { ifindex, version }) {
        Some(interface) => Ok(Exit { address: interface.address, ifindex }),
        None => Err(DropReason::Unroutable.into()),
    }
}

/// Whether packets to the address may leave their link. Those to multicast, broadcast, link-local
/// (RFC 3927, 7; RFC 4291, 2.5.6) and host-local addresses may not. For all others the host's routes
/// decide. They include addresses of translators (RFC 6052) and reserved ones, which some clouds
/// use.
#[inline(always)]
fn is_forwarded(address: &Address) -> bool {
    let a = &address.0;
    if address.is_v4() {
        let is_broadcast = a[12] & a[13] & a[14] & a[15] == 255;
        let is_link_local = a[12] == 169 && a[13] == 254;
        !(a[12] == 0 || a[12] == 127 || a[12] >> 4 == 14 || is_broadcast || is_link_local)
    } else {
        let is_link_local = a[0] == 0xfe && a[1] >> 6 == 2;
        !(a[0] == 0 && a[1] == 0 || a[0] == 0xff || is_link_local)
    }
}

/// Allocates a port for a new flow and adds the entry for its answers. `known` is the port the flow
/// already has, or 0. Returns 0 when no port is free.
///
/// Inlined, since `from_host` has no stack for a call within a call.
#[inline(always)]
pub(crate) fn allocate_port(packet: &Packet<'_>, address: &Address, task: u64, known: u32) -> u32 {
    match prepare_answers(packet, address, task, known) {
        0 => 0,
        port => claim_any_port(packet, port),
    }
}

/// Makes the flow of the answers the current entry. Returns the first port to try, or 0.
#[inline(never)]
fn prepare_answers(packet: &Packet<'_>, address: &Address, task: u64, known: u32) -> u32 {
    let (Ok(masquerade), Ok(entry)) = (masquerade(), Entry::answering(packet)) else { return 0 };
    entry.key.destination = *address;
    entry.flow = Flow {
        address: packet.source,
        task,
        action: FlowAction::Unmasquerade as u32,
        port: packet.source_port,
        state_flags: state_flags::FIRST,
        ..Flow::default()
    };
    let (first, ports) = (u32::from(masquerade.first_port), u32::from(masquerade.ports));
    if ports == 0 {
        return 0;
    }
    if known == 0 { first + preferred_port(packet) % ports } else { known }
}

/// Tries `port` and then random ones. Returns the port that the current entry has got, or 0.
#[inline(always)]
fn claim_any_port(packet: &Packet<'_>, mut port: u32) -> u32 {
    let Ok(masquerade) = masquerade() else { return 0 };
    let has_ports = packet.has_ports().into();
    for _ in 0..PORT_TRIES {
        if shoal_claim_port(packet.skb(), packet.v6.into(), has_ports, port) != 0 {
            return port;
        }
        port = u32::from(masquerade.first_port) + random::below(masquerade.ports.into());
    }
    0
}

/// The port that a socket gets if it is free. It does not depend on the destination (RFC 4787,
/// 4.1).
#[inline(always)]
fn preferred_port(packet: &Packet<'_>) -> u32 {
    let a = &packet.source.0;
    let high = u64::from_be_bytes([a[0], a[1], a[2], a[3], a[4], a[5], a[6], a[7]]);
    let low = u64::from_be_bytes([a[8], a[9], a[10], a[11], a[12], a[13], a[14], a[15]]);
    let end = u64::from(u16::from_be_bytes(packet.source_port)) << 8 | u64::from(packet.protocol);
    shoal_maps::mix(shoal_maps::mix(shoal_maps::mix(high) ^ low) ^ end) as u32
}

/// Adds the current entry with this port. Returns 0 instead if the port is published, if a socket of
/// the host would receive the answers, or if another flow has it. Global, so that the verifier checks
/// it once and not for each try.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_claim_port(skb: *mut __sk_buff, v6: u32, has_ports: u32, port: u32) -> u64 {
    let Some(entry) = flows::scratch() else { return 0 };
    entry.key.destination_port = (port as u16).to_be_bytes();
    let key = PortKey::new(entry.key.destination_port, entry.key.protocol);
    if found!(PORTS, &key).is_some() || has_ports != 0 && finds_socket(skb, v6 != 0, &entry.key) {
        return 0;
    }
    match holder(&entry.key, &entry.flow) {
        Holder::Free => entry.put_new().into(),
        Holder::Reusable => {
            entry.put();
            1
        }
        Holder::Other => 0,
    }
}

/// The state of a port towards one destination.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Holder {
    Free,
    /// Used by this flow, or by one that has expired.
    Reusable,
    Other,
}

#[inline(always)]
fn holder(answers: &FlowKey, wanted: &Flow) -> Holder {
    let Some(held) = found!(FLOWS, answers) else { return Holder::Free };
    if !flows::is(held, FlowAction::Unmasquerade) {
        return Holder::Other;
    }
    if held.address == wanted.address && held.port == wanted.port {
        return Holder::Reusable;
    }
    if flows::has_expired(held, answers.protocol) { Holder::Reusable } else { Holder::Other }
}

/// Whether a socket of the host would receive the answers.
#[inline(never)]
pub(crate) fn has_host_socket(packet: &Packet<'_>, answers: &FlowKey) -> bool {
    packet.has_ports() && finds_socket(packet.skb(), packet.v6, answers)
}

#[inline(always)]
fn finds_socket(skb: *mut __sk_buff, v6: bool, answers: &FlowKey) -> bool {
    // SAFETY: zero is a valid value of every field.
    let mut tuple: bpf_sock_tuple = unsafe { core::mem::zeroed() };
    let words = |address: &Address| {
        let a = &address.0;
        let word = |at: usize| u32::from_ne_bytes([a[at], a[at + 1], a[at + 2], a[at + 3]]);
        [word(0), word(4), word(8), word(12)]
    };
    let (from, to) = (words(&answers.source), words(&answers.destination));
    let ports =
        (u16::from_ne_bytes(answers.source_port), u16::from_ne_bytes(answers.destination_port));
    let length = if v6 {
        tuple.__bindgen_anon_1.ipv6 =
            aya_ebpf::bindings::bpf_sock_tuple__bindgen_ty_1__bindgen_ty_2 {
                saddr: from,
                daddr: to,
                sport: ports.0,
                dport: ports.1,
            };
        36
    } else {
        tuple.__bindgen_anon_1.ipv4 =
            aya_ebpf::bindings::bpf_sock_tuple__bindgen_ty_1__bindgen_ty_1 {
                saddr: from[3],
                daddr: to[3],
                sport: ports.0,
                dport: ports.1,
            };
        12
    };
    let (ctx, tuple) = (skb.cast(), &raw mut tuple);
    // SAFETY: the tuple is at least `length` bytes; the socket found is released.
    unsafe {
        let socket = if answers.protocol == TCP {
            bpf_skc_lookup_tcp(ctx, tuple, length, CURRENT_NETNS, 0)
        } else {
            bpf_sk_lookup_udp(ctx, tuple, length, CURRENT_NETNS, 0)
        };
        if socket.is_null() {
            return false;
        }
        bpf_sk_release(socket.cast());
    }
    true
}

#[inline(always)]
pub(crate) fn masquerade() -> Result<&'static Masquerade, Refusal> {
    // An array's entry always exists, but the verifier requires the check.
    MASQUERADE.get(0).ok_or(Refusal::Drop(DropReason::Helper))
}

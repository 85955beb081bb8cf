//! Egress from the cluster: masquerading.
//!
//! ```text
//! packet of a container, to nothing on its network, and not sent to the host by `no_endpoint`
//!   destination in its own subnet ─> drop; all networks of the container internal ─> drop
//!   a new flow that the list of its service lacks ─> drop, see `destinations`
//!   its service has an exit for the destination ─ another node ─> see `exits`
//!                                               ─ none that works ─> rejected
//!   its gateway ─> the destination becomes an address of the host, then as below
//!   an address of the host ─ published port ─> received on the uplink
//!                          ─ else ─> through the host veth, to the host's own stack
//!   elsewhere ─> by the host's route
//!   each packet that is sent gets an address of the node as its source
//! answer, on any of the host's interfaces ─> back into the container
//! ```
use aya_ebpf::{bindings::TC_ACT_UNSPEC, programs::TcContext};
use shoal_maps::{
    ANY_OUTBOUND, Address, AnswerKind, BARE_LINK, DropReason, EGRESS, Endpoint, EventHook,
    EventVerdict, Flow, FlowAction, HOST_ROUTE, HOST_TASK, Masquerade, NO_ENDPOINT, THROUGH_EXIT,
    exit_program, exit_way, state_flags,
};

use crate::{
    Refusal, by_address,
    counters::{self, Direction},
    deliver, destinations, egress_firewall, events, exits,
    flows::{self, Entry},
    fragments, host, icmp, link_mtu,
    maps::{MASQUERADE, found},
    masquerade_ports, metadata,
    packet::{ICMP_CHECKSUM, Packet, TCP},
    ping, ports,
    rewrite::{self, End},
    route::{self, ANY_SIZE, Found, Place, Route},
    tail_calls, too_big, unreachable, vlan,
};

/// Offset of an echo's identifier (RFC 792, RFC 4443).
const IDENTIFIER: u32 = 4;

/// Where a packet that is to leave comes from.
#[derive(Clone, Copy)]
pub(crate) enum Origin {
    /// A container of this node.
    Container,
    /// The task with this key on another node, whose exit this node is.
    Caller(u32),
}

impl Origin {
    /// Answers a packet, which must be unchanged.
    #[inline(always)]
    pub(crate) fn answer(self, packet: &Packet<'_>, kind: AnswerKind, number: u32) -> Refusal {
        match self {
            Origin::Container => tail_calls::answer(packet, kind, number),
            Origin::Caller(_) => tail_calls::answer_caller(packet, kind, number),
        }
    }
}

/// Where it goes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    /// To an address of this host.
    Host,
    /// To its subnet's gateway, which stands for this host.
    Gateway,
    /// To another host.
    Outside,
}

/// Program `from_link`: packets on the host veth, and on interfaces without link headers.
#[inline(always)]
pub(crate) fn from_link(ctx: &TcContext) -> Result<i32, Refusal> {
    // SAFETY: the context is valid for the run of the program.
    if masquerade()?.host_veth_ifindex == unsafe { (*ctx.skb.skb).ifindex } {
        from_host_veth(ctx)
    } else {
        // Only a host with such an interface loads that program, which is as large as `from_uplink`.
        tail_calls::tail_call(&Packet::unread(ctx), BARE_LINK);
        Err(Refusal::Pass)
    }
}

/// Delivers the host's answers to masqueraded flows, and its own packets to containers to which it
/// has a route.
#[inline(always)]
fn from_host_veth(ctx: &TcContext) -> Result<i32, Refusal> {
    let mut packet = Packet::unread(ctx);
    if packet.read_ethernet().is_err() {
        return Err(DropReason::NoFlow.into());
    }
    if let Some(action) = find_and_answer(&mut packet)? {
        return Ok(action);
    }
    match found!(ENDPOINTS, &packet.destination) {
        Some(receiver) if receiver.flags & HOST_ROUTE != 0 && route::is_local(&packet.source) => {
            deliver::into_container(&mut packet, receiver)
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

/// Handles a packet for an address that is in use on another network than the sender's. A machine
/// outside may have the same address, since a subnet is hidden only from the containers on it.
#[inline(always)]
pub(crate) fn to_other_network(packet: &Packet<'_>, sender: &Endpoint) -> Refusal {
    if sender.flags & ANY_OUTBOUND == 0 || route::place(packet) == Place::Subnet {
        return DropReason::OtherNetwork.into();
    }
    tail_calls::tail_call(packet, NO_ENDPOINT)
}

/// Sends a packet out of the cluster. If it cannot leave, the sender gets an ICMP error at once.
#[inline(always)]
fn send_out(packet: &mut Packet<'_>, sender: &Endpoint) -> Result<i32, Refusal> {
    let (error, reason) = match masquerade_new(packet, sender) {
        Ok(Some(action)) => return Ok(action),
        Ok(None) => {
            // The error's source, by which the node appears in a traceroute.
            packet.destination = Route::current()?.source;
            (unreachable::EXPIRED, DropReason::Unroutable)
        }
        Err(Refusal::Drop(
            reason @ (DropReason::Internal | DropReason::Unroutable | DropReason::NoPort),
        )) if packet.has_ports() && is_forwarded(&packet.destination) => (reason as u32, reason),
        Err(Refusal::Drop(reason @ DropReason::NotAllowed)) if packet.has_ports() => {
            events::dropped(packet.context(), EventHook::Container, reason);
            (DropReason::Internal as u32, reason)
        }
        // A reset ends `connect()` at once. Linux ignores an ICMP error that arrives during the call.
        Err(Refusal::Drop(reason @ DropReason::NoExit)) if !packet.later => {
            events::dropped(packet.context(), EventHook::Container, reason);
            if packet.protocol == TCP {
                return Err(tail_calls::reset(packet, reason));
            }
            (reason as u32, reason)
        }
        Err(refusal) => return Err(refusal),
    };
    let answered = unreachable::answer(packet, sender, error);
    if answered < 0 {
        return Err(reason.into());
    }
    counters::dropped(reason);
    Ok(answered as i32)
}

/// Handles the first packet of a flow, and later ones that [`forward_known`] cannot send. Returns
/// `None` if the packet's time to live is over.
#[inline(always)]
fn masquerade_new(packet: &mut Packet<'_>, sender: &Endpoint) -> Result<Option<i32>, Refusal> {
    // The node has an address of its own in the subnets of its own networks.
    let is_local = route::is_local(&packet.destination);
    let place = if is_local { Place::Elsewhere } else { route::place(packet) };
    if place == Place::Subnet {
        return Err(DropReason::NoEndpoint.into());
    }
    if sender.flags & ANY_OUTBOUND == 0 {
        return Err(DropReason::Internal.into());
    }
    let target = match place {
        Place::Gateway => Target::Gateway,
        _ if is_local => Target::Host,
        _ => Target::Outside,
    };
    let to_host = target != Target::Outside;
    if !packet.has_ports() && (to_host || !by_address::applies(packet)) {
        read_identifier(packet)?;
    }
    let way = if to_host { exits::DIRECT } else { exits::way(packet, sender) };
    let known = Entry::of(packet)?.find().filter(|flow| is_masqueraded(flow, sender));
    let is_new = known.is_none() || packet.opens();
    if is_new && (way == exits::DIRECT || !exits::is_from_name_server(packet, sender)) {
        destinations::check(packet, sender, to_host)?;
    }
    if way != exits::DIRECT {
        take_exit(packet, sender, way, is_new)?;
    }
    let known = known.filter(|flow| flow.ingress_task != THROUGH_EXIT);
    leave(packet, sender, known, target, Origin::Container)
}

/// Makes the identifier of an echo request its source port. Refuses any other packet.
#[inline(always)]
pub(crate) fn read_identifier(packet: &mut Packet<'_>) -> Result<(), Refusal> {
    if packet.fragment {
        return Err(DropReason::Fragment.into());
    }
    let Some(identifier) = ping::identifier(packet, ping::Echo::Request)? else {
        return Err(DropReason::Unroutable.into());
    };
    packet.source_port = identifier;
    Ok(())
}

/// Returns `Ok` only if this node is the packet's exit. `way` is an [`exit_way`].
#[inline(always)]
fn take_exit(
    packet: &Packet<'_>,
    sender: &Endpoint,
    way: u32,
    is_new: bool,
) -> Result<(), Refusal> {
    if way == exit_way::CLOSED || way == exit_way::SILENT && is_new {
        return Err(DropReason::NoExit.into());
    }
    // A policy has reported the flow already.
    if is_new && !destinations::has_policy(&sender.ifindex) {
        events::packet(packet, EventHook::Container, EventVerdict::Forwarded, 0);
    }
    if way == exit_way::HERE {
        return Ok(());
    }
    Err(exits::tail_call(packet, exit_program::TO_EXIT))
}

/// Masquerades and sends a packet that may leave. `known` is its flow. Returns `None` if its time to live
/// is over.
#[inline(always)]
pub(crate) fn leave(
    packet: &mut Packet<'_>,
    sender: &Endpoint,
    known: Option<&Flow>,
    target: Target,
    origin: Origin,
) -> Result<Option<i32>, Refusal> {
    let (called, route) = (packet.destination, Route::current()?);
    route.by_sender = known.map_or(0, |flow| flow.established.into());
    route.asks_firewall = 0;
    let ifindex = if target != Target::Outside {
        exit_to_host(packet, route, target == Target::Gateway)?
    } else {
        let ifindex = exit_by_route(packet, route, known, origin)?;
        if rewrite::time_to_live(packet)? <= 1 {
            return Ok(None);
        }
        route.asks_firewall = egress_firewall::applies(packet, route)?.into();
        ifindex
    };
    if by_address::applies(packet) && !by_address::claim(packet, &route.source, sender.task) {
        return Err(DropReason::NoPort.into());
    }
    let known = known.filter(|flow| flow.address == route.source);
    let port = match known {
        Some(flow) if !packet.opens() => {
            if flow.ingress_task == ifindex {
                route.asks_firewall &= flow.sequence;
            }
            if flow.ingress_task != ifindex
                || flow.established != route.by_sender as u8
                || flow.sequence != route.asks_firewall
            {
                let entry = Entry::of(packet)?;
                entry.key.destination = called;
                entry.flow = *flow;
                entry.flow.ingress_task = ifindex;
                entry.flow.established = route.by_sender as u8;
                entry.flow.sequence = route.asks_firewall;
                entry.put();
            }
            flow.port
        }
        _ if by_address::applies(packet) => add_flow(packet, &called, route, ifindex, 0, origin),
        _ => {
            let known = known.map_or(0, |flow| u16::from_be_bytes(flow.port)).into();
            match masquerade_ports::for_container(packet, &route.source, sender, known) {
                0 => return Err(DropReason::NoPort.into()),
                port => add_flow(packet, &called, route, ifindex, port, origin),
            }
        }
    };
    translate(packet, End::Source, &route.source, port)?;
    if route.asks_firewall != 0 {
        return egress_firewall::ask(packet, route, ifindex).map(Some);
    }
    send(packet, route, ifindex).map(Some)
}

/// Adds the flow of the container's packets. The current entry is that of the answers. `called` is
/// the destination that the packet came with.
#[inline(always)]
fn add_flow(
    packet: &Packet<'_>,
    called: &Address,
    route: &Route,
    ifindex: u32,
    port: u32,
    origin: Origin,
) -> [u8; 2] {
    let port = (port as u16).to_be_bytes();
    let Some(entry) = flows::scratch() else { return port };
    if let Origin::Caller(key) = origin {
        entry.flow.ingress_task = key;
        entry.put();
    } else if *called != packet.destination {
        entry.flow.node = *called;
        entry.put();
        entry.flow.node = packet.destination;
    }
    entry.flow.address = entry.key.destination;
    entry.flow.action = FlowAction::Masquerade as u32;
    entry.flow.ingress_task = ifindex;
    entry.flow.port = port;
    entry.flow.established = route.by_sender as u8;
    entry.flow.sequence = route.asks_firewall;
    entry.flow.state_flags = state_flags::FIRST;
    (entry.key.source, entry.key.destination) = (packet.source, *called);
    (entry.key.source_port, entry.key.destination_port) =
        (packet.source_port, packet.destination_port);
    entry.put();
    port
}

/// Sets the source address of a packet for the host itself, and returns the interface.
#[inline(always)]
fn exit_to_host(
    packet: &mut Packet<'_>,
    route: &mut Route,
    to_gateway: bool,
) -> Result<u32, Refusal> {
    let masquerade = masquerade()?;
    if to_gateway {
        let host = if packet.v6 { &masquerade.host_v6 } else { &masquerade.host_v4 };
        if *host == Address::NONE {
            return Err(DropReason::Unroutable.into());
        }
        rewrite::address(packet, End::Destination, host)?;
    }
    if ports::published(&packet.destination, packet.destination_port, packet.protocol).is_some() {
        route.source = packet.destination;
        return Ok(deliver::config()?.uplink_ifindex);
    }
    let Some(host_veth) = route::egress_interface(masquerade.host_veth_ifindex, packet.v6) else {
        return Err(DropReason::Unroutable.into());
    };
    route.source = host_veth.address;
    Ok(masquerade.host_veth_ifindex)
}

/// Looks up the source address and the route of a packet that leaves the host, and returns the
/// interface. A TCP connection keeps its address, like one of the host, and ends with it.
#[inline(always)]
fn exit_by_route(
    packet: &Packet<'_>,
    route: &mut Route,
    known: Option<&Flow>,
    origin: Origin,
) -> Result<u32, Refusal> {
    if !is_forwarded(&packet.destination) || route::needs_ipsec(&packet.destination) {
        return Err(DropReason::Unroutable.into());
    }
    metadata::check(packet)?;
    match known {
        Some(flow) if packet.protocol == TCP && !packet.opens() => {
            if !route::is_local(&flow.address) {
                return Err(origin.answer(packet, AnswerKind::Reset, DropReason::NoFlow as u32));
            }
            route.source = flow.address;
        }
        _ if route.fixed_source != Address::NONE => {
            // The floating IP has not arrived yet, or has left.
            if !route::is_local(&route.fixed_source) || route.fixed_source.is_v4() == packet.v6 {
                return Err(DropReason::NoExit.into());
            }
            route.source = route.fixed_source;
            route.by_sender = 0;
        }
        _ => route.choose_source(packet)?,
    }
    // Only the interface limits a packet that the routers on its way may fragment.
    let size = if too_big::may_be_fragmented(packet) { ANY_SIZE } else { too_big::size(packet) };
    match route.follow(packet, size)? {
        Found::TooBig(mtu) => Err(origin.answer(packet, AnswerKind::TooBig, mtu)),
        Found::Interface(ifindex) if route::leads_out(ifindex, packet.v6) => {
            if let Some(mtu) = link_mtu::exceeded(packet, ifindex)? {
                return Err(origin.answer(packet, AnswerKind::TooBig, mtu));
            }
            link_mtu::clamp(packet, ifindex)?;
            Ok(ifindex)
        }
        Found::Interface(_) => Err(DropReason::Unroutable.into()),
    }
}

/// Whether a flow is masqueraded for this container. An earlier container may have had the same
/// address.
#[inline(always)]
pub(crate) fn is_masqueraded(flow: &Flow, sender: &Endpoint) -> bool {
    flows::is(flow, FlowAction::Masquerade) && flow.task == sender.task
}

/// Sends out a packet of a known flow. Its route is looked up each time, so that no packet goes past a
/// VPN that has come up since the first one.
#[inline(always)]
pub(crate) fn forward_known(packet: &mut Packet<'_>, flow: &Flow) -> Result<i32, Refusal> {
    let (route, port, ifindex) = (Route::current()?, flow.port, flow.ingress_task);
    (route.source, route.by_sender) = (flow.address, flow.established.into());
    if flow.node != Address::NONE {
        rewrite::address(packet, End::Destination, &flow.node)?;
    } else if flow.sequence != 0 || !is_unchanged(packet, route, ifindex) {
        return Err(tail_calls::tail_call(packet, EGRESS));
    }
    translate(packet, End::Source, &route.source, port)?;
    send(packet, route, ifindex)
}

/// Whether a packet of a known flow can leave like the last one. Not inlined, since `from_container`
/// has little stack left.
#[inline(never)]
fn is_unchanged(packet: &Packet<'_>, route: &mut Route, ifindex: u32) -> bool {
    let is_for_host = route.source == packet.destination
        || masquerade().is_ok_and(|masquerade| masquerade.host_veth_ifindex == ifindex);
    is_for_host
        || found!(NODE_ADDRESSES, &route.source).is_some()
            && !route::needs_ipsec(&packet.destination)
            && rewrite::time_to_live(packet).is_ok_and(|time| time > 1)
            && route
                .follow(packet, too_big::size(packet))
                .is_ok_and(|found| found == Found::Interface(ifindex))
}

#[inline(always)]
fn send(packet: &mut Packet<'_>, route: &mut Route, ifindex: u32) -> Result<i32, Refusal> {
    if packet.source == packet.destination {
        deliver::receive_on(packet, ifindex)
    } else if ifindex == masquerade()?.host_veth_ifindex {
        deliver::to_host_stack(packet, ifindex)
    } else {
        rewrite::lower_time_to_live(packet)?;
        route.send(packet)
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
    deliver::out_of_if_it_fits(packet, ifindex)
}

/// If the packet is an answer to a masqueraded flow, delivers it. Otherwise returns `None`.
#[inline(always)]
pub(crate) fn find_and_answer(packet: &mut Packet<'_>) -> Result<Option<i32>, Refusal> {
    if by_address::applies(packet) {
        if by_address::is_for_host(packet)? {
            return Ok(None);
        }
    } else if !packet.has_ports() {
        let Ok(Some(identifier)) = ping::identifier(packet, ping::Echo::Reply) else {
            return Ok(None);
        };
        packet.destination_port = identifier;
    }
    let entry = Entry::of(packet)?;
    match entry.find() {
        Some(flow) if flows::is(flow, FlowAction::Unmasquerade) => answer(packet, entry, flow),
        _ => Ok(None),
    }
}

/// Delivers an answer to a masqueraded flow. Returns `None` if the flow's container is gone.
#[inline(always)]
pub(crate) fn answer(
    packet: &mut Packet<'_>,
    entry: &Entry,
    flow: &Flow,
) -> Result<Option<i32>, Refusal> {
    entry.update_state(flow, packet.flags, false);
    if flow.task == HOST_TASK {
        if flow.node != Address::NONE {
            return host::answer(packet, flow).map(Some);
        }
        // See `to_link`.
        rewrite::port(packet, End::Destination, flow.port)?;
        return Ok(Some(TC_ACT_UNSPEC));
    }
    let (address, port) = (flow.address, flow.port);
    let receiver = match found!(ENDPOINTS, &address) {
        Some(receiver) if receiver.task == flow.task && receiver.ifindex != 0 => receiver,
        _ if flow.ingress_task != 0 => return Err(exits::take_reply(packet)),
        _ => return Ok(None),
    };
    vlan::untag(packet)?;
    if flow.node != Address::NONE {
        rewrite::address(packet, End::Source, &flow.node)?;
    } else if packet.source != packet.destination
        && packet.ifindex() != masquerade()?.host_veth_ifindex
    {
        // Clouds keep their credentials from containers by a time to live of one.
        rewrite::lower_time_to_live(packet)?;
    }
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
        Some(receiver) if receiver.task == flow.task && receiver.ifindex != 0 => Some(receiver),
        // See `to_link`.
        _ if flow.task == HOST_TASK && flow.node == Address::NONE => None,
        _ if flow.ingress_task != 0 => return Err(exits::take_reply(packet)),
        _ => return Err(Refusal::Pass),
    };
    vlan::untag(packet)?;
    icmp::translate(packet, quoted, End::Destination, &address, port)?;
    receiver.map_or(Err(Refusal::Pass), |receiver| deliver::into_container(packet, receiver))
}

#[inline(always)]
pub(crate) fn translate(
    packet: &mut Packet<'_>,
    end: End,
    address: &Address,
    port: [u8; 2],
) -> Result<(), Refusal> {
    rewrite::address(packet, end, address)?;
    if !ping::is_icmp(packet) {
        return rewrite::port(packet, end, port);
    }
    let old = if end == End::Source { packet.source_port } else { packet.destination_port };
    rewrite::word(packet, packet.transport + ICMP_CHECKSUM, old, port, 0)?;
    packet.store(packet.transport + IDENTIFIER, port)
}

/// Whether packets to the address may leave the container's link. Those to multicast, broadcast and
/// host-local addresses may not, nor those to link-local ones of IPv6 (RFC 4291, 2.5.6). For all others
/// the host's routes decide. They include addresses of translators (RFC 6052) and reserved ones, which
/// some clouds use.
#[inline(always)]
pub(crate) fn is_forwarded(address: &Address) -> bool {
    let a = &address.0;
    if address.is_v4() {
        let is_broadcast = a[12] & a[13] & a[14] & a[15] == 255;
        !(a[12] == 0 || a[12] == 127 || a[12] >> 4 == 14 || is_broadcast)
    } else {
        let is_link_local = a[0] == 0xfe && a[1] >> 6 == 2;
        !(a[0] == 0 && a[1] == 0 || a[0] == 0xff || is_link_local)
    }
}

#[inline(always)]
pub(crate) fn masquerade() -> Result<&'static Masquerade, Refusal> {
    // An array's entry always exists, but the verifier requires the check.
    MASQUERADE.get(0).ok_or(Refusal::Drop(DropReason::Helper))
}

//! Packets from containers: source check, isolation of networks, forwarding, and replies of the
//! routing mesh. VIPs are translated here only for traffic that bypasses the socket hooks.
//!
//! ```text
//! not IP, source is not this container's, to a group or through a neighbour ─> `segment`
//! known flow ─ MeshReply ─> source := published address, out by the uplink or to its node
//!            ─ VipForward, VipReply, Retried ─> translate, then as below
//! destination is a VIP ─ ping ─> answered here
//!                      ─ TCP, UDP ─> choose a backend, translate, then as below
//! destination is an endpoint of the same network ─ here ─> into the container
//!                                                ─ elsewhere ─> into the tunnel, or `to_plain`
//! any other destination ─> `no_endpoint`; ICMP ─> `errors`
//! ```
use aya_ebpf::programs::TcContext;
use shoal_maps::{
    Address, DropReason, Endpoint, EventHook, EventVerdict, FROM_TASK, Flow, FlowAction,
    ICMP_CONTAINER, NO_ENDPOINT, SERVICE, Vip, masked_port, state_flags,
};

use crate::{
    Refusal,
    balance::{self, Wanted},
    canaries,
    counters::{self, Direction},
    deliver, egress, events, exchanges,
    flows::{self, Entry},
    fragments, geneve, load,
    maps::{self, found},
    mss,
    packet::{Packet, Syn, TCP, UDP},
    ping, plain, policy, retry,
    rewrite::{self, End},
    segment, strays, tail_calls, too_big,
};

/// Handles one packet.
#[inline(always)]
pub(crate) fn handle(ctx: &TcContext) -> Result<i32, Refusal> {
    let mut packet = Packet::unread(ctx);
    let sender = segment::sender_of(&mut packet)?;
    if geneve::is_geneve(&packet) && is_node(&packet.destination) {
        return Err(DropReason::BadEncapsulation.into());
    }
    fragments::restore_ports(&mut packet)?;
    let length = packet.length;
    let action = route(&mut packet, sender)?;
    counters::traffic(sender.task, length, Direction::Sent);
    Ok(action)
}

#[inline(always)]
fn route(packet: &mut Packet<'_>, sender: &Endpoint) -> Result<i32, Refusal> {
    let known = if packet.has_ports() {
        Entry::of(packet)?.track(packet)?
    } else if ping::is_icmp(packet) {
        return Err(tail_calls::tail_call(packet, ICMP_CONTAINER));
    } else {
        None
    };
    match known {
        Some(flow) if flows::is(flow, FlowAction::MeshReply) => {
            return mesh_reply(packet, flow);
        }
        // A new connection gets its source address anew.
        Some(flow) if egress::is_masqueraded(flow, sender) && !packet.opens() => {
            return egress::forward_known(packet, flow);
        }
        Some(flow) if flows::is(flow, FlowAction::VipReply) => {
            // The packet is an answer to a container that connected through the VIP.
            retry::reply(packet, flow)?;
            return forward(packet, sender, true);
        }
        Some(flow) if flows::is(flow, FlowAction::Retried) && retry::is_retried(packet, flow)? => {
            exchanges::from_client(packet);
            to_retry_backend(packet, retry::retry_unanswered(packet)?.unwrap_or(flow))?;
        }
        _ => match maps::vip(&packet.destination) {
            Some(vip) if vip.network != sender.network => {
                return Err(egress::to_other_network(packet, sender));
            }
            Some(_) if packet.fragment && !packet.has_ports() => {
                return Err(DropReason::Fragment.into());
            }
            // Connections that have waited are translated here, and must outlast their task's drain.
            Some(vip)
                if vip.count == 0 && packet.protocol == TCP && vip.choice.wait_seconds == 0 =>
            {
                if packet.opens() {
                    exchanges::shoal_count_refusal(vip.service);
                }
                return Err(tail_calls::reset(packet, DropReason::NoBackend));
            }
            Some(_) => return Err(tail_calls::tail_call(packet, SERVICE)),
            None if packet.syn()? == Some(Syn::Request) => {
                forget_vip(packet)?;
                exchanges::begin_at_socket(packet);
                if let Some(flow) = retry::record_attempt(packet)? {
                    to_retry_backend(packet, flow)?;
                }
            }
            None if packet.protocol == UDP => drop(exchanges::begin_at_socket(packet)),
            None => exchanges::from_client(packet),
        },
    }
    forward(packet, sender, false)
}

/// Program `service`: packets from containers to a VIP, after [`handle`] has checked the source and
/// the network.
#[inline(always)]
pub(crate) fn to_service(ctx: &TcContext) -> Result<i32, Refusal> {
    let mut packet = Packet::unread(ctx);
    packet.read_ethernet()?;
    fragments::restore_ports(&mut packet)?;
    let (Some(sender), Some(vip)) =
        (found!(ENDPOINTS, &packet.source), found!(VIPS, &packet.destination))
    else {
        return Err(DropReason::NoEndpoint.into());
    };
    let length = packet.length;
    exchanges::from_client(&packet);
    let known = Entry::of(&packet)?.find();
    to_vip(&mut packet, vip, known, sender)?;
    let action = forward(&mut packet, sender, false)?;
    counters::traffic(sender.task, length, Direction::Sent);
    Ok(action)
}

/// Removes the reply flow of an earlier connection through a VIP with the same ports. Answers to a
/// connection made to the backend itself must not be translated.
#[inline(always)]
fn forget_vip(packet: &Packet<'_>) -> Result<(), Refusal> {
    let answer = Entry::answering(packet)?;
    if answer.find_anywhere().is_some_and(|flow| flows::is(flow, FlowAction::VipReply)) {
        answer.remove_everywhere();
    }
    Ok(())
}

/// Forwards to an endpoint of the sender's network.
#[inline(always)]
fn forward(packet: &mut Packet<'_>, sender: &Endpoint, is_answer: bool) -> Result<i32, Refusal> {
    let Some(receiver) = found!(ENDPOINTS, &packet.destination) else {
        return Err(tail_calls::tail_call(packet, NO_ENDPOINT));
    };
    let is_foreign = receiver.network != sender.network;
    if is_foreign && !policy::is_proxied(packet, sender, receiver) {
        return Err(egress::to_other_network(packet, sender));
    }
    if receiver.task == 0 {
        // A node's own overlay address accepts packets only from other nodes.
        return Err(DropReason::NoEndpoint.into());
    }
    if !is_answer && !is_foreign {
        policy::check_policy(packet, sender, receiver)?;
    }
    match receiver.ifindex {
        0 => {
            let config = deliver::config()?;
            if let Some(mtu) = too_big::exceeds(packet, config.overlay_mtu)? {
                return Err(tail_calls::too_big(packet, mtu));
            }
            load::write_to_syn_ack(packet, sender);
            plain::send::offer(packet, Some(sender.task), None);
            deliver::into_tunnel(config)
        }
        _ => {
            retry::handle_syn_answer(packet, sender.task)?;
            exchanges::from_task(packet, sender.task);
            deliver::into_container(packet, receiver)
        }
    }
}

/// Translates the destination to the flow's backend, or to a new one.
#[inline(always)]
fn to_vip(
    packet: &mut Packet<'_>,
    vip: &Vip,
    known: Option<&Flow>,
    sender: &Endpoint,
) -> Result<(), Refusal> {
    if !packet.has_ports() {
        // Besides ping a VIP accepts only TCP and UDP, on every port.
        return Err(DropReason::NoBackend.into());
    }
    let address = match usable(packet, known)? {
        Some(address) => address,
        None if vip.count == 0 && packet.protocol == TCP => {
            return Err(tail_calls::reset(packet, DropReason::NoBackend));
        }
        None => choose(packet, vip, sender)?,
    };
    to_backend(packet, &address)
}

/// Translates a packet of a connection that was moved away from the backend its socket is connected
/// to.
#[inline(always)]
fn to_retry_backend(packet: &mut Packet<'_>, flow: &Flow) -> Result<(), Refusal> {
    rewrite::port(packet, End::Source, flow.port)?;
    to_backend(packet, &flow.address)
}

/// Translates the destination.
#[inline(always)]
fn to_backend(packet: &mut Packet<'_>, address: &Address) -> Result<(), Refusal> {
    if *address == packet.source {
        // The task has connected to its own VIP and was chosen itself. It would refuse a packet
        // from its own address, so packets of both directions get the called address as their
        // source.
        let called = packet.destination;
        rewrite::address(packet, End::Source, &called)?;
    }
    rewrite::address(packet, End::Destination, address)
}

/// Returns the backend of a known flow. Returns `None` if the backend is gone, or if a SYN starts a
/// new connection. While the flow has no other packets, a SYN is a retransmission. Then the backend
/// may have failed to answer, and `None` is returned as well.
#[inline(always)]
fn usable(packet: &Packet<'_>, known: Option<&Flow>) -> Result<Option<Address>, Refusal> {
    let entry = Entry::of(packet)?;
    let half_open = if known.is_none() && packet.protocol == TCP {
        entry.find_half_open(packet.flags)
    } else {
        None
    };
    let Some(flow) = known.or(half_open) else { return Ok(None) };
    let over =
        packet.opens() && flow.state_flags & (state_flags::CONFIRMED | state_flags::ENDING) != 0;
    if !flows::is(flow, FlowAction::VipForward) || over {
        return Ok(None);
    }
    let address = flow.address;
    if packet.opens() {
        if retry::has_failed(packet)? {
            return Ok(None);
        }
    } else if half_open.is_some() && flows::confirms(packet, flow) {
        entry.promote();
    }
    Ok(found!(ENDPOINTS, &address).map(|_| address))
}

/// Chooses a backend and adds flows for both directions.
#[inline(always)]
fn choose(packet: &Packet<'_>, vip: &Vip, sender: &Endpoint) -> Result<Address, Refusal> {
    let (protocol, port) = (packet.protocol, packet.destination_port);
    let flow = if vip.has_options != 0 { balance::flow(packet) } else { 0 };
    let closed_subsets = canaries::closed_to(&packet.destination, vip, sender.service, port);
    let wanted = Wanted { protocol, port, excluded: 0, client: sender.task, flow, closed_subsets };
    let Some(backend) = balance::choose_for_packet(&packet.destination, &wanted) else {
        return Err(DropReason::NoBackend.into());
    };
    let entry = Entry::of(packet)?;
    entry.flow = Flow {
        address: backend.address,
        task: backend.task,
        action: FlowAction::VipForward as u32,
        ..Flow::default()
    };
    entry.begin();
    entry.key.source_port = packet.destination_port;
    entry.key.destination_port = packet.source_port;
    // If the task is its own backend, its answers go to the VIP as well. Their flow then differs
    // from the one just added only in the ports.
    if backend.address != packet.source {
        entry.key.source = backend.address;
        entry.key.destination = packet.source;
        entry.flow.address = packet.destination;
        entry.flow.action = FlowAction::VipReply as u32;
    }
    entry.begin();
    counters::connection(backend);
    if packet.syn()? == Some(Syn::Request) {
        retry::record_assignment(packet, &packet.destination, backend.task, port)?;
    }
    if packet.opens() || protocol != TCP {
        exchanges::begin(packet, backend.task, port);
    }
    events::packet(packet, EventHook::Container, EventVerdict::Forwarded, backend.task);
    Ok(backend.address)
}

/// Sends a task's reply to a client outside, from the published address.
#[inline(always)]
pub(crate) fn mesh_reply(packet: &mut Packet<'_>, flow: &Flow) -> Result<i32, Refusal> {
    let config = deliver::config()?;
    if flow.node != Address::NONE
        && let Some(mtu) = too_big::exceeds(packet, geneve::inner_mtu(config))?
    {
        return Err(tail_calls::too_big(packet, mtu));
    }
    if flow.established != 0 {
        let port = masked_port(packet.destination_port, flow.established);
        rewrite::port(packet, End::Destination, port)?;
    }
    rewrite::address(packet, End::Source, &flow.address)?;
    rewrite::port(packet, End::Source, flow.port)?;
    if flow.node == Address::NONE {
        retry::handle_syn_answer(packet, flow.task)?;
        strays::handle_reset(packet, flow.task)?;
        exchanges::from_task(packet, flow.task);
        return egress::to_client(packet, flow.ingress_task);
    }
    if packet.syn()?.is_some() {
        mss::clamp(packet, config)?;
        load::write_for_entry_node(packet, flow.ingress_task);
    }
    // The VNI names the replying task, because the client's node may have moved the connection to
    // another task.
    plain::send::offer(packet, Some(flow.task), Some((&flow.node, FROM_TASK | flow.ingress_task)));
    geneve::to_node(packet, config, &flow.node, FROM_TASK | flow.ingress_task)?;
    deliver::into_tunnel(config)
}

/// Whether the address is a node's overlay address.
#[inline(always)]
fn is_node(address: &Address) -> bool {
    found!(ENDPOINTS, address).is_some_and(|endpoint| endpoint.task == 0)
}

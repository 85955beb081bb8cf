//! Packets from the tunnel: into containers, and the routing mesh's own.
//!
//! The overlay engine has already checked that the source address belongs to the node that sent the
//! packet. This program checks whether the sender may reach the destination.
use aya_ebpf::programs::TcContext;
use shoal_maps::{
    Address, DropReason, Endpoint, FROM_TASK, Flow, FlowAction, GROUP, ICMP_OVERLAY, MESH, PortKey,
    PublishedPort, masked_port,
};

use crate::{
    Refusal, clients, control, deliver, egress, exchanges, exits,
    flows::{self, Entry},
    fragments,
    geneve::{self, Inner},
    load,
    maps::found,
    packet::{ETHERNET, Packet, TCP},
    ping,
    plain::receive::{NOT_PLAIN, of_mesh},
    policy, retry,
    rewrite::{self, End},
    source, strays, tail_calls,
};

/// Handles one packet.
#[inline(always)]
pub(crate) fn handle(ctx: &TcContext) -> Result<i32, Refusal> {
    let mut packet = Packet::unread(ctx);
    packet.read_ip(0)?;
    let sender = remote_endpoint(&packet.source)?;
    if packet.destination == deliver::config()?.overlay {
        return from_node(&mut packet, sender);
    }
    to_container(&mut packet, sender)
}

/// The sender of a packet from another node.
#[inline(always)]
pub(crate) fn remote_endpoint(source: &Address) -> Result<&'static Endpoint, Refusal> {
    match found!(ENDPOINTS, source) {
        // An address of a task on this node cannot be the source of a packet from another node.
        Some(endpoint) if endpoint.ifindex == 0 => Ok(endpoint),
        Some(_) => Err(DropReason::SpoofedSource.into()),
        // The tunnel learns of a task before the maps do.
        None => Err(DropReason::NoEndpoint.into()),
    }
}

/// Delivers a packet if networks and policies allow it.
#[inline(always)]
pub(crate) fn to_container(packet: &mut Packet<'_>, sender: &Endpoint) -> Result<i32, Refusal> {
    let receiver = local_endpoint(&packet.destination)?;
    let is_foreign = receiver.network != sender.network;
    if is_foreign && !policy::is_proxied(packet, sender, receiver) {
        return Err(DropReason::OtherNetwork.into());
    }
    fragments::restore_ports(packet)?;
    if !is_foreign {
        policy::check_policy(packet, sender, receiver)?;
    }
    if packet.has_ports() {
        if let Some(flow) = Entry::of(packet)?.track(packet)? {
            if flows::is(flow, FlowAction::VipReply) {
                retry::reply(packet, flow)?;
            }
        }
        retry::handle_syn_answer(packet, sender.task)?;
        exchanges::from_task(packet, sender.task);
        load::read_from_syn_ack(packet, sender);
    } else if ping::is_icmp(packet) {
        return Err(tail_calls::tail_call(packet, ICMP_OVERLAY));
    }
    deliver::into_container(packet, receiver)
}

/// Packets for this node itself: those of the routing mesh, multicast of containers, the
/// overlay engine's echoes, and other nodes' calls.
#[inline(always)]
fn from_node(packet: &mut Packet<'_>, sender: &Endpoint) -> Result<i32, Refusal> {
    if packet.fragment {
        return Err(DropReason::Fragment.into());
    }
    if control::is_call(packet) {
        return control::to_daemon(packet, sender);
    }
    let echo = ping::is_icmp(packet);
    if !echo && !geneve::is_geneve(packet) {
        return Err(DropReason::NoEndpoint.into());
    }
    if sender.task != 0 {
        return Err(match echo {
            true => DropReason::BadEncapsulation.into(),
            false => tail_calls::tail_call(packet, GROUP),
        });
    }
    if echo {
        return ping::from_node(packet);
    }
    Err(tail_calls::tail_call(packet, MESH))
}

/// Program `mesh`: Geneve packets for this node, after [`handle`] has checked that a node sent
/// them. Also the plain packets of the routing mesh.
#[inline(always)]
pub(crate) fn from_mesh(ctx: &TcContext) -> Result<i32, Refusal> {
    let mut packet = Packet::unread(ctx);
    let Inner { vni, base } = match of_mesh(&mut packet) {
        NOT_PLAIN => {
            packet.read_ip(0)?;
            geneve::inner(&packet)?
        }
        vni => Inner { vni: vni as u32, base: ETHERNET },
    };
    exits::take_from_node(&packet, vni, base)?;
    let node = packet.source;
    packet.read_ip(base)?;
    let packet = &mut packet;
    if packet.fragment {
        fragments::restore_ports(packet)?;
        if !packet.has_ports() {
            return Err(DropReason::Fragment.into());
        }
    }
    if !packet.has_ports() {
        return if ping::is_icmp(packet) {
            Err(tail_calls::tail_call(packet, ICMP_OVERLAY))
        } else {
            Err(DropReason::BadEncapsulation.into())
        };
    }
    if vni == 0 || vni & FROM_TASK != 0 {
        return to_client(packet, vni & !FROM_TASK);
    }
    to_task(packet, &node, vni)
}

/// Removes the headers of Geneve. A plain packet has none.
#[inline(always)]
pub(crate) fn unwrap(packet: &mut Packet<'_>) -> Result<(), Refusal> {
    if packet.base == ETHERNET { Ok(()) } else { geneve::decapsulate(packet) }
}

/// Delivers a client's packet to a task of this node.
#[inline(always)]
pub(crate) fn to_task(packet: &mut Packet<'_>, node: &Address, vni: u32) -> Result<i32, Refusal> {
    let task = match found!(INGRESS_TASKS, &vni) {
        Some(task) if task.node == Address::NONE => task,
        _ => return Err(DropReason::BadEncapsulation.into()),
    };
    let key = PortKey::new(packet.destination_port, packet.protocol);
    let port = match found!(PORTS, &key) {
        // The node that the client has called has checked the address, which is one of its own.
        Some(port) if port.by_address == 0 || port.host_task == 0 => port,
        _ => return Err(DropReason::BadEncapsulation.into()),
    };
    clients::check_forwarded(packet, port)?;
    check_access(packet, port)?;
    if packet.opens() || packet.protocol != TCP {
        // The ingress node has checked this as well. The check is repeated, so that this node need
        // not trust it.
        source::check(&packet.source)?;
    }
    let address = if packet.v6 { task.v6 } else { task.v4 };
    let receiver = local_endpoint(&address)?;
    unwrap(packet)?;
    translate_to_task(packet, node, (task.task, vni), &address, port.target_port)?;
    deliver::into_container(packet, receiver)
}

/// Checks whether a client outside the cluster may send this packet to a published port. Refuses
/// only new connections, and only if the service's policy does not allow `outside`.
#[inline(always)]
pub(crate) fn check_access(packet: &Packet<'_>, port: &PublishedPort) -> Result<(), Refusal> {
    if port.closed != 0 && (packet.protocol != TCP || packet.opens()) {
        return Err(DropReason::Denied.into());
    }
    Ok(())
}

/// Translates a client's packet for the task, and adds the flow of the task's replies. They return
/// through `node`, or leave by the interface of this packet if `node` is [`Address::NONE`]. The
/// third argument is the task and its key.
#[inline(always)]
pub(crate) fn translate_to_task(
    packet: &mut Packet<'_>,
    node: &Address,
    (task, key): (u64, u32),
    address: &Address,
    port: [u8; 2],
) -> Result<(), Refusal> {
    let answer = Entry::answering(packet)?;
    answer.key.source = *address;
    answer.key.source_port = port;
    answer.flow = Flow {
        address: packet.destination,
        node: *node,
        task,
        action: FlowAction::MeshReply as u32,
        ingress_task: if *node == Address::NONE { packet.ifindex() } else { key },
        port: packet.destination_port,
        ..Flow::default()
    };
    let Some(mask) = answer.expect_answers(packet) else {
        // The client retransmits its SYN. By then the client's other connections may have ended, or
        // another task is chosen.
        return Err(DropReason::NoPort.into());
    };
    if mask != 0 {
        rewrite::port(packet, End::Source, masked_port(packet.source_port, mask))?;
    }
    rewrite::address(packet, End::Destination, address)?;
    rewrite::port(packet, End::Destination, port)
}

/// Delivers a task's reply to a client that connected through this node. `key` is the task's key.
#[inline(always)]
fn to_client(packet: &mut Packet<'_>, key: u32) -> Result<i32, Refusal> {
    let entry = Entry::of(packet)?;
    let flow = match entry.find() {
        Some(flow) => {
            entry.update_state(flow, packet.flags, false);
            Some(flow)
        }
        None => entry.track_half_open(packet)?,
    };
    // The client is outside, or a container of this node that connected to the node itself.
    let expected = match packet.source == packet.destination {
        false => FlowAction::MeshReturn,
        true => FlowAction::Unmasquerade,
    };
    let Some(flow) = flow.filter(|flow| flows::is(flow, expected)) else {
        return Err(DropReason::NoFlow.into());
    };
    let ifindex = flow.ingress_task;
    // The reply may be a late one, of a task that the connection was moved away from.
    let task = found!(INGRESS_TASKS, &key).map_or(0, |task| task.task);
    retry::handle_syn_answer(packet, task)?;
    strays::handle_reset(packet, task)?;
    load::take_at_entry_node(packet, key);
    exchanges::from_task(packet, task);
    unwrap(packet)?;
    egress::to_client(packet, ifindex)
}

/// The endpoint of a task that runs here.
#[inline(always)]
pub(crate) fn local_endpoint(address: &Address) -> Result<&'static Endpoint, Refusal> {
    match found!(ENDPOINTS, address) {
        Some(endpoint) if endpoint.ifindex != 0 => Ok(endpoint),
        _ => Err(DropReason::NoEndpoint.into()),
    }
}

//! Packets from outside the cluster: to published ports, answers to containers, and ICMP errors
//! about packets that the containers sent. All other packets pass unchanged to the host's own
//! stack.
use aya_ebpf::programs::TcContext;
use shoal_maps::{
    ASK_FIREWALL, Address, AnswerKind, DropReason, EventHook, EventVerdict, Flow, FlowAction,
    HOST_TASK, ICMP_UPLINK, IngressTask, PortKey, PublishedPort, port_address, state_flags,
};

use crate::{
    Refusal, by_address, counters, deliver, egress, events, exchanges, firewall,
    flows::{self, Entry},
    fragments, geneve, health, link_mtu,
    maps::found,
    masquerade_ports, mss, overlay,
    packet::{Packet, TCP},
    ping, plain, port_choice, ports, retry, route, source, strays, tail_calls, too_big, vlan,
};

/// Handles one packet, whose link header has so many bytes.
#[inline(always)]
pub(crate) fn handle(ctx: &TcContext, link_header: u32) -> Result<i32, Refusal> {
    let is_admitted = firewall::has_admitted(ctx)?;
    // Packets that cannot be parsed pass to the host's own stack.
    let mut packet = Packet::unread(ctx);
    if vlan::has_vlan_id(ctx)
        || packet.read_after(link_header).is_err()
        || fragments::restore_ports(&mut packet).is_err()
    {
        return Err(Refusal::Pass);
    }
    if !packet.has_ports() {
        return if ping::is_icmp(&packet) || by_address::applies(&packet) {
            tail_calls::tail_call(&packet, ICMP_UPLINK);
            Err(Refusal::Pass)
        } else {
            Err(Refusal::Pass)
        };
    }
    plain::receive::at_uplink(&packet)?;
    let entry = Entry::of(&packet)?;
    let known = entry.find();
    if let Some(flow) = known
        && flows::is(flow, FlowAction::Unmasquerade)
        && let Some(action) = egress::answer(&mut packet, entry, flow)?
    {
        return Ok(action);
    }
    let key = PortKey::new(packet.destination_port, packet.protocol);
    let Some(mut port) = found!(PORTS, &key) else { return Err(Refusal::Pass) };
    if !route::is_local(&packet.destination) {
        return Err(Refusal::Pass);
    }
    crate::clients::check(&packet, port)?;
    if port.by_address != 0 {
        match ports::on_address(called_address(&packet)?, !packet.v6, key) {
            Some(of_address) => port = of_address,
            None => return Err(Refusal::Pass),
        }
    }
    overlay::check_access(&packet, port)?;
    vlan::untag(&packet)?;
    exchanges::from_client(&packet);
    let assigned = assign(&packet, port, known, is_admitted)?;
    if link_header == 0 {
        // From here on the packet does not pass to the host any more.
        deliver::put_blank_ethernet(&mut packet)?;
    }
    // The ingress network may have no address of this family.
    let address = |task: &IngressTask| if packet.v6 { task.v6 } else { task.v4 };
    let Some((vni, task)) = assigned.filter(|(_, task)| address(task) != Address::NONE) else {
        // The reset is also what a host sends for a port without a listener.
        let reason = DropReason::NoBackend as u32;
        return Err(tail_calls::answer_at_uplink(&packet, link_header, AnswerKind::Reset, reason));
    };
    let address = address(task);
    link_mtu::clamp(&packet, packet.ifindex())?;
    if task.node == Address::NONE {
        let receiver = overlay::local_endpoint(&address)?;
        let of = (task.task, vni);
        overlay::translate_to_task(&mut packet, &Address::NONE, of, &address, task.target(port))?;
        return deliver::into_container(&mut packet, receiver);
    }
    to_node(&mut packet, link_header, task, vni)
}

/// The [`port_address`] of the address that the client called. If the client is a process of this
/// node, it may have called a loopback address, see [`crate::host`].
#[inline(always)]
fn called_address(packet: &Packet<'_>) -> Result<u32, Refusal> {
    if packet.source == packet.destination
        && let Some(flow) = Entry::answering(packet)?.find()
        && flow.node != Address::NONE
    {
        return Ok(port_address(&flow.node));
    }
    Ok(port_address(&packet.destination))
}

/// Whether the packet is from a container of this node that has connected to the node's own
/// address. Then a flow for the answers exists.
#[inline(always)]
fn is_own(packet: &Packet<'_>) -> Result<bool, Refusal> {
    let is_own = packet.source == packet.destination && Entry::answering(packet)?.find().is_some();
    // Restores the key of the caller's entry, since there is only one entry.
    Entry::of(packet)?;
    Ok(is_own)
}

/// Returns the task of the packet's flow, or else one chosen by its hash. `None` if there is no
/// serving task. The task of a SYN is always chosen, so that a new connection never reaches a task
/// that is leaving.
#[inline(always)]
fn assign(
    packet: &Packet<'_>,
    port: &PublishedPort,
    found: Option<&Flow>,
    is_admitted: bool,
) -> Result<Option<(u32, &'static IngressTask)>, Refusal> {
    let entry = Entry::of(packet)?;
    let opening = packet.opens();
    let is_forward = |flow: &&Flow| flows::is(flow, FlowAction::MeshForward);
    let open = found.filter(is_forward);
    if let Some(flow) = open
        && !opening
        && (packet.protocol == TCP || !health::is_silent(flow.task))
        && let Some(task) = found!(INGRESS_TASKS, &flow.ingress_task)
    {
        entry.update_state(flow, packet.flags, true);
        return Ok(Some((flow.ingress_task, task)));
    }
    let known = open.or_else(|| entry.find_half_open(packet.flags).filter(is_forward));
    // Only a half-open flow can have gone to a task that does not have the connection.
    let leaves_task = known.is_some_and(|flow| match packet.protocol {
        TCP => !opening && open.is_none() && strays::shoal_has_reset_stray(flow.task) != 0,
        _ => health::is_silent(flow.task),
    });
    // A retransmitted SYN keeps its task, unless the task has refused it or did not answer.
    if let Some(flow) = known
        && open.is_none()
        && !leaves_task
        && (!opening || retry::is_pending(packet)?)
        && let Some(task) = found!(INGRESS_TASKS, &flow.ingress_task)
    {
        let vni = flow.ingress_task;
        if flows::confirms(packet, flow) {
            entry.promote();
        }
        return Ok(Some((vni, task)));
    }
    if !opening && is_for_connection_of_host(packet, entry) {
        return Err(Refusal::Pass);
    }
    source::check(&packet.source)?;
    if (packet.source == packet.destination || found!(NODE_ADDRESSES, &packet.source).is_some())
        && !is_own(packet)?
    {
        return Err(DropReason::SpoofedSource.into());
    }
    if packet.source != packet.destination && route::needs_ipsec(&packet.source) {
        return Err(DropReason::Unroutable.into());
    }
    // The node's own containers and processes are no concern of the rules for its interfaces.
    if !is_admitted
        && egress::masquerade()?.flags & ASK_FIREWALL != 0
        && packet.source != packet.destination
    {
        return Err(firewall::ask(packet));
    }
    let Some((chosen, task)) = port_choice::task(port, packet, leaves_task) else {
        return if port.backends == 0 { Ok(None) } else { Err(DropReason::NoBackend.into()) };
    };
    let same = known.is_some_and(|flow| {
        flow.ingress_task == chosen && flow.state_flags & state_flags::ENDING == 0
    });
    // Neither a retransmitted SYN nor a segment without a SYN counts as a new connection. The
    // latter belongs to an older connection, which this node does not know. A SYN on an open
    // connection does not change the table if the same task is chosen. So the connection survives a
    // forged SYN.
    if !same {
        if open.is_some() {
            entry.remove();
        }
        entry.flow = Flow {
            node: task.node,
            task: task.task,
            action: FlowAction::MeshForward as u32,
            ingress_task: chosen,
            ..Flow::default()
        };
        entry.put_half_open();
        if !leaves_task {
            strays::record(packet, port, task.task);
        }
    }
    if opening && open.is_some() || !same && (opening || packet.protocol != TCP) {
        counters::add_connection(counters::of(task.stats, task.task), 0);
        exchanges::begin(packet, task.task, task.target(port));
        events::packet(packet, EventHook::Uplink, EventVerdict::Forwarded, task.task);
    }
    if opening {
        health::record_connection(task.task, port.target_port);
        retry::record_assignment(packet, &Address::NONE, task.task, port.target_port)?;
    }
    Ok(Some((chosen, task)))
}

/// Whether the packet belongs to a connection of the host. No socket reserves the routing mesh's
/// ports, or all of a large range. So the kernel may choose one as the source port of a connection,
/// such as the node's own to its manager. A socket that would also accept another sender is a
/// server's, and does not count.
#[inline(always)]
pub(crate) fn is_for_connection_of_host(packet: &Packet<'_>, entry: &mut Entry) -> bool {
    if !masquerade_ports::has_host_socket(packet, &entry.key) {
        return false;
    }
    entry.key.source_port = [0; 2];
    let is_server = masquerade_ports::has_host_socket(packet, &entry.key);
    entry.key.source_port = packet.source_port;
    !is_server
}

/// Whether a process of this node has sent it. Its kernel does not fragment for the loopback device, so
/// the datagram enters the tunnel whole.
#[inline(always)]
fn is_datagram_of_host(packet: &Packet<'_>) -> Result<bool, Refusal> {
    Ok(packet.protocol != TCP
        && packet.source == packet.destination
        && found!(FLOWS, &Entry::answering(packet)?.key).is_some_and(|flow| flow.task == HOST_TASK))
}

/// Sends the packet to the task's node, with the client's addresses inside.
#[inline(always)]
fn to_node(
    packet: &mut Packet<'_>,
    link_header: u32,
    task: &IngressTask,
    vni: u32,
) -> Result<i32, Refusal> {
    let config = deliver::config()?;
    if let Some(mtu) = too_big::exceeds(packet, geneve::inner_mtu(config))?
        && !is_datagram_of_host(packet)?
    {
        return Err(tail_calls::answer_at_uplink(packet, link_header, AnswerKind::TooBig, mtu));
    }
    // The flow of the answer to a container that connects to its own node exists already, see
    // `egress`.
    if packet.source != packet.destination {
        let answer = Entry::answering(packet)?;
        answer.flow = Flow {
            node: task.node,
            task: task.task,
            action: FlowAction::MeshReturn as u32,
            ingress_task: packet.ifindex(),
            ..Flow::default()
        };
        answer.expect_answers(packet);
    }
    if packet.syn()?.is_some() {
        mss::clamp(packet, config)?;
    }
    plain::send::offer(packet, None, Some((&task.node, vni)));
    geneve::to_node(packet, config, &task.node, vni)?;
    deliver::into_tunnel(config)
}

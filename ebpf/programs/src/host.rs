//! Published ports for the host's own processes: on `localhost`, and on every address of the node.
//!
//! ```text
//! 127.0.0.1:50000 ─▶ 127.0.0.1:8080   leaves by the loopback device
//!      node:43700 ─▶ node:8080        received on the uplink, like a container's to its own node
//!       node:8080 ─▶ node:43700       the answer, at the uplink
//!  127.0.0.1:8080 ─▶ 127.0.0.1:50000  received on the loopback device
//! ```
//!
//! Any other packet that the host sends to itself costs one look-up and passes.
use aya_ebpf::programs::TcContext;
use shoal_maps::{
    Address, DropReason, Flow, FlowAction, HOST_TASK, LOOPBACK_IFINDEX, state_flags,
    substitute_address,
};

use crate::{
    Refusal, deliver, egress_firewall, firewall,
    flows::{self, Entry},
    masquerade_ports,
    packet::{Packet, TCP},
    plain, ports,
    rewrite::{self, End},
    route,
};

/// Handles one packet.
#[inline(always)]
pub(crate) fn handle(ctx: &TcContext) -> Result<i32, Refusal> {
    if let Some(action) = firewall::from_loopback(ctx)? {
        return Ok(action);
    }
    let mut packet = Packet::unread(ctx);
    plain::send::at_loopback(&packet)?;
    if egress_firewall::is_tagged(ctx) || packet.read_ethernet().is_err() {
        return Err(Refusal::Pass);
    }
    if packet.fragment || !packet.has_ports() {
        return pass_on(&mut packet);
    }
    let original = packet.destination;
    let Some(port) = ports::published(&original, packet.destination_port, packet.protocol) else {
        return pass_on(&mut packet);
    };
    let known = match Entry::of(&packet)?.track(&packet)? {
        Some(flow) if flows::is(flow, FlowAction::Masquerade) && flow.task == HOST_TASK => {
            Some(flow)
        }
        _ => None,
    };
    if let Some(flow) = known
        && !packet.opens()
    {
        let (address, port) = (flow.address, flow.port);
        if address != original {
            rewrite::address(&mut packet, End::Destination, &address)?;
        }
        return send_to_node(&mut packet, &address, port);
    }
    if packet.protocol == TCP {
        // A segment without a SYN and without a flow comes from a server of the host. The port of
        // that server's client has the same number as the published port.
        if !packet.opens() {
            return Err(Refusal::Pass);
        }
    } else if masquerade_ports::has_host_socket(&packet, &Entry::of(&packet)?.key)
        && (port.host_task == 0
            || crate::uplink::is_for_connection_of_host(&packet, Entry::of(&packet)?))
    {
        // A socket of the host would receive this datagram, which may be an answer. The daemon
        // itself has sockets at ports that are published on this node alone, so there only a
        // connected one counts.
        return Err(Refusal::Pass);
    }
    let Some(address) = own_address(&packet)? else { return Err(Refusal::Pass) };
    let known = match known {
        Some(flow) if flow.address == address => u16::from_be_bytes(flow.port),
        _ => 0,
    };
    // From here on the packet is handled as if the process had connected to the node's address.
    if address != original {
        rewrite::address(&mut packet, End::Destination, &address)?;
    }
    let port = match masquerade_ports::allocate(&packet, &address, HOST_TASK, known.into()) {
        0 => return Err(DropReason::NoPort.into()),
        port => (port as u16).to_be_bytes(),
    };
    // `allocate` has added the entry of the answers. The original destination is stored there.
    let entry = Entry::answering(&packet)?;
    entry.key.destination_port = port;
    entry.key.destination = address;
    entry.flow.node = original;
    entry.put();
    let entry = Entry::of(&packet)?;
    entry.key.destination = original;
    entry.flow = Flow {
        address,
        node: address,
        task: HOST_TASK,
        action: FlowAction::Masquerade as u32,
        port,
        state_flags: state_flags::FIRST,
        ..Flow::default()
    };
    entry.put();
    send_to_node(&mut packet, &address, port)
}

/// Leaves a packet to the host, unless it is the firewall's answer to a container. That check comes last,
/// since the verifier of Linux 6.1 would go through all code after it many times.
#[inline(always)]
fn pass_on(packet: &mut Packet<'_>) -> Result<i32, Refusal> {
    if egress_firewall::is_on() && egress_firewall::is_rejection(packet) {
        return deliver::receive_on(packet, deliver::config()?.uplink_ifindex);
    }
    Err(Refusal::Pass)
}

/// The node's address that replaces the destination: the destination itself, or the uplink's
/// address or its substitute for a loopback address. `None` if the destination is not an address of the node.
#[inline(always)]
fn own_address(packet: &Packet<'_>) -> Result<Option<Address>, Refusal> {
    if route::is_local(&packet.destination) {
        return Ok(Some(packet.destination));
    }
    if !is_loopback(&packet.destination) {
        return Ok(None);
    }
    let config = deliver::config()?;
    Ok(match route::egress_interface(config.uplink_ifindex, packet.v6) {
        Some(uplink) => Some(uplink.address),
        None if packet.v6 => None,
        None => Some(substitute_address(&config.overlay)).filter(route::is_local),
    })
}

/// RFC 1122, 3.2.1.3 (g); RFC 4291, 2.5.3.
#[inline(always)]
fn is_loopback(address: &Address) -> bool {
    let a = &address.0;
    if address.is_v4() {
        return a[12] == 127;
    }
    let half = |at: usize| {
        u64::from_be_bytes([
            a[at],
            a[at + 1],
            a[at + 2],
            a[at + 3],
            a[at + 4],
            a[at + 5],
            a[at + 6],
            a[at + 7],
        ])
    };
    half(0) == 0 && half(8) == 1
}

/// Sends a packet for the node's address from that address and a port of the range.
#[inline(always)]
fn send_to_node(packet: &mut Packet<'_>, address: &Address, port: [u8; 2]) -> Result<i32, Refusal> {
    let uplink = deliver::config()?.uplink_ifindex;
    rewrite::address(packet, End::Source, address)?;
    rewrite::port(packet, End::Source, port)?;
    deliver::receive_on(packet, uplink)
}

/// Delivers an answer to the process, from the address it connected to.
#[inline(always)]
pub(crate) fn answer(packet: &mut Packet<'_>, flow: &Flow) -> Result<i32, Refusal> {
    let (process, port, original) = (flow.address, flow.port, flow.node);
    rewrite::address(packet, End::Source, &original)?;
    rewrite::address(packet, End::Destination, &process)?;
    rewrite::port(packet, End::Destination, port)?;
    deliver::receive_on(packet, LOOPBACK_IFINDEX)
}

//! Keeps clients from published ports: those that are banned, and those that the list of the port's
//! service refuses. Every packet is checked, so that open connections stop, too.
//!
//! Only packets for published ports get here. The ports at which nodes talk to each other are never
//! published, so no list cuts a node off.
use shoal_maps::{
    ANY_V4, ANY_V6, Address, DropReason, HOST_TASK, PortKey, PublishedPort, port_address,
    relay_stand_in,
};

use crate::{
    Refusal,
    client_lists::{self, shoal_is_banned, shoal_is_refused},
    flows::Entry,
    maps::found,
    packet::Packet,
    ports, uplink,
};

/// Checks a packet at the node that its client has called. `port` is the entry for all addresses.
///
/// Processes and containers of this node call with its own address as their source. No ban applies
/// to them. A service's list applies to the containers, but not to the host's processes, among which
/// is the relay for IPv6.
#[inline(always)]
pub(crate) fn check(packet: &Packet<'_>, port: &PublishedPort) -> Result<(), Refusal> {
    if !client_lists::exist() {
        return Ok(());
    }
    let Some(list) = list_of(packet, port) else { return Ok(()) };
    let [first, second] = packet.source.halves();
    let is_own = packet.source == packet.destination;
    let reason = if !is_own && shoal_is_banned(first, second) != 0 {
        DropReason::Banned
    } else if shoal_is_refused(first, second, list) != 0 {
        DropReason::ClientRefused
    } else {
        return Ok(());
    };
    if is_own && Entry::answering(packet)?.find().is_some_and(|flow| flow.task == HOST_TASK) {
        return Ok(());
    }
    // The sender may be no client at all, but a server that the host has called, such as its manager.
    if !packet.opens() && uplink::is_for_connection_of_host(packet, Entry::of(packet)?) {
        return Err(Refusal::Pass);
    }
    Err(reason.into())
}

/// Checks a packet again at its task's node, since the first node may have an older list or none.
/// That node alone can judge its own processes and containers.
#[inline(always)]
pub(crate) fn check_forwarded(packet: &Packet<'_>, port: &PublishedPort) -> Result<(), Refusal> {
    if !client_lists::exist() || packet.source == packet.destination {
        return Ok(());
    }
    let [first, second] = packet.source.halves();
    if shoal_is_banned(first, second) != 0 {
        Err(DropReason::Banned.into())
    } else if shoal_is_refused(first, second, port.service) != 0 {
        Err(DropReason::ClientRefused.into())
    } else {
        Ok(())
    }
}

/// The service or task that has published the port on the called address, if there is one.
#[inline(always)]
fn list_of(packet: &Packet<'_>, port: &PublishedPort) -> Option<u64> {
    if port.by_address == 0 {
        return Some(port.service);
    }
    let key = PortKey::new(packet.destination_port, packet.protocol);
    let called = port_address(&packet.destination);
    if let Some(port) = ports::on_address(called, !packet.v6, key) {
        return Some(port.service);
    }
    // The daemon relays clients with IPv6 to a container that has none. Its port is on the called
    // address's stand-in, on the stand-in for all IPv6 addresses, or on all IPv4 addresses.
    if !packet.v6 {
        return None;
    }
    let list_at =
        |address: u32| found!(PORTS, &PortKey { address, ..key }).map(|port| port.service);
    list_at(port_address(&Address::v4(relay_stand_in(called))))
        .or_else(|| list_at(const { port_address(&Address::v4(relay_stand_in(ANY_V6))) }))
        .or_else(|| list_at(ANY_V4))
}

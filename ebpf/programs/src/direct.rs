//! Clients' packets from another node outside the tunnel, for services with transport `direct`.
//! They are handled like those from the tunnel, but only their source address identifies the
//! sender. Therefore the tunnel is the default.
//!
//! The answer leaves by this node's own uplink, from the published address.
//!
//! The program is attached to the uplink only while there is such a service, after `from_uplink`.
use aya_ebpf::{
    macros::map,
    maps::{Array, HashMap},
    programs::TcContext,
};
use shoal_maps::{Address, MAX_DIRECT_NODES, XDP_PORT_WORDS, xdp_port_bit};

use crate::{
    Refusal,
    geneve::{self, Inner},
    maps::{NODE_ADDRESSES, SPARSE},
    overlay,
    packet::Packet,
};

/// Addresses of the cluster's nodes on their uplinks.
#[map]
static DIRECT_NODES: HashMap<Address, u8> = HashMap::with_max_entries(MAX_DIRECT_NODES, SPARSE);
/// Ports of the services with this transport.
#[map]
static XDP_PORTS: Array<u64> = Array::with_max_entries(XDP_PORT_WORDS, 0);

/// Handles one packet. All packets except those from other nodes of the cluster pass to the host's
/// own stack, including other Geneve packets.
#[inline(always)]
pub(crate) fn handle(ctx: &TcContext) -> Result<i32, Refusal> {
    let mut packet = Packet::unread(ctx);
    if packet.read_ethernet().is_err() || !geneve::is_geneve(&packet) {
        return Err(Refusal::Pass);
    }
    // SAFETY: only the existence of the entries is read.
    let between_nodes = unsafe {
        DIRECT_NODES.get(&packet.source).is_some()
            && NODE_ADDRESSES.get(&packet.destination).is_some()
    };
    if !between_nodes {
        return Err(Refusal::Pass);
    }
    let Ok(Inner { vni, base }) = geneve::inner(&packet) else { return Err(Refusal::Pass) };
    packet.read_ip(base)?;
    if !packet.has_ports() || !is_direct(&packet) {
        return Err(Refusal::Pass);
    }
    overlay::to_task(&mut packet, &Address::NONE, vni)
}

#[inline(always)]
fn is_direct(packet: &Packet<'_>) -> bool {
    let (word, bit) = xdp_port_bit(packet.protocol, packet.destination_port);
    XDP_PORTS.get(word).is_some_and(|bits| bits & bit != 0)
}

//! Clients' packets from another node outside the tunnel, for services with transport `direct`.
//! They are handled like those from the tunnel, but only their source address identifies the
//! sender. Therefore the tunnel is the default.
//!
//! The answer leaves by this node's own uplink, from the published address.
//!
//! The program is attached to the uplink only while there is such a service, after `from_uplink`.
use aya_ebpf::{
    helpers::generated::bpf_sk_fullsock,
    macros::map,
    maps::{Array, HashMap},
    programs::TcContext,
};
use shoal_maps::{Address, DropReason, MAX_DIRECT_NODES, XDP_PORT_WORDS, xdp_port_bit};

use crate::{
    Refusal,
    geneve::{self, Inner},
    maps::{NODE_ADDRESSES, SPARSE},
    overlay,
    packet::{Packet, UDP},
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

/// Program `to_node`: drops what [`handle`] would accept on another node. The XDP program's packets
/// do not come here, so a user of the host or a masqueraded container has made it.
#[inline(always)]
pub(crate) fn check_outgoing(ctx: &TcContext) -> Result<i32, Refusal> {
    let mut packet = Packet::unread(ctx);
    if packet.read_ethernet().is_err()
        || !geneve::is_geneve(&packet)
        || DIRECT_NODES.get_ptr(&packet.destination).is_none()
    {
        return Err(Refusal::Pass);
    }
    // Other tunnels, such as OVN's, carry Ethernet frames.
    if geneve::inner(&packet).is_ok() || is_batch_of_datagrams(&packet) {
        return Err(DropReason::SpoofedSource.into());
    }
    Err(Refusal::Pass)
}

/// With `UDP_SEGMENT`, the first datagram says nothing about the others.
#[inline(always)]
fn is_batch_of_datagrams(packet: &Packet<'_>) -> bool {
    let skb = packet.skb();
    // SAFETY: the context is valid for the run of the program, and each pointer is checked.
    unsafe {
        let socket = (&raw const (*skb).__bindgen_anon_2.sk).read_volatile();
        if (*skb).gso_size == 0 || socket.is_null() {
            return false;
        }
        let socket = bpf_sk_fullsock(socket);
        !socket.is_null() && (*socket).protocol == u32::from(UDP)
    }
}

#[inline(always)]
fn is_direct(packet: &Packet<'_>) -> bool {
    let (word, bit) = xdp_port_bit(packet.protocol, packet.destination_port);
    XDP_PORTS.get(word).is_some_and(|bits| bits & bit != 0)
}

//! Plain packets between the nodes of a trusted subnet; see [`shoal_maps::plain`].
//!
//! ```text
//! from_container, from_uplink ─▶ to_plain ─ open path ─▶ VXLAN, out of the uplink
//!                                         └ else ─▶ the tunnel
//! from_uplink ─ a single packet ─ outer headers removed ──────────────▶ from_plain ─▶ container
//!             └ GSO packets, probes ─▶ the host's stack ─▶ shoal-plain ─┘
//! ```
pub(crate) mod receive;
pub(crate) mod send;

use aya_ebpf::{
    bindings::BPF_F_MMAPABLE,
    macros::map,
    maps::{Array, HashMap, LpmTrie, lpm_trie},
};
use shoal_maps::{
    Address, MAX_ENDPOINTS, MAX_ROUTES,
    plain::{MAX_PEERS, PlainConfig, PlainPeer},
};

use crate::{maps::SPARSE, packet::Packet};

#[map]
static PLAIN_CONFIG: Array<PlainConfig> = Array::with_max_entries(1, 0);
#[map]
static PLAIN_PEERS: Array<PlainPeer> = Array::with_max_entries(MAX_PEERS, BPF_F_MMAPABLE);
#[map]
static PLAIN_NODES: HashMap<Address, u32> = HashMap::with_max_entries(MAX_PEERS, SPARSE);
#[map]
static PLAIN_OWNERS: HashMap<Address, u32> = HashMap::with_max_entries(MAX_ENDPOINTS, SPARSE);
#[map]
static PLAIN_SUBNETS: LpmTrie<[u8; 16], u32> = LpmTrie::with_max_entries(MAX_ROUTES, 0);

/// The settings, if this node has peers in a trusted subnet.
#[inline(always)]
pub(crate) fn config() -> Option<&'static PlainConfig> {
    PLAIN_CONFIG.get(0).filter(|config| config.port != [0; 2])
}

#[inline(always)]
fn peer(index: u32) -> Option<&'static mut PlainPeer> {
    // SAFETY: whole words, of which the programs only set the version and add to counters, atomically.
    PLAIN_PEERS.get_ptr_mut(index).map(|peer| unsafe { &mut *peer })
}

/// The index of the peer that has an address of the overlay.
#[inline(always)]
fn owner(address: &Address) -> Option<u32> {
    // SAFETY: any bytes are a valid value.
    unsafe { PLAIN_OWNERS.get(address).copied() }
}

/// Whether the address is on a network that need not be encrypted.
#[inline(never)]
fn may_be_plain(address: &Address) -> bool {
    PLAIN_SUBNETS.get(&lpm_trie::Key::new(128, address.0)).is_some()
}

/// The two networks differ for the packets of an HTTP proxy.
#[inline(always)]
fn both_may_be_plain(packet: &Packet<'_>) -> bool {
    may_be_plain(&packet.source) && may_be_plain(&packet.destination)
}

/// The packet's two bits for congestion marks (RFC 3168, 5).
#[inline(always)]
fn ecn(packet: &Packet<'_>) -> u8 {
    let byte: u8 = packet.load(packet.base + 1).unwrap_or(0);
    (if packet.v6 { byte >> 4 } else { byte }) & CONGESTED
}

const CONGESTED: u8 = 3;

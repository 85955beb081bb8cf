//! The engine behind the overlay device `shoal0`: WireGuard in user space over a TUN device.
//!
//! ```text
//!  kernel ── GSO packet ─▶ TUN ─▶ segment ─▶ route ─▶ session (encrypt) ─▶ batch ─▶ UDP_SEGMENT
//!  kernel ◀─ GSO packet ── TUN ◀─ coalesce ◀─ source check ◀─ session (decrypt) ◀── UDP_GRO
//! ```
//!
//! [Workers](worker) carry the packets. A worker is a thread with a TUN queue, a UDP socket, a key
//! pair and a tunnel per peer. A BPF program keeps each flow on one worker. Workers share counters
//! and routes, and no lock; they send each other messages through bounded
//! [channels](worker::channel).
//!
//! The first worker serves every peer, whatever implementation of WireGuard it runs. Each other
//! worker serves only peers that have a worker with the same number. The engines
//! [announce](peers::announcement) their workers to each other. For all other peers a worker passes
//! its packets to the first one.
//!
//! The [handshake thread](handshakes) receives the handshakes that peers begin. Short TCP
//! segments to a busy peer take the [lane], and reach no worker.
//!
//! Sessions have WireGuard's cipher, or AES-256-GCM with peers that the caller knows to have it
//! ([`Peer::cipher`]). The node that begins a session chooses. It never changes the cipher because
//! a peer does not answer, so an attacker who drops messages cannot choose it.
//!
//! Routing is WireGuard's. The destination of a packet selects the peer whose allowed IPs contain
//! it. A packet from a peer is accepted only if its source is among that peer's allowed IPs. So the
//! source address of a packet from the tunnel belongs to the peer that sent it.
//!
//! A peer is unresponsive if it was sent a packet and has sent nothing authentic for half a second.
//! The engine only reports such peers ([`Engine::unresponsive`]).
//!
//! If a peer does not respond at its endpoint, the first worker [searches](worker::paths) for another
//! path: through NAT, through a relay, or over [TLS](Streams).
//!
//! While a distant path is full, the first worker [shapes](worker::shaping) it.
//!
//! The caller sets the device's addresses, MTU, routes and link state. It should not lower the
//! device's own `gso_max_size`. The kernel would then segment larger GSO packets in software when
//! BPF programs redirect them into the device. Lower it on the devices where these packets
//! originate, see [`GSO_MAX_SIZE`].

mod address;
#[cfg(test)]
mod clock;
mod detours;
mod drops;
mod engine;
mod error;
mod handover;
mod handshakes;
mod kernel;
mod key;
mod lane;
mod offload;
mod packet;
mod peers;
mod worker;

pub use detours::stream::{Dial, Streams};
pub use drops::DropReason;
pub use engine::{AddressMove, Engine, EngineConfig, UserspaceEngine};
pub use error::{KeyError, OverlayError};
pub use handover::{EngineState, HandoverState};
pub use kernel::KernelEngine;
pub use key::{PrivateKey, decode_public_key, encode_public_key, load_or_create_key};
pub use lane::LaneState;
pub use offload::Offload;
pub use peers::{
    echo::OverlayAddresses,
    path::PathReport,
    peer::{EngineStatus, OwnTraffic, Peer, PeerStatus},
    validation::{MAX_ALLOWED_IPS, MAX_PEERS},
};
pub use shoal_paths::{Obstacle, PathKind, PathOptions, PathStatus};
pub use shoal_shaper::Load;
pub use shoal_wireguard::{Cipher, has_aes_instructions};

/// Bytes to which `gso_max_size` (and `gso_ipv4_max_size`) of the containers' own devices may be
/// set. A GSO packet of this size still fits one `UDP_SEGMENT` send (65,507 bytes) after each of
/// its segments has grown by WireGuard's 32 bytes at an MTU of 1420. Larger ones need a second
/// send.
pub const GSO_MAX_SIZE: u32 = 62_000;

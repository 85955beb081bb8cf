//! Plain packets between the nodes of a trusted subnet.
//!
//! They are VXLAN (RFC 7348). The addresses of the inner Ethernet header hold a [`Header`].
//!
//! | map | key | value |
//! |---|---|---|
//! | `PLAIN_CONFIG` | 0 | [`PlainConfig`] |
//! | `PLAIN_PEERS` | a peer's index | [`PlainPeer`] |
//! | `PLAIN_NODES` | a peer's address on the uplink | its index |
//! | `PLAIN_OWNERS` | one of a peer's addresses in the overlay | its index |
//! | `PLAIN_SUBNETS` | the subnet of a network that need not be encrypted | 1 |
use crate::Address;

/// Further peers are reached through the tunnel.
pub const MAX_PEERS: u32 = 1_024;

/// The VNI of all plain packets: "Sh" in ASCII. The host's other VXLAN devices may have the same port.
pub const VNI: u32 = 0x53_6800;
/// VXLAN's header.
pub const VXLAN: [u8; 8] = (8 << 56 | (VNI as u64) << 8).to_be_bytes();

/// Kind of a packet between two containers.
pub const TASK: u8 = 1;
/// Kind of a packet of the routing mesh.
pub const MESH: u8 = 2;
/// Kind of a probe.
pub const PROBE: u8 = 3;
/// Kind of a probe on its way back.
pub const ANSWER: u8 = 4;
/// Kind of the TCP segments that test a network card's offloads. This kind and later ones go to the daemon.
pub const SEGMENTS: u8 = 5;
/// Kind of the packet that follows those segments without offloads. It shows whether the daemon responds.
pub const MARKER: u8 = 6;
/// Kind of the daemon's response to intact segments or to a marker.
pub const RECEIPT: u8 = 7;

/// The first version of the protocol with [`SEGMENTS`], which version 1 would count as answers. An
/// [`ANSWER`] has its sender's version, minus one, in place of a task.
pub const VERSION: u32 = 2;
/// Priority of the [`SEGMENTS`] that the daemon sends on the loopback device to have them encapsulated. They
/// have the peer's index in place of a task.
pub const SEGMENTS_PRIORITY: u32 = 0xd900_0000;

/// The settings of this node.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct PlainConfig {
    /// Its address on the uplink.
    pub address: Address,
    /// The uplink. Plain packets come and go by no other interface.
    pub ifindex: u32,
    /// The longest inner packet, bytes.
    pub mtu: u16,
    /// The UDP port on all nodes; zero without peers.
    pub port: [u8; 2],
}

/// Another node. Times are those of the monotonic clock, ns. The counters have cache lines of their own.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct PlainPeer {
    /// Its address on the uplink.
    pub address: Address,
    /// The secret in this pair's packets; 0: the peer is not trusted any more.
    pub token: u64,
    /// The token before, which the peer uses until it has the same table.
    pub former_token: u64,
    /// Until when that is accepted.
    pub former_until: u64,
    /// Until when packets to it are plain.
    pub open_until: u64,
    /// Probes that it has answered.
    pub answers: u64,
    /// Its IPv4 address in the overlay, as a number.
    pub overlay: u64,
    /// Bytes of the inner packets sent to it, in the first word.
    pub sent: [u64; 8],
    /// The same for those from it.
    pub received: [u64; 7],
    /// Its [`VERSION`], or 0 before its first answer.
    pub version: u64,
}

/// The inner Ethernet header. Both addresses are local unicast ones.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header {
    kind: u8,
    task: [u8; 3],
    token: [u8; 8],
    /// That of the inner packet.
    pub ethertype: [u8; 2],
}

impl Header {
    /// `task` is what the routing mesh has as its VNI in Geneve.
    #[inline(always)]
    pub const fn new(kind: u8, task: u32, token: u64, ethertype: [u8; 2]) -> Header {
        let [_, task @ ..] = task.to_be_bytes();
        Header { kind: kind << 2 | 2, task, token: token.to_le_bytes(), ethertype }
    }

    /// The packet's kind.
    #[inline(always)]
    pub const fn kind(&self) -> u8 {
        self.kind >> 2
    }

    /// See [`Header::new`].
    #[inline(always)]
    pub const fn task(&self) -> u32 {
        u32::from_be_bytes([0, self.task[0], self.task[1], self.task[2]])
    }

    /// The pair's token.
    #[inline(always)]
    pub const fn token(&self) -> u64 {
        u64::from_le_bytes(self.token)
    }

    /// Splits a frame into its header and the inner packet.
    #[cfg(feature = "user")]
    pub fn parse(frame: &[u8]) -> Option<(Header, &[u8])> {
        let (&[kind, a, b, c, token @ .., high, low], inner) = frame.split_first_chunk::<14>()?;
        Some((Header { kind, task: [a, b, c], token, ethertype: [high, low] }, inner))
    }

    /// The payload of the datagram with this header and an inner packet.
    #[cfg(feature = "user")]
    pub fn datagram(&self, inner: &[u8]) -> Vec<u8> {
        [&VXLAN[..], &[self.kind], &self.task, &self.token, &self.ethertype, inner].concat()
    }
}

/// A token with 62 of these bits. The others begin the source address, so it is never 0.
pub const fn token(secret: u64) -> u64 {
    secret & !(1 << 16) | 2 << 16
}

/// Bytes in front of the inner packet: IP, UDP, VXLAN and the [`Header`].
#[inline(always)]
pub const fn overhead(over_v6: bool) -> u32 {
    (if over_v6 { 40 } else { 20 }) + 8 + 8 + size_of::<Header>() as u32
}

//! What the tasks of a service may reach outside the cluster, and what they were seen to do.
use crate::{Address, mix};

/// Prefixes in the lists of all services that have tasks on a node. Further ones stay closed. Map
/// `ALLOWED_PREFIXES` has twice the room, since old entries are removed after new ones are written.
pub const MAX_ALLOWED_PREFIXES: u32 = 262_144;
/// Entries of map `RESOLVED`. When it is full, a name with a new address gets no answer.
pub const MAX_RESOLVED: u32 = 131_072;
/// Entries of map `ANSWERS`, with the same effect.
pub const MAX_ANSWERS: u32 = 65_536;
/// Entries of map `SEEN`. What finds no room is counted in [`Watch::missed`].
pub const MAX_SEEN: u32 = 65_536;
/// The same for one service, so that a scan leaves room for the others.
pub const MAX_SEEN_OF_SERVICE: u64 = 4_096;
/// Names that are recorded of a watched service.
pub const MAX_WATCHED_NAMES: usize = 2_048;
/// How long an address stays open after the last answer with it, and after the last new connection to
/// it, ns. Applications keep addresses far beyond their time to live, also over a quiet night.
pub const RESOLVED_LIFETIME: u64 = 24 * 3_600 * 1_000_000_000;
/// How long a node keeps what it has seen of a service that has no task there any more, ns.
pub const SEEN_LIFETIME: u64 = 7 * RESOLVED_LIFETIME;
/// In place of a port: every port, and the protocols that have none.
pub const ANY_PORT: [u8; 2] = [0; 2];

/// Value of map `EGRESS_POLICIES` (hash, key the index of a container's veth). Containers without an
/// entry reach everything.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct EgressPolicy {
    /// The container's service.
    pub service: u64,
    /// Its task.
    pub task: u64,
    /// A hash of the service's list, by which the daemon notices a change.
    pub list: u64,
    /// 1: nothing is refused, and destinations are recorded in `SEEN`.
    pub watches: u64,
}

/// [`crate::ClientKey::list`] in map `ALLOWED_PREFIXES` (trie, value `u32` 1) for the prefixes that a
/// service may reach at a port.
#[inline(always)]
pub const fn prefix_list(service: u64, port: [u8; 2]) -> u64 {
    mix(service ^ u16::from_be_bytes(port) as u64)
}

/// Key of map `RESOLVED` (hash): an address that a name server has told a task of a service.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct ResolvedKey {
    /// The address.
    pub address: Address,
    /// The service.
    pub service: u64,
    /// 1: the address is open at `port`. 0: the entry only says which name it was told for last.
    pub opens: u8,
    /// Network order bytes, or [`ANY_PORT`].
    pub port: [u8; 2],
    /// Zero.
    pub pad: [u8; 5],
}

impl ResolvedKey {
    /// The key that opens an address at a port.
    #[inline(always)]
    pub const fn at(service: u64, address: Address, port: [u8; 2]) -> ResolvedKey {
        ResolvedKey { address, service, opens: 1, port, pad: [0; 5] }
    }

    /// The key of the name of an address. It sorts before those of its ports.
    #[inline(always)]
    pub const fn of_name(service: u64, address: Address) -> ResolvedKey {
        ResolvedKey { address, service, opens: 0, port: ANY_PORT, pad: [0; 5] }
    }
}

/// Value of map `RESOLVED`.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Resolved {
    /// Monotonic time at which it ends, ns. So it also ends while no process runs.
    pub until: u64,
    /// The [`crate::id`] of the name.
    pub name: u64,
}

/// Key of map `ANSWERS` (hash), from which `RESOLVED` can be made again. No program reads it.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct AnswerKey {
    /// The service that has asked.
    pub service: u64,
    /// An address of the name. A watched service also has an entry without one for each name.
    pub address: Address,
    /// The [`crate::id`] of the name.
    pub name: u64,
}

/// Value of map `ANSWERS`.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Answer {
    /// Monotonic time of the last such answer, ns.
    pub at: u64,
    /// Length of the name, bytes.
    pub length: u64,
    /// The name, in pieces of the size up to which arrays have a default.
    pub name: [[u8; 32]; 8],
}

/// Value of map `WATCHES` (hash, key a service).
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Watch {
    /// Monotonic time at which this node began to watch it, ns.
    pub since: u64,
    /// Its entries in `SEEN`.
    pub entries: u64,
    /// Connections that found no room there.
    pub missed: u64,
}

/// What a [`SeenKey`] is about.
#[repr(u8)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SeenKind {
    /// The service has connected to an address of the name [`SeenKey::peer`].
    Name = 1,
    /// It has connected to an address that no name server had told it.
    Address = 2,
    /// It has connected to an address that no name opens: the host's, or a link-local one.
    Local = 3,
    /// The service [`SeenKey::peer`] has connected to it.
    Caller = 4,
}

/// Key of map `SEEN` (hash, value `u64`: monotonic time of the last connection, ns).
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct SeenKey {
    /// The watched service.
    pub service: u64,
    /// The other end if it is an address, else none.
    pub address: Address,
    /// The other end if it is a name or a service, else 0.
    pub peer: u64,
    /// Port that was connected to, network order bytes, or [`ANY_PORT`].
    pub port: [u8; 2],
    /// A [`SeenKind`].
    pub kind: u8,
    /// Zero.
    pub pad: [u8; 5],
}

impl SeenKey {
    /// The key of a connection to an address.
    #[inline(always)]
    pub const fn of_address(service: u64, kind: SeenKind, address: Address, port: [u8; 2]) -> Self {
        SeenKey { service, address, peer: 0, port, kind: kind as u8, pad: [0; 5] }
    }

    /// The key of a connection to a name, or from a caller.
    #[inline(always)]
    pub const fn of_peer(service: u64, kind: SeenKind, peer: u64, port: [u8; 2]) -> Self {
        SeenKey { service, address: Address::NONE, peer, port, kind: kind as u8, pad: [0; 5] }
    }
}

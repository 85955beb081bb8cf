//! Measurements of TCP connections at their sockets.

/// Number of buckets of [`TcpStats::handshakes`], without the last one, which has no upper bound.
pub const HANDSHAKE_BUCKETS: usize = 16;
/// Upper bound of the first bucket, µs; each next bound is twice as high, the last about a second.
pub const HANDSHAKE_FIRST: u32 = 32;
/// Entries of map `TCP_STATS`: two sides of every backend.
pub const MAX_TCP_STATS: u32 = 2 * crate::MAX_BACKENDS;

/// The end of a connection at which it was measured. Stored as `u32` in [`TcpKey::side`].
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum TcpSide {
    /// A socket on this node that connected to the task through a VIP.
    Client = 0,
    /// The task's own socket, on this node, that accepted a connection.
    Server = 1,
}

/// Key of map `TCP_STATS` (per-CPU hash).
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct TcpKey {
    /// The task.
    pub task: u64,
    /// A [`TcpSide`].
    pub side: u32,
    /// Zero.
    pub pad: u32,
}

/// Value of map `TCP_STATS`. Programs make entries; user space removes those of tasks that are gone.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct TcpStats {
    /// Handshakes by their round-trip time.
    pub handshakes: [u64; HANDSHAKE_BUCKETS + 1],
    /// Sum of those times, µs.
    pub handshake_us: u64,
    /// Attempts to connect that were answered by a refusal.
    pub refused: u64,
    /// Attempts to connect that ended without any answer.
    pub unanswered: u64,
    /// Segments sent again.
    pub retransmits: u64,
}

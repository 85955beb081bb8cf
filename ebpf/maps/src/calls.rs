//! Counts of the TCP connections that watched containers open.
use crate::Address;

/// Entries of map `CALL_BUDGETS` (hash). Its key is the cookie of a watched network namespace, and
/// its value (`u32`) the number of entries that the namespace may still add to `CALLS`.
pub const MAX_CALL_WATCHES: u32 = 512;
/// Recent destinations of one container. Connections to further ones are not counted.
pub const MAX_CALL_DESTINATIONS: u32 = 64;

/// Key of map `CALLS` (hash).
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct CallKey {
    /// Cookie of the caller's network namespace.
    pub netns_cookie: u64,
    /// The destination, after load balancing.
    pub address: Address,
    /// Its port, network order bytes.
    pub port: [u8; 2],
    /// Zero.
    pub pad: [u8; 6],
}

/// Value of map `CALLS`.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct CallStats {
    /// Attempts to connect, except those that a policy rejected.
    pub attempts: u64,
    /// Completed handshakes.
    pub established: u64,
    /// Attempts that a policy rejected.
    pub denied: u64,
}

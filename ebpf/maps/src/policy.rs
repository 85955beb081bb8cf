//! Which services may open connections to a service with a policy.
use crate::{Address, mix};

/// Key of map `ALLOWED` (hash, value `u8` 1): a service with a policy, and a service whose tasks
/// may connect to it.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct AllowedKey {
    /// The service with the policy.
    pub service: u64,
    /// The service whose tasks are allowed.
    pub from: u64,
}

impl AllowedKey {
    /// The key that allows only this port of TCP and UDP, given as network order bytes.
    #[inline(always)]
    pub const fn at(self, port: [u8; 2]) -> AllowedKey {
        self.with(1 << 16 | u16::from_be_bytes(port) as u64)
    }

    /// The key that allows this port only to the proxy, which checks each request.
    #[inline(always)]
    pub const fn by_proxy_at(self, port: [u8; 2]) -> AllowedKey {
        self.with(2 << 16 | u16::from_be_bytes(port) as u64)
    }

    /// The key that says that a service is watched: all others may connect, which is recorded.
    #[inline(always)]
    pub const fn watched(service: u64) -> AllowedKey {
        AllowedKey { service, from: u64::MAX }
    }

    #[inline(always)]
    const fn with(self, limit: u64) -> AllowedKey {
        AllowedKey { service: self.service, from: mix(self.from ^ limit) }
    }
}

/// Key of map `EXPECTED_REPLY` (LRU hash, value `u64`: monotonic time of the last packet, ns). A
/// task with a policy has sent a packet other than TCP, so the receiver may reply. Ports are zero
/// where the protocol has none.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct ExpectedReplyKey {
    /// Address of the task with the policy.
    pub requester: Address,
    /// Address that may reply.
    pub responder: Address,
    /// Port of the task with the policy, network order bytes.
    pub from: [u8; 2],
    /// Port that may reply, network order bytes.
    pub to: [u8; 2],
    /// IP protocol.
    pub protocol: u8,
    /// Zero.
    pub pad: [u8; 3],
}

/// Pairs of services in policies.
pub const MAX_ALLOWED_PAIRS: u32 = 65_536;
/// Packets of tasks with a policy that may still be replied to. The least recently used entry is
/// evicted, and a reply to it is then dropped.
pub const MAX_EXPECTED_REPLIES: u32 = 16_384;

//! Connections that go to the node's proxy, which balances each of their requests.
//!
//! Map `LISTENERS` (sockhash, key: the cookie of a network namespace) has the proxy's listener in
//! each caller. The kernel removes a socket from it when that is closed.
//!
//! Map `PROXY_CGROUP` (array of one `u64`) has the id of the proxy's cgroup, or zero. A container can
//! forge all else about a socket of its namespace.
use crate::{Address, mix};

/// Key of map `HTTP_PORTS` (hash). The value is the [`Address`] of the caller's loopback device by
/// which the proxy knows this destination.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct HttpPortKey {
    /// The VIP.
    pub vip: Address,
    /// The port, network order bytes.
    pub port: [u8; 2],
    /// Zero.
    pub pad: [u8; 6],
}

/// Entries of `HTTP_PORTS`.
pub const MAX_HTTP_PORTS: u32 = 32_768;
/// Words of map `HTTP_FILTER` (array of `u64`).
pub const HTTP_FILTER_WORDS: u32 = 4_096;

impl HttpPortKey {
    /// Its word and bit in `HTTP_FILTER`. While the bit is clear, `HTTP_PORTS` is not searched.
    #[inline(always)]
    pub const fn filter_bit(&self) -> (u32, u32) {
        let [first, second] = self.vip.halves();
        let hash = mix(first ^ second ^ u16::from_ne_bytes(self.port) as u64);
        ((hash >> 32) as u32 % HTTP_FILTER_WORDS, hash as u32 % u64::BITS)
    }
}

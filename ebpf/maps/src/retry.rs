//! Connections that their backend refuses or does not answer.
use crate::{Address, FlowKey, MAX_ATTEMPTS, mix};

/// Entry of map `ATTEMPTS` (array). Each flow has one [index](attempt_index); a later flow with the
/// same index replaces it. An LRU map would cost a microsecond for each connection. A connection
/// whose entry was replaced only loses its retry.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct AttemptEntry {
    /// The flow, in the client's direction.
    pub key: FlowKey,
    /// The state of its SYN.
    pub attempt: Attempt,
}

/// Index of a flow in `ATTEMPTS`.
#[inline(always)]
pub const fn attempt_index(key: &FlowKey) -> u32 {
    let ([a, b], [c, d]) = (key.source.halves(), key.destination.halves());
    let ([e, f], [g, h]) = (key.source_port, key.destination_port);
    let ports = u32::from_ne_bytes([e, f, g, h]) as u64;
    // Spreads the ports over all bits. Otherwise neighbouring ports and addresses would cancel each
    // other.
    let ports = ports.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mix(a ^ b ^ c.rotate_left(16) ^ d.rotate_left(32) ^ ports) % MAX_ATTEMPTS as u64) as u32
}

/// The SYN of a connection through a VIP or a published port.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Attempt {
    /// The VIP that the application connected to; [`Address::NONE`] for a published port.
    pub vip: Address,
    /// The task the SYN was sent to; 0 once the task has accepted.
    pub task: u64,
    /// Monotonic time at which the SYN was first sent to that task, ns; 0: it was not sent yet.
    pub since: u64,
    /// The SYN's sequence number.
    pub sequence: u32,
    /// The task's port, network order bytes.
    pub port: [u8; 2],
    /// 1 once a refusal was withheld from the client; the next one is passed on.
    pub refused: u8,
    /// 0 for a SYN. For a published port's connection that this node did not know: one of
    /// [`stray`].
    pub stray: u8,
}

/// The states of [`Attempt::stray`].
pub mod stray {
    /// Its segment went to the hash's first choice.
    pub const SENT: u8 = 1;
    /// That task does not have the connection, so the next segment goes to the second choice.
    pub const RESET: u8 = 2;
}

/// Key of map `EJECTIONS` (LRU hash): a port of a backend.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct EjectedKey {
    /// The task.
    pub task: u64,
    /// TCP port, network order bytes.
    pub port: [u8; 2],
    /// 1: the entry is the daemon's verdict on the whole task, and `port` is zero.
    pub is_verdict: u8,
    /// Zero.
    pub pad: [u8; 5],
}

impl EjectedKey {
    /// The key of a TCP port, in network order.
    #[inline(always)]
    pub const fn of_port(task: u64, port: [u8; 2]) -> EjectedKey {
        EjectedKey { task, port, is_verdict: 0, pad: [0; 5] }
    }

    /// The key of the verdict on a task.
    #[inline(always)]
    pub const fn of_task(task: u64) -> EjectedKey {
        EjectedKey { task, port: [0; 2], is_verdict: 1, pad: [0; 5] }
    }
}

/// An [`Ejection::share`] of this size would be the whole. Each choice draws a lot below it.
pub const FULL_SHARE: u8 = 16;

/// The values of [`Ejection::symptom`].
pub mod symptom {
    /// The task has stopped responding. Even UDP flows leave it while its share is zero.
    pub const SILENT: u8 = 1;
    /// It resets or closes connections, or returns errors.
    pub const FAILING: u8 = 2;
    /// Its packets are lost.
    pub const LOSSY: u8 = 3;
    /// It is slow.
    pub const SLOW: u8 = 4;
    /// It is suspiciously fast. Its share applies only where loads are compared.
    pub const HASTY: u8 = 5;
}

/// Value of map `EJECTIONS`: a backend's port that refused a connection or did not answer one, or
/// a verdict on a task, which applies until `until`. Map
/// `EJECTED_UNTIL` (array of one `u64`) holds the monotonic time, ns, until which at least one of
/// these entries has an effect.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Ejection {
    /// Monotonic time of the last ejection, ns.
    pub at: u64,
    /// Monotonic time, ns, until which the port is avoided. Then the port is half-open: it gets one
    /// connection at a time, until the backend accepts one. 0: the port is healthy.
    pub until: u64,
    /// Ejections since the entry was made.
    pub total: u64,
    /// SYNs in a row without an answer.
    pub consecutive_unanswered: u32,
    /// Of a verdict: the task keeps a turn if the lot is below this.
    pub share: u8,
    /// Of a verdict: one of [`symptom`].
    pub symptom: u8,
    /// Zero.
    pub pad: [u8; 2],
}

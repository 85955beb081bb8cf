//! New TCP connections that wait for a backend.
//!
//! | Map | Key | Value |
//! |---|---|---|
//! | `WAITING` (LRU hash) | [`waiting_key`] | Monotonic time at which the wait began, ns |
//! | `LAST_WAKES` (LRU hash) | Service | Monotonic time of its last entry in `WAKES`, ns |
//! | `WAKES` (ring buffer) | | A service without backends for which a connection waits |
use crate::{FlowKey, attempt_index};

/// Entries of `WAITING`. A connection whose entry is evicted starts its wait again.
pub const MAX_WAITING: u32 = 16_384;
/// Entries of `LAST_WAKES`. A service whose entry is evicted is reported once more.
pub const MAX_WOKEN: u32 = 4_096;
/// Size of `WAKES`, which is the largest page size. If it is full, a later SYN wakes the service.
pub const WAKES_BYTES: u32 = 1 << 16;
/// Minimum time between two reports of one service, ns. A flood therefore delays no other service.
pub const WAKE_INTERVAL: u64 = 500_000_000;
/// How long an outside client waits at a published port without tasks, unless the service sets its
/// own time limit. This bridges a node that is briefly considered down.
pub const OUTSIDE_WAIT_SECONDS: u8 = 6;
/// [`crate::Attempt::task`] after a withheld refusal. It excludes no backend from the next choice,
/// because the task that has refused may listen by then.
pub const NO_TASK_YET: u64 = u64::MAX;

/// Identifies a connection by its flow and the sequence number of its SYN.
#[inline(always)]
pub const fn waiting_key(flow: &FlowKey, sequence: u32) -> u64 {
    (attempt_index(flow) as u64) << 32 | sequence as u64
}

/// Whether a wait that began at `since` may continue.
#[inline(always)]
pub const fn has_time_left(since: u64, now: u64, wait_seconds: u8) -> bool {
    now < since + wait_seconds as u64 * 1_000_000_000
}

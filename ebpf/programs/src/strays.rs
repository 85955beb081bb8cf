//! Connections to published ports that have come from another node, or whose flow was evicted.
//!
//! ```text
//! unknown segment ─▶ the first choice ─ continues
//!                                     ─ resets ─▶ withheld ─▶ the next segment goes to the second
//! ```
//!
//! The client retransmits the segment automatically. The second choice's reset is passed on.
use shoal_maps::{Attempt, DropReason, PublishedPort, TCP_ACK, TCP_RST, TCP_SYN, stray};

use crate::{
    Refusal,
    flows::{self, Entry},
    packet::{Packet, TCP},
    retry,
};

/// A later reset is no response to the unknown segment, ns.
const RESET_TIMEOUT: u64 = 2_000_000_000;

/// Records that the segment of an unknown connection goes to the first choice.
#[inline(always)]
pub(crate) fn record(packet: &Packet<'_>, port: &PublishedPort, task: u64) {
    let is_stray = packet.protocol == TCP && packet.flags & (TCP_SYN | TCP_RST) == 0;
    if is_stray && port.backends > 1 {
        shoal_record_stray(task);
    }
}

/// Uses the current [`Entry`]. This function and the next are global, so that the verifier checks
/// them once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_record_stray(task: u64) -> u64 {
    let Some(Entry { key, .. }) = flows::scratch() else { return 0 };
    let Some(entry) = retry::attempt_entry(key) else { return 0 };
    // SAFETY: plain integers of an array's entry.
    unsafe {
        (*entry).key = *key;
        (*entry).attempt =
            Attempt { task, since: flows::now(), stray: stray::SENT, ..Attempt::default() };
    }
    0
}

/// Whether this task has reset the current entry's connection, because it does not have it.
#[unsafe(no_mangle)]
#[inline(never)]
pub(crate) extern "C" fn shoal_has_reset_stray(task: u64) -> u64 {
    let Some(attempt) = flows::scratch().and_then(|entry| retry::attempt(&entry.key)) else {
        return 0;
    };
    // SAFETY: as above.
    unsafe { u64::from((*attempt).stray == stray::RESET && (*attempt).task == task) }
}

/// Drops the reset by which the first choice says that it does not have a connection. Such a reset
/// acknowledges nothing (RFC 9293, 3.5.2).
#[inline(always)]
pub(crate) fn handle_reset(packet: &Packet<'_>, from: u64) -> Result<(), Refusal> {
    if packet.flags & (TCP_RST | TCP_ACK | TCP_SYN) != TCP_RST {
        return Ok(());
    }
    let Some(attempt) = retry::attempt(&Entry::answering(packet)?.key) else { return Ok(()) };
    // SAFETY: as above.
    let attempt = unsafe { &mut *attempt };
    if attempt.stray == 0 || attempt.task != from || flows::now() > attempt.since + RESET_TIMEOUT {
        return Ok(());
    }
    attempt.stray = stray::RESET;
    Err(DropReason::Retried.into())
}

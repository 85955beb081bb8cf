//! Health of backends, from the results of this node's last connections.
//!
//! ```text
//!     refuses: 2 s; no answer: 2 s … 60 s          time is over
//! healthy ────────────────────────▶ ejected ────────────▶ half-open ────────▶ healthy
//!                                      ▲                     │     it accepts
//!                                      └─────────────────────┘
//!                                       refuses or does not answer
//! ```
//!
//! A half-open backend gets one connection at a time. An ejected one is chosen only if there is no
//! other. The result of a connection that was opened before an ejection neither ends nor prolongs
//! that ejection.
//!
//! The daemon judges what happens after the handshake, and adds its verdicts to the same table. A
//! task with a verdict counts as ejected, at all of its ports, for each choice whose lot it loses.
use shoal_maps::{EjectedKey, symptom};

use crate::{
    flows::now,
    maps::{EJECTED_UNTIL, EJECTIONS, found},
    packet::TCP,
};

const SECOND: u64 = 1_000_000_000;
/// How long a backend that refused a connection is ejected, ns. Each attempt at the backend costs
/// its client two timer ticks.
const REFUSED_EJECTION: u64 = 2 * SECOND;
/// How long a backend that did not answer is ejected, ns. The time doubles with each further
/// failure in a row, up to [`MAX_EJECTION`]. Each attempt at the backend costs its client a second.
const UNANSWERED_EJECTION: u64 = 2 * SECOND;
const MAX_EJECTION: u64 = 60 * SECOND;
/// How long a half-open backend gets no other connection, ns. By then the client has retransmitted
/// its SYN if there was no answer. If the client gives up earlier, the result is unknown, and the
/// next connection goes to the backend.
const HALF_OPEN_TIME: u64 = 2 * SECOND;
/// How long an expired ejection is kept, ns. Then the backend counts as healthy, even if it got no
/// connection.
const EJECTION_MEMORY: u64 = 60 * SECOND;

/// How a connection to a backend failed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Failure {
    /// It answered by a reset.
    Refused,
    /// It did not answer.
    Unanswered,
}

/// 1 if a new connection should avoid the backend: its TCP port is ejected, or a verdict takes this
/// turn from it. Otherwise 0. It has few branches, because the verifier checks a caller's loop again
/// for each of them. `key` names the port, and is changed, because the callers have no stack for another.
#[inline(always)]
pub(crate) fn avoided(key: &mut EjectedKey, protocol: u8, lot: u8, compares_loads: bool) -> u64 {
    let ejected_until = found!(EJECTIONS, &*key).map_or(0, |ejection| ejection.until / 2);
    let mut until = ejected_until * is_below((protocol ^ TCP).into(), 1);
    key.port = [0; 2];
    key.is_verdict = 1;
    if let Some(verdict) = found!(EJECTIONS, &*key) {
        let is_not_hasty = is_below(0, (verdict.symptom ^ symptom::HASTY).into());
        let applies = (1 ^ is_below(lot.into(), verdict.share.into()))
            & (u64::from(compares_loads) | is_not_hasty);
        let later = verdict.until / 2 * applies;
        until += later.wrapping_sub(until) * is_below(until, later);
    }
    // Halved, like the other times.
    is_below(now() / 2, until)
}

/// 1 or 0, without a branch. Both numbers must be below 2⁶³.
#[inline(always)]
fn is_below(number: u64, bound: u64) -> u64 {
    crate::opaque::opaque(number.wrapping_sub(bound) as usize) as u64 >> 63
}

/// Whether the task has stopped responding, so that its UDP flows should choose again.
#[inline(always)]
pub(crate) fn is_silent(task: u64) -> bool {
    !none_ejected() && shoal_is_silent(task) != 0
}

/// Global, so that the verifier checks it once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_is_silent(task: u64) -> u64 {
    let Some(verdict) = found!(EJECTIONS, &EjectedKey::of_task(task)) else { return 0 };
    u64::from(verdict.symptom == symptom::SILENT && verdict.share == 0 && now() < verdict.until)
}

/// Whether no backend at all was ejected recently. Then this one word is all that is read.
#[inline(always)]
pub(crate) fn none_ejected() -> bool {
    EJECTED_UNTIL.get(0).is_none_or(|until| *until == 0 || *until <= now())
}

/// Records that a new connection goes to a backend. A half-open backend then gets no further
/// connection for [`HALF_OPEN_TIME`].
#[inline(always)]
pub(crate) fn record_connection(task: u64, port: [u8; 2]) {
    if !none_ejected() {
        try_half_open(task, port);
    }
}

#[inline(never)]
fn try_half_open(task: u64, port: [u8; 2]) -> u64 {
    let Some(slot) = EJECTIONS.get_ptr_mut(&EjectedKey::of_port(task, port)) else { return 0 };
    let now = now();
    // SAFETY: plain integers of a live value. Two connections at the same moment may both go to the
    // backend.
    unsafe {
        if (*slot).until != 0 && (*slot).until <= now && now < (*slot).until + EJECTION_MEMORY {
            (*slot).until = now + HALF_OPEN_TIME;
        }
    }
    1
}

/// Records that a backend accepted a connection opened at `since`.
#[inline(always)]
pub(crate) fn accepted(task: u64, port: [u8; 2], since: u64) {
    if !none_ejected() {
        restore(task, port, since);
    }
}

#[inline(never)]
fn restore(task: u64, port: [u8; 2], since: u64) -> u64 {
    let Some(slot) = EJECTIONS.get_ptr_mut(&EjectedKey::of_port(task, port)) else { return 0 };
    // SAFETY: plain integers of a live value.
    unsafe {
        if since >= (*slot).at {
            (*slot).until = 0;
            (*slot).consecutive_unanswered = 0;
        }
    }
    1
}

/// Ejects a backend that refused a connection opened at `since`, or did not answer it.
#[inline(never)]
pub(crate) fn eject(task: u64, port: [u8; 2], since: u64, failure: Failure) -> u64 {
    let key = EjectedKey::of_port(task, port);
    let now = now();
    let mut ejection = found!(EJECTIONS, &key).copied().unwrap_or_default();
    if ejection.until != 0 && since < ejection.at {
        return 0;
    }
    let forgotten = ejection.until == 0 || ejection.until + EJECTION_MEMORY <= now;
    let pause = match failure {
        Failure::Refused => {
            ejection.consecutive_unanswered = 0;
            REFUSED_EJECTION
        }
        Failure::Unanswered => {
            let before = if forgotten { 0 } else { ejection.consecutive_unanswered };
            ejection.consecutive_unanswered = before + 1;
            let pause = if before < 5 { UNANSWERED_EJECTION << before } else { MAX_EJECTION };
            if pause < MAX_EJECTION { pause } else { MAX_EJECTION }
        }
    };
    ejection.at = now;
    ejection.until = now + pause;
    ejection.total += 1;
    // Fails only without memory. Then the backend gets other connections, which may fail as well.
    let _ = EJECTIONS.insert(&key, &ejection, 0);
    if let Some(until) = EJECTED_UNTIL.get_ptr_mut(0) {
        let relevant_until = now + pause + EJECTION_MEMORY;
        // SAFETY: an array's entry. If two CPUs write this at the same moment, the earlier time may
        // remain. Then the other ejection ends early.
        unsafe {
            if *until < relevant_until {
                *until = relevant_until;
            }
        }
    }
    1
}

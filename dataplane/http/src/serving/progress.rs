//! Whether a connection or a stream moves. Requests only set flags, which a slow timer looks at.
use super::Client;
use crate::{
    caller::{Bound, Permit},
    meters::Refusal,
};
use std::{cell::Cell, time::Duration};
use tokio::time::Instant;

/// Shortest and longest time between two looks.
pub(super) const LOOK: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(5));

/// A caller's response counts as unread after this time.
pub(super) const UNREAD: Duration = Duration::from_secs(1);

/// A client whose FIN follows its request sooner may have closed only its own direction, and gets the
/// response. One that waits longer has given up. `ebpf/maps/src/exchange.rs` has the same rule.
const MIN_PATIENCE: Duration = Duration::from_millis(250);

/// What becomes of a client's FIN. hyper's server of HTTP/1 cancels a request when it sees one.
#[derive(Clone, Copy, Default)]
pub(super) enum Fin {
    #[default]
    Passes,
    /// With the time of the client's last bytes.
    Awaited(Instant),
    /// It was a half-close, and hyper has not seen it.
    Withheld,
}

#[derive(Default)]
pub(super) struct Progress {
    /// Since the last look.
    pub(super) has_moved: Cell<bool>,
    /// Responses and bodies of requests that have not ended.
    pub(super) open: Cell<u32>,
    /// Whether a request has come since this was cleared.
    pub(super) has_request: Cell<bool>,
    pub(super) has_response: Cell<bool>,
    /// The client owes more of a body.
    pub(super) awaits_body: Cell<bool>,
    /// The client has to read before more of the response is fetched.
    pub(super) awaits_reading: Cell<bool>,
    /// Bytes have been written and not flushed.
    pub(super) has_unsent: Cell<bool>,
    /// A request's body was dropped before its end, so the client may still be sending it.
    pub(super) has_unread: Cell<bool>,
    /// Bytes that a tunnel has written since this was cleared.
    pub(super) written: Cell<usize>,
    pub(super) fin: Cell<Fin>,
    quiet: Cell<Duration>,
    unread: Cell<Option<Permit>>,
}

impl Progress {
    /// Takes a look after this time. Returns for how long nothing has moved.
    pub(super) fn look(&self, after: Duration) -> Duration {
        self.quiet.set(if self.has_moved.take() {
            Duration::ZERO
        } else {
            self.quiet.get() + after
        });
        self.quiet.get()
    }

    /// Whether it has to end, which is counted.
    pub(super) fn is_stuck(&self, client: &Client) -> bool {
        let (quiet, tuning) = (self.quiet.get(), &client.worker.shared.tuning);
        let is_unread = self.awaits_reading.get() || self.has_unsent.get();
        let permit = self.unread.take();
        if quiet >= if is_unread || self.awaits_body.get() { tuning.stall } else { tuning.silence }
        {
            client.refuse(Refusal::Slow);
            return true;
        }
        let Some(caller) = client.caller().filter(|_| is_unread && quiet >= UNREAD) else {
            return false;
        };
        let permit = permit.or_else(|| caller.permit(Bound::Unread));
        let is_too_many = permit.is_none();
        self.unread.set(permit);
        is_too_many
    }

    /// Whether a request is open, or a response has yet to be sent.
    pub(super) fn is_busy(&self) -> bool {
        self.open.get() > 0 || self.has_unsent.get()
    }

    pub(super) fn handle_bytes(&self) {
        if let Fin::Awaited(_) = self.fin.get() {
            self.fin.set(Fin::Awaited(Instant::now()));
        }
    }

    /// Returns whether the reader may see the end of the client's stream.
    pub(super) fn handle_fin(&self) -> bool {
        match self.fin.get() {
            Fin::Awaited(since) if self.is_busy() && since.elapsed() < MIN_PATIENCE => {
                tracing::debug!("a client has half-closed, and still gets its response");
                self.fin.set(Fin::Withheld);
                false
            }
            Fin::Withheld => false,
            Fin::Awaited(_) | Fin::Passes => true,
        }
    }

    /// Lets a withheld FIN pass once the response is sent, or if it has cut the request's body short.
    /// Returns whether it did. Nothing wakes the reader for that.
    pub(super) fn release_fin(&self) -> bool {
        // The body may only seem to be short until its last bytes have been fetched.
        let is_cut_short = self.awaits_body.get() && !self.quiet.get().is_zero();
        let is_due = matches!(self.fin.get(), Fin::Withheld) && (!self.is_busy() || is_cut_short);
        if is_due {
            self.fin.set(Fin::Passes);
        }
        is_due
    }

    /// The time to the next look.
    pub(super) fn pause(&self) -> Duration {
        (self.quiet.get() / 2).clamp(LOOK.0, LOOK.1)
    }

    pub(super) fn begin(&self) {
        self.open.set(self.open.get() + 1);
        self.has_moved.set(true);
    }

    pub(super) fn end(&self) {
        self.open.set(self.open.get() - 1);
        self.unread.take();
        self.has_moved.set(true);
    }
}

//! Whether a connection or a stream moves. Requests only set flags, which a slow timer looks at.
use crate::Tuning;
use std::{cell::Cell, time::Duration};

/// Shortest and longest time between two looks.
pub(super) const LOOK: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(5));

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
    quiet: Cell<Duration>,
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

    pub(super) fn is_stuck(&self, tuning: &Tuning) -> bool {
        let is_owed = self.awaits_body.get() || self.awaits_reading.get() || self.has_unsent.get();
        self.quiet.get() >= if is_owed { tuning.stall } else { tuning.silence }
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
        self.has_moved.set(true);
    }
}

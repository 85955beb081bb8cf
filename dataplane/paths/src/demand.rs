//! Whether this node needs a path to a peer, and how urgently.

use crate::Priority;
use std::time::{Duration, Instant};

/// How long a path is kept open after its last use: WireGuard's REJECT_AFTER_TIME. A later packet
/// waits for a handshake, so it is not lost if a router has closed the path.
const LINGER: Duration = Duration::from_secs(180);
/// How long a report of waiting traffic, and one of any traffic, raises the priority.
const WAITING: Duration = Duration::from_secs(2);
const IN_USE: Duration = Duration::from_secs(30);

/// The engine's reports about one peer. The peer's challenges do not count, or two idle nodes would
/// keep each other's searches alive.
#[derive(Default)]
pub(crate) struct Demand {
    last_wait: Option<Instant>,
    last_use: Option<Instant>,
    last_report: Option<Instant>,
}

impl Demand {
    pub(crate) fn raise(&mut self, priority: Priority, now: Instant) {
        self.last_report = Some(now);
        if priority != Priority::Background {
            self.last_use = Some(now);
        }
        if priority == Priority::Waiting {
            self.last_wait = Some(now);
        }
    }

    pub(crate) fn ends_at(&self) -> Option<Instant> {
        self.last_report.map(|last| last + LINGER)
    }

    pub(crate) fn lasts_until(&self, time: Instant) -> bool {
        self.ends_at().is_some_and(|end| time < end)
    }

    pub(crate) fn priority(&self, now: Instant) -> Priority {
        if self.last_wait.is_some_and(|last| now < last + WAITING) {
            Priority::Waiting
        } else if self.last_use.is_some_and(|last| now < last + IN_USE) {
            Priority::Upkeep
        } else {
            Priority::Background
        }
    }
}

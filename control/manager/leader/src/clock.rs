//! The time of day, and a monotonic clock for heartbeats.
use shoal_model::Timestamp;
use std::time::{Instant, SystemTime};

/// Time of day, for objects and logs.
pub fn now() -> Timestamp {
    SystemTime::now().into()
}

/// Monotonic time since its start, for heartbeats.
#[derive(Clone, Copy)]
pub(crate) struct Uptime(Instant);

impl Uptime {
    pub(crate) fn start() -> Uptime {
        Uptime(Instant::now())
    }

    pub(crate) fn now(self) -> Timestamp {
        Timestamp(i64::try_from(self.0.elapsed().as_nanos()).unwrap_or(i64::MAX))
    }
}

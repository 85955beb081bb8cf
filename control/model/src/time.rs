//! Points in time.
use serde::{Deserialize, Serialize};
use std::time::{Duration, SystemTime};

/// Nanoseconds since the Unix epoch, UTC. The cores get the present time as an argument.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Timestamp(pub i64);

/// Clocks that differ by less still give a usable order.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(300);

impl Timestamp {
    /// Whether this is so far after `other` that, if it happened first, one of the clocks was wrong.
    pub fn is_far_after(self, other: Timestamp) -> bool {
        self.since(other) > CLOCK_TOLERANCE
    }

    /// The time `d` later; saturates.
    pub fn after(self, d: Duration) -> Timestamp {
        Timestamp(self.0.saturating_add(i64::try_from(d.as_nanos()).unwrap_or(i64::MAX)))
    }

    /// Time since `earlier`; zero if that is later.
    pub fn since(self, earlier: Timestamp) -> Duration {
        Duration::from_nanos(u64::try_from(self.0.saturating_sub(earlier.0)).unwrap_or(0))
    }
}

impl From<SystemTime> for Timestamp {
    /// A time before the epoch becomes the epoch.
    fn from(time: SystemTime) -> Timestamp {
        Timestamp::default().after(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
    }
}

//! What the judge has decided about a task.
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// A verdict expires after this time unless it is repeated, so that none outlives its judge.
pub const VERDICT_LIFETIME: Duration = Duration::from_secs(3);

/// The verdicts by the ids of their tasks. A task without one gets its full share.
pub type Verdicts = BTreeMap<String, Verdict>;

/// How much of its usual traffic a task gets, and why.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Verdict {
    /// The share of its turns that it keeps.
    pub share: Share,
    /// What sets it apart from its service's other tasks.
    pub symptom: Symptom,
}

/// A share in sixteenths.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Share(pub u8);

impl Share {
    /// The task is chosen only if there is no other.
    pub const NONE: Share = Share(0);
    /// The task is chosen like any other.
    pub const FULL: Share = Share(16);

    /// Whether the task keeps a turn for which this random number was drawn.
    pub fn admits(self, lot: u64) -> bool {
        lot % u64::from(Share::FULL.0) < u64::from(self.0)
    }
}

/// What sets a task apart.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Symptom {
    /// It has stopped responding.
    Silent,
    /// It resets connections, closes them without a response, or returns server errors.
    Failing,
    /// Packets to or from it are lost.
    Lossy,
    /// Its responses take much longer.
    Slow,
    /// Its responses are much faster, as those of a broken task often are. It keeps all of its own
    /// turns, and the share limits only what it wins by having less load.
    Hasty,
}

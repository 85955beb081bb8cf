//! What the judge has decided about a task.
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt, time::Duration};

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

    /// The share in percent, rounded down.
    pub fn percent(self) -> u32 {
        u32::from(self.0) * 100 / u32::from(Share::FULL.0)
    }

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

impl Symptom {
    /// Its name in metrics and JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Symptom::Silent => "silent",
            Symptom::Failing => "failing",
            Symptom::Lossy => "lossy",
            Symptom::Slow => "slow",
            Symptom::Hasty => "hasty",
        }
    }
}

/// What the task does, as the rest of a sentence that begins with its name.
impl fmt::Display for Symptom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Symptom::Silent => "does not respond to requests",
            Symptom::Failing => "resets connections, closes them early or returns errors",
            Symptom::Lossy => "loses packets or accepts connections too slowly",
            Symptom::Slow => "responds much more slowly than the other tasks",
            Symptom::Hasty => "responds much faster than the other tasks",
        })
    }
}

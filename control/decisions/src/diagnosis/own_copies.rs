//! The copies of volumes on one node, for an operator who cannot ask a manager.
use crate::protection::utc;
use shoal_model::Timestamp;
use std::fmt;

/// A finding names this many copies of each kind, and counts the rest.
const MAX_NAMED: usize = 50;

/// The copies on a node's disk.
#[derive(Clone, Debug, Default)]
pub struct OwnCopies {
    /// Volumes whose current copy is here, as far as the node has heard.
    pub current: Vec<String>,
    /// Complete standby copies of other nodes' volumes.
    pub standby: Vec<OwnStandby>,
}

/// A standby copy of one volume.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct OwnStandby {
    /// Name of the volume.
    pub volume: String,
    /// The copy has everything that was written before this time.
    pub time: Timestamp,
}

impl fmt::Display for OwnStandby {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a standby copy of {} from {}", self.volume, utc(self.time))
    }
}

impl fmt::Display for OwnCopies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let standby = self.standby.iter().take(MAX_NAMED).map(OwnStandby::to_string);
        let current = self.current.iter().take(MAX_NAMED);
        let current = current.map(|name| format!("the current copy of {name}"));
        let named = Vec::from_iter(standby.chain(current));
        match self.standby.len() + self.current.len() - named.len() {
            0 if named.is_empty() => f.write_str("no current or standby copy of a volume"),
            0 => f.write_str(&named.join(", ")),
            more => write!(f, "{} and {more} more", named.join(", ")),
        }
    }
}

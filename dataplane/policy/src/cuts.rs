//! The connections that a deployment would cut, as a manager reports them to its client.
use serde::{Deserialize, Serialize};
use std::fmt;

/// What a deployment would do to the open and recent connections.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Cuts {
    /// The connections that work now, and would not work afterwards.
    pub connections: Vec<Cut>,
    /// What could not be checked, such as a node that did not respond.
    pub gaps: Vec<String>,
    /// What the nodes' records cover, as in "open connections and the last 60 s". `None`: no change
    /// can cut a connection, so no node was asked.
    pub records: Option<String>,
}

/// The connections of one caller to one destination.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Cut {
    /// A service, a container, a guest or an outside client.
    pub caller: String,
    /// Its destination, as in `db:5432`.
    pub target: String,
    /// The number of open connections. 0: all have ended.
    pub open: u64,
    /// The change that cuts them.
    pub reason: String,
}

impl Cuts {
    /// Whether [`Cuts::lines`] are warnings, and not only say that nothing was found.
    pub fn is_warning(&self) -> bool {
        !self.connections.is_empty() || !self.gaps.is_empty()
    }

    /// The lines of the plan. There are none if no change can cut a connection.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = Vec::from_iter(self.connections.iter().map(Cut::to_string));
        lines.extend(self.gaps.iter().cloned());
        if let Some(records) = &self.records {
            let found = if self.is_warning() { "no other" } else { "no" };
            lines.push(format!(
                "{found} known connection would be cut; the records cover {records}"
            ));
        }
        lines
    }
}

impl fmt::Display for Cut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Cut { caller, target, open, reason } = self;
        match open {
            0 => write!(f, "{caller} had connections")?,
            1 => write!(f, "{caller} has 1 connection")?,
            _ => write!(f, "{caller} has {open} connections")?,
        }
        write!(f, " to {target}, which would be rejected: {reason}")
    }
}

//! The list of a volume's copies, and the steps that recover the volume from one of them.
use crate::Timestamp;
use serde::{Deserialize, Serialize};
use std::fmt;

/// What a copy is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CopyKind {
    /// The volume that tasks use or wait for.
    Current,
    /// A volume of the same name that tasks no longer use.
    #[default]
    Old,
    /// A volume of the same name that belongs to no single task.
    Local,
    /// A standby's copy.
    Standby,
    /// Content that was set aside as `NAME.standby-TIME` or `NAME.replaced-TIME`.
    Kept,
    /// A snapshot in the backup repository.
    Snapshot,
}

impl fmt::Display for CopyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            CopyKind::Current => "current",
            CopyKind::Old => "old",
            CopyKind::Local => "local",
            CopyKind::Standby => "standby",
            CopyKind::Kept => "kept",
            CopyKind::Snapshot => "snapshot",
        })
    }
}

/// One copy of a volume.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ListedCopy {
    /// Name of the volume.
    pub name: String,
    /// The value for `volume recover --from`.
    #[serde(rename = "ID")]
    pub id: String,
    /// What it is.
    pub kind: CopyKind,
    /// Host name of its node. Empty for a snapshot.
    pub node: String,
    /// Empty if the node was removed.
    #[serde(rename = "NodeID")]
    pub node_id: String,
    /// Its name among the node's volumes, or a snapshot's series. Empty for a standby.
    pub stored_as: String,
    /// The services that it is known to belong to.
    pub services: Vec<String>,
    /// A standby's copy or a snapshot has every write before this time. For other copies this is the
    /// time of the newest file, if the node was asked.
    #[serde(rename = "TimeNano")]
    pub time: Option<Timestamp>,
    /// Its [sequence number](crate::backups::SEQUENCE). A copy without one is compared by its time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sequence: Option<i64>,
    /// A wrong clock has written its time, so it cannot be compared with copies without a number.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub misdated: bool,
    /// Bytes, if known.
    pub size: Option<u64>,
    /// Why it cannot be used now.
    pub unavailable: Option<String>,
    /// Not 0 if tasks used this copy last, as far as its node knows. That outranks any time.
    pub generation: u64,
    /// An old copy that may have later writes than those from which the current copy continued.
    pub newer: bool,
}

impl fmt::Display for ListedCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            CopyKind::Snapshot if self.id.is_empty() => f.write_str("the last backup"),
            CopyKind::Snapshot => write!(f, "snapshot {}", self.id),
            CopyKind::Kept => write!(f, "volume {} on {}", self.stored_as, self.node),
            kind => write!(f, "the {kind} copy on {}", self.node),
        }
    }
}

/// The copies of one or all volumes.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct CopyList {
    /// By volume, the newest first.
    pub copies: Vec<ListedCopy>,
    /// Host names of nodes that are about to report further copies.
    pub awaited: Vec<String>,
}

impl CopyList {
    /// The newest available copy of a volume whose current copy is lost. `None` if none is lost.
    pub fn replacement(&self) -> Option<&ListedCopy> {
        let is_other_data = |copy: &ListedCopy| {
            self.in_use().any(|used| {
                used == copy || used.services.iter().any(|name| copy.services.contains(name))
            })
        };
        if !self.is_lost() {
            return None;
        }
        self.copies.iter().find(|copy| copy.unavailable.is_none() && !is_other_data(copy))
    }

    /// Whether tasks cannot continue on the copy that they had.
    pub fn is_lost(&self) -> bool {
        let current = self.copies.iter().filter(|copy| copy.kind == CopyKind::Current);
        self.in_use().count() < current.count().max(1)
    }

    /// Services that are pinned to different nodes each have their own copy under one name.
    fn in_use(&self) -> impl Iterator<Item = &ListedCopy> {
        self.copies.iter().filter(|copy| match copy.kind {
            CopyKind::Current => copy.unavailable.is_none() && copy.generation > 0,
            CopyKind::Local => copy.unavailable.is_none() && !copy.services.is_empty(),
            _ => false,
        })
    }
}

/// The response to a request for a recovery. Nothing has been changed yet.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Recovery {
    /// All copies of the volume.
    pub list: CopyList,
    /// Nodes and repositories that did not respond.
    pub warnings: Vec<String>,
    /// `None` if there is nothing to do, or an error.
    pub plan: Option<RecoveryPlan>,
    /// Why the volume cannot be recovered as requested.
    pub error: Option<String>,
}

/// How to recover from one copy.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RecoveryPlan {
    /// The chosen copy.
    pub source: ListedCopy,
    /// Kept volumes on the source's node that first get their original names back, in this order.
    pub reinstated: Vec<String>,
    /// The volumes whose copies on that node then become current. Empty for a standby and for a
    /// snapshot, since a takeover and a restore do that themselves.
    pub chosen: Vec<String>,
    /// What the operator should know before agreeing.
    pub warnings: Vec<String>,
}

//! A revision as people see it, without the values of its variables.
use super::RevisionNumber;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The content in `GET stacks/NAME/revisions/N`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct RevisionReport {
    /// The fields of each object, such as `service web`. A hidden value is `None`.
    pub objects: BTreeMap<String, BTreeMap<String, Option<String>>>,
    /// The host names of the nodes that had each piece of data.
    pub nodes: BTreeMap<String, BTreeSet<String>>,
    /// The revision that the changes start from.
    pub from: Option<RevisionNumber>,
    /// What has changed since then.
    pub changes: Vec<Difference>,
}

/// One change between two revisions.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Difference {
    /// Such as `service web`.
    pub object: String,
    /// Empty if the whole object was added or removed.
    pub field: String,
    /// What has happened to it.
    pub change: DifferenceKind,
    /// `None` if the value is absent or hidden.
    pub before: Option<String>,
    /// `None` if the value is absent or hidden.
    pub after: Option<String>,
}

/// What has happened to an object or a field.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DifferenceKind {
    /// Only the later revision has it.
    Added,
    /// Only the earlier revision has it.
    Removed,
    /// Its value differs.
    Changed,
}

impl DifferenceKind {
    /// `None` if the values are equal.
    pub fn of<T: PartialEq>(before: Option<T>, after: Option<T>) -> Option<DifferenceKind> {
        match (&before, &after) {
            _ if before == after => None,
            (None, _) => Some(DifferenceKind::Added),
            (_, None) => Some(DifferenceKind::Removed),
            _ => Some(DifferenceKind::Changed),
        }
    }

    /// The word that users see.
    pub fn as_str(self) -> &'static str {
        match self {
            DifferenceKind::Added => "added",
            DifferenceKind::Removed => "removed",
            DifferenceKind::Changed => "changed",
        }
    }
}

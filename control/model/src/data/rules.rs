//! What the managers say about a change to data. `control/decisions/src/volumes` has the rules.
use super::{DataId, NodeId};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt};

/// What a service's new specification would do to one piece of data.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Danger {
    /// The service's full name.
    pub service: String,
    /// The data.
    pub data: DataId,
    /// The nodes whose copies are concerned.
    pub nodes: BTreeSet<NodeId>,
    /// The rule that applies.
    pub kind: DangerKind,
    /// One line that names the data and what would happen.
    pub what: String,
    /// What helps with any client.
    pub remedy: String,
}

impl fmt::Display for Danger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.what, self.remedy)
    }
}

/// The rules about data.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "PascalCase")]
pub enum DangerKind {
    /// No task could run on a node with a copy. The leader rejects this.
    LeftBehind,
    /// The volume has one copy, and replicas on other nodes would get empty ones.
    Split,
    /// The volume has several copies, and further replicas may get empty ones.
    Growth,
    /// Tasks would wait, because the node with the current copy cannot take them.
    Waits,
    /// Another stack runs, or has run, the same program on the data.
    SameProgram {
        /// That stack.
        stack: String,
        /// Whether it has no service on the data any more.
        is_removed: bool,
    },
    /// Another stack writes the data with another program, which is harmless. Only 0.7.0 sends this.
    Shared,
}

/// A stack's request to delete its volumes.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub struct DeletionRequest {
    /// The stack.
    pub stack: String,
    /// The named volumes to delete. `None` stands for all that the stack has used.
    #[serde(default)]
    pub volumes: Option<BTreeSet<String>>,
    /// The [owners](super::AnonymousOwner) whose anonymous volumes are deleted too.
    #[serde(default)]
    pub owners: BTreeSet<String>,
}

/// What happens to one volume.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Deletion {
    /// The volume.
    pub volume: DataId,
    /// Its copies, in the order in which they are deleted.
    pub copies: Vec<CopyPlace>,
    /// Why none of them is deleted.
    pub kept: Option<Kept>,
}

/// The node of a copy.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct CopyPlace {
    /// Its id.
    pub node: NodeId,
    /// Its host name.
    pub hostname: String,
}

/// Why a stack's command does not delete a volume.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum Kept {
    /// No service of the stack has mounted it, or only as an external volume.
    #[error("it does not belong to this stack")]
    Foreign,
    /// It is a replaced copy or a former standby.
    #[error("it was set aside")]
    SetAside,
    /// This service of the same stack stays.
    #[error("{0} mounts it")]
    StaysMounted(String),
    /// It has backups or a standby.
    #[error("it has backups or a standby")]
    Protected,
    /// This service belongs to another stack, or to none.
    #[error("{0} mounts it")]
    Mounted(String),
    /// It now belongs to this other stack alone.
    #[error("it also belongs to the stack {0}")]
    LeftTo(String),
    /// This removed stack has declared it as external, and may still need it.
    #[error("the stack {0} has used it as an external volume, and has not run `down -v`")]
    UsedBy(String),
    /// A move is under way.
    #[error("it is being moved")]
    Moving,
    /// The node with this host name cannot delete its copy.
    #[error("{0} has a copy, and is down")]
    NodeDown(String),
    /// A node has not deleted its copy, for this reason. Other copies may be gone.
    #[error("{0}")]
    Failed(String),
}

impl Kept {
    /// Whether the user has asked for something that did not happen.
    pub fn is_failure(&self) -> bool {
        !matches!(self, Kept::Foreign | Kept::LeftTo(_) | Kept::SetAside | Kept::StaysMounted(_))
    }
}

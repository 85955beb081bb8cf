//! Moves of local volumes between nodes.
use crate::{Availability, Node, Timestamp};
use serde::{Deserialize, Serialize};
pub use shoal_labels::DRAIN_MOVES as DRAIN_MOVES_LABEL;

/// A move, as the node with the current copies has it. It ends when the claims pass to the other node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VolumeMove {
    /// The volumes, in order. Those of one task move together.
    pub volumes: Vec<String>,
    /// Id of the node that gets them. Empty if a drain has found none.
    pub to: String,
    /// Most bytes a second; 0 for no bound.
    pub bandwidth: u64,
    /// When it was asked for. It tells two moves of a volume apart.
    pub began: Timestamp,
    /// How far it is.
    pub phase: MovePhase,
}

/// How far a move is.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MovePhase {
    /// The volumes are copied while their tasks run.
    Copying,
    /// The tasks are stopped, and their successors wait for the rest of the copy.
    Switching,
    /// It was given up for this reason, and the volumes are where they were.
    Failed(String),
}

impl VolumeMove {
    /// Whether it has not failed.
    pub fn is_under_way(&self) -> bool {
        !matches!(self.phase, MovePhase::Failed(_))
    }

    /// Whether this is one of its volumes.
    pub fn has(&self, volume: &str) -> bool {
        self.volumes.iter().any(|name| name == volume)
    }
}

impl Node {
    /// The move of a volume away from this node.
    pub fn move_of(&self, volume: &str) -> Option<&VolumeMove> {
        self.volume_moves.iter().find(|one| one.has(volume))
    }

    /// Whether it is drained, and its volumes are to leave with their tasks.
    pub fn drains_volumes(&self) -> bool {
        self.availability == Availability::Drain
            && self.labels.get(DRAIN_MOVES_LABEL).is_some_and(|v| shoal_labels::is_true(v))
    }
}

/// A user's call about the volumes of the cluster. The answer is JSON.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VolumeCall {
    /// Lists the moves, as [`MoveStatus`].
    Moves,
    /// Begins a move, unless it is under way. Lists the moves.
    Move(MoveRequest),
    /// Ends the move of this volume, or forgets its failure. Lists the moves.
    Cancel(String),
    /// Takes a step of a conversion.
    Convert(Box<crate::data::ConversionStep>),
    /// Decides which of a stack's volumes may be deleted. Lists a [`crate::data::Deletion`] for each.
    Release(crate::data::DeletionRequest),
    /// Removes an old copy.
    RemoveCopy {
        /// Name of the volume.
        volume: String,
        /// Id of the node.
        node: String,
    },
}

/// What a user asks of a move.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct MoveRequest {
    /// Name of the volume.
    pub volume: String,
    /// Id of the node that has it. Needed only if several nodes have a current copy.
    pub from: Option<String>,
    /// Id of the node that gets it. `None`: the best one for its tasks.
    pub to: Option<String>,
    /// Most bytes a second; 0 for no bound.
    pub bandwidth: u64,
}

/// A move, as the API shows it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct MoveStatus {
    /// The volumes.
    pub volumes: Vec<String>,
    /// Host name of the node that has them.
    pub from: String,
    /// Host name of the node that gets them.
    pub to: String,
    /// `copying`, `switching` or `failed`.
    pub state: String,
    /// Number of the present pass, from 1; 0 before the first.
    pub pass: u32,
    /// Bytes that this pass has dealt with.
    pub done: u64,
    /// Bytes of the volumes.
    pub total: u64,
    /// Why it has failed, or why its last attempt was broken off.
    pub error: String,
}

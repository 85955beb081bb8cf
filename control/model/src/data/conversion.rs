//! The conversion of any data into a named volume on the same node.
use super::{DataId, NodeId};
use crate::RecordKind;
use serde::{Deserialize, Serialize};

/// By the new volume. A finished one stays until that volume is gone, or its source is used again.
pub const CONVERSIONS: RecordKind<Conversion> = RecordKind::new("volume-conversions");

/// Until it is finished, no task starts on its source or its volume.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Conversion {
    /// What is copied. It is never changed or deleted.
    pub source: DataId,
    /// The volume that gets the content.
    pub volume: DataId,
    /// The node that has both.
    pub node: NodeId,
    /// Version of the state when it began, which tells two attempts apart.
    pub began: u64,
    /// For an anonymous volume: its path in the container.
    pub target: Option<String>,
    /// Names of the services that mount the source, or were switched to the volume.
    pub services: Vec<String>,
    /// Whether the volume has the content, and the source is out of date.
    pub is_finished: bool,
}

/// The body of `POST /shoal/volume-conversions`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ConvertRequest {
    /// As in [`Conversion`].
    pub source: DataId,
    /// As in [`Conversion`].
    pub volume: DataId,
    /// The node with the source. Needed only if the cluster knows of none, or of several.
    pub node: Option<NodeId>,
}

/// What the leader is asked to do. It responds with the [`Conversion`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ConversionStep {
    /// Stops the source's tasks, and holds their successors.
    Begin(ConvertRequest),
    /// Gives the services the volume, which has the content now.
    Finish(Conversion),
    /// Lets the tasks start on the source again.
    Cancel(Conversion),
}

/// The response to a [`ConvertRequest`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Converted {
    /// Host name of the node.
    pub node: String,
    /// Names of the services that mount the volume instead of the source.
    pub services: Vec<String>,
    /// The volume with the former content of the new one, if it had any.
    pub replaced: Option<String>,
    /// Whether an earlier request has done all the work.
    pub was_finished: bool,
}

//! The protection that volumes keep when their service is removed or stops mounting them.
use crate::{
    RecordKind,
    data::{DataId, NodeId},
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// By `VOLUME@SERVICE`.
pub const PROTECTIONS: RecordKind<Protection> = RecordKind::new("protected-volumes");

/// What one service's labels last asked for one volume.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Protection {
    /// The protected data.
    pub volume: DataId,
    /// The node of a host path. Versions up to 0.5.0 wrote none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// Name of the service, which may have been removed.
    pub service: String,
    /// The service's standby and backup labels.
    pub labels: BTreeMap<String, String>,
    /// The services that shared the volume, and set a label to `none` to leave its protection to
    /// `service`. Their labels do not end it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub sharers: BTreeSet<String>,
}

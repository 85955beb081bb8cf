//! The protection that volumes keep when their service is removed or stops mounting them.
use crate::RecordKind;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// By `VOLUME@SERVICE`.
pub const PROTECTIONS: RecordKind<Protection> = RecordKind::new("protected-volumes");

/// What one service's labels last asked for one volume.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Protection {
    /// Name of the volume, or a host path.
    pub volume: String,
    /// Name of the service, which may have been removed.
    pub service: String,
    /// The service's standby and backup labels.
    pub labels: BTreeMap<String, String>,
}

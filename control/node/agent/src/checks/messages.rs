//! The messages between a node and a relay, as JSON. Pure.
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use shoal_model::checks::ResultReport;
use shoal_rpc::Json;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tonic::Status;

const BATCH_PAUSE_PER_NODE: Duration = Duration::from_millis(1);
/// A relay's pause and a receiver's together stay below [`super::SPREAD_TIME`].
const MAX_BATCH_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ToRelay {
    pub(super) is_ping: bool,
    /// The sender's results: at first, and after each change.
    pub(super) report: Option<ResultReport>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct FromRelay {
    pub(super) is_pong: bool,
    pub(super) changes: Changes,
}

/// By node ID. `None`: that node's link has ended.
pub(super) type Changes = BTreeMap<String, Option<Relayed>>;

/// What a relay knows of a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Relayed {
    pub(super) report: Arc<ResultReport>,
    /// Whether the node's pings are late, so that it may have newer results or be dead.
    pub(super) is_late: bool,
}

/// Why the link between a node and a relay has ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
    #[error("the other end has closed the stream")]
    Closed,
    #[error("the other end is silent")]
    Silent,
    #[error("the node has opened another stream")]
    Replaced,
    #[error("this node no longer runs checks")]
    ChecksEnded,
    #[error("a report has too many tasks, or too long a task ID")]
    Oversized,
    #[error("the stream has failed")]
    Failed(#[from] Status),
    #[error("a message is malformed")]
    Malformed(#[from] serde_json::Error),
}

pub(super) fn encode(message: &impl Serialize) -> Json {
    Json { json: serde_json::to_vec(message).expect("all keys are strings") }
}

/// Decodes the next item of a stream.
pub(super) fn decode<T: DeserializeOwned>(
    item: Option<Result<Json, Status>>,
) -> Result<T, LinkError> {
    Ok(serde_json::from_slice(&item.ok_or(LinkError::Closed)??.json)?)
}

/// How long further changes are collected after one was passed on. The first one never waits.
pub(super) fn batch_pause(nodes: usize) -> Duration {
    BATCH_PAUSE_PER_NODE.mul_f64(nodes as f64).min(MAX_BATCH_PAUSE)
}

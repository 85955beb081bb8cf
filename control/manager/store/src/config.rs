//! Configuration of a store.

use crate::{error::StoreError, keys::Keys, types::ManagerId};
use std::path::PathBuf;
use tokio::runtime::Handle;

/// Configuration of a store.
#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// Its own directory.
    pub dir: PathBuf,
    /// This manager's node id.
    pub node_id: String,
    /// The data key, which encrypts the files.
    pub keys: Keys,
    /// Log entries between two snapshots, unless the cluster's specification sets it.
    pub snapshot_interval: u64,
    /// Log entries kept behind a snapshot, unless the cluster's specification sets it.
    pub snapshot_keep: u64,
    /// The runtime for the store's tasks; by default the caller's. In one of its own, Raft does not
    /// wait behind the caller's other work.
    pub runtime: Option<Handle>,
}

impl StoreConfig {
    /// With Docker's intervals: a snapshot every 10,000 entries, and 500 entries kept behind it.
    /// The data key is in the directory, in `data.key`.
    pub fn new(dir: impl Into<PathBuf>, node_id: impl Into<String>) -> StoreConfig {
        let dir = dir.into();
        let keys = Keys::new(dir.join("data.key"));
        StoreConfig {
            dir,
            keys,
            node_id: node_id.into(),
            snapshot_interval: 10_000,
            snapshot_keep: 500,
            runtime: None,
        }
    }

    pub(crate) fn manager_id(&self) -> Result<ManagerId, StoreError> {
        match ManagerId::try_from(self.node_id.clone()) {
            Ok(id) if id != ManagerId::default() => Ok(id),
            Ok(_) => Err(StoreError::NodeId(String::new())),
            Err(error) => Err(StoreError::NodeId(error.0)),
        }
    }
}

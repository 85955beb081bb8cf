//! A store and its objects for tests.
use shoal_model::{Availability, Meta, Node, NodeOverlay, NodeState, NodeStatus, Role};
use shoal_store::{NoTransport, Store, StoreConfig};
use std::{collections::BTreeMap, sync::Arc};
use tempfile::TempDir;

/// The empty store of a cluster's only manager, and its directory.
pub(crate) async fn new_store() -> (TempDir, Store) {
    let dir = tempfile::tempdir().unwrap();
    let config = StoreConfig::new(dir.path().join("raft"), "manager1");
    let store = Store::bootstrap(config, "127.0.0.1:2377", Arc::new(NoTransport)).await.unwrap();
    (dir, store)
}

/// A ready worker.
pub(crate) fn node(id: &str) -> Node {
    Node {
        id: id.to_owned(),
        meta: Meta::default(),
        name: String::new(),
        labels: BTreeMap::new(),
        role: Role::Worker,
        availability: Availability::Active,
        description: None,
        status: NodeStatus { state: NodeState::Ready, message: String::new(), addr: String::new() },
        manager_addr: None,
        overlay: NodeOverlay { public_key: None, endpoint: None, address: None },
        down_since: None,
        grace: None,
        volume_claims: Vec::new(),
        volume_moves: Vec::new(),
        site: None,
        attachments: vec![],
        tls: None,
    }
}

//! A store and its objects for tests.
use shoal_model::{Node, NodeState};
use shoal_store::{NoTransport, Store, StoreConfig};
use std::sync::Arc;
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
    Node::new(id.to_owned(), NodeState::Ready)
}

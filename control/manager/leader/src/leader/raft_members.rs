//! Removes nodes from the Raft cluster that are no managers according to the state.
//!
//! A demotion has three steps:
//!
//! 1. The state gives the node the role worker.
//! 2. The node is removed from the Raft cluster.
//! 3. Its manager address is removed from the state.
//!
//! A new leader can continue with any of them. The node receives its new role only after the last
//! step, because its vote may be needed for the second.
use crate::{edit, error::chain, raft::for_distance};
use shoal_model::{Role, State};
use shoal_store::Store;
use std::{collections::BTreeSet, time::Duration};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// Timeout for the removal of one manager. It is tried again after that.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause after each round.
const DEBOUNCE: Duration = Duration::from_millis(20);

/// Pause after a failure.
const RETRY: Duration = Duration::from_millis(500);

/// The Raft membership reconciler.
#[derive(Clone)]
pub(crate) struct RaftMembers {
    pub(crate) store: Store,
    /// Id of the leader, which is this manager.
    pub(crate) node_id: String,
}

impl RaftMembers {
    /// Runs until `stop`.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let mut versions = self.store.watch();
        // The input of the last round that found no node to remove. The nodes are read again only
        // when this input has changed.
        let mut settled = None;
        loop {
            versions.borrow_and_update();
            let members: BTreeSet<String> =
                self.store.members().into_iter().map(|m| m.node_id).collect();
            let mut pause = None;
            let (seen, surplus) = self.store.read(|state| {
                let seen = Some((state.nodes_version(), state.cluster.is_some(), members.clone()));
                let surplus = if seen == settled { Vec::new() } else { surplus(state, &members) };
                (seen, surplus)
            });
            settled = seen.filter(|_| surplus.is_empty());
            for id in surplus {
                tokio::select! {
                    () = stop.cancelled() => return,
                    removed = remove(&self.store, &self.node_id, &id) => if let Err(error) = removed {
                        tracing::warn!(
                            node = id, error,
                            "cannot remove the manager from the Raft cluster; trying again"
                        );
                        pause = Some(RETRY);
                    }
                }
            }
            let retry = async {
                match pause {
                    Some(pause) => tokio::time::sleep(pause).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(DEBOUNCE) => {}
            }
            tokio::select! {
                () = stop.cancelled() => return,
                () = retry => {}
                changed = versions.changed() => if changed.is_err() { return },
            }
        }
    }
}

/// Raft members that are no managers according to the state, and nodes whose demotion is not
/// complete.
fn surplus(state: &State, members: &BTreeSet<String>) -> Vec<String> {
    if state.cluster.is_none() {
        return Vec::new();
    }
    let manages = |id: &String| state.nodes.get(id).is_some_and(|n| n.role == Role::Manager);
    let demoted = state.nodes.values().filter(|n| n.role == Role::Worker);
    let demoted = demoted.filter(|n| n.manager_addr.is_some()).map(|n| n.id.clone());
    let mut all: BTreeSet<String> = members.iter().filter(|id| !manages(id)).cloned().collect();
    all.extend(demoted);
    // The last member stays, whatever the state says: without it there is no cluster.
    if members.iter().all(|id| all.contains(id)) {
        return Vec::new();
    }
    all.into_iter().collect()
}

/// Removes a manager from the Raft cluster, and then its address from the state. `leader` is the id
/// of this manager's node. If that node itself is to be removed, it transfers leadership, and the
/// next leader removes it.
pub(crate) async fn remove(store: &Store, leader: &str, id: &str) -> Result<(), String> {
    if id == leader {
        return store.transfer_leadership().await.map(drop).map_err(|e| chain(&e));
    }
    if store.members().iter().any(|m| m.node_id == id) {
        tracing::info!(node = id, "removing the manager from the Raft cluster");
        let removed = timeout(for_distance(store, REMOVAL_TIMEOUT), store.remove_member(id)).await;
        removed.map_err(|_| "no response in time")?.map_err(|e| chain(&e))?;
    }
    edit::node(store, id, |node| {
        if node.role == Role::Worker {
            node.manager_addr = None;
        }
    })
    .await
    .map_err(|e| chain(&e))
}

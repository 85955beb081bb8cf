//! Changes and removes nodes.
use crate::{Manager, clock, cluster::node_validity, edit, error::from_store};
use shoal_common::boxed;
use shoal_decisions::calls;
use shoal_model::{
    ControlError, Role, State,
    docker::{self, NodeSpecRoleEnum as AskedRole},
};
use std::time::Duration;

/// How long the removal of a node waits for the end of its demotion.
const DEMOTION_TIME: Duration = Duration::from_secs(5);

impl Manager {
    /// Changes name, labels, availability and role of a node. `version` is the version that the
    /// user read. A promoted or demoted node receives its new role in its session.
    /// [`RaftMembers`](crate::leader::raft_members::RaftMembers) removes the vote of a demoted
    /// node.
    #[boxed]
    pub async fn update_node(
        &self,
        id: &str,
        version: u64,
        spec: docker::NodeSpec,
    ) -> Result<(), ControlError> {
        if spec.role == Some(AskedRole::MANAGER) {
            self.check_reachable_as_manager(id).await?;
        }
        let demoted = self.store().read(|state| {
            let role = state.nodes.get(id).map(|n| n.role);
            role == Some(Role::Manager) && spec.role == Some(AskedRole::WORKER)
        });
        let _demoting = match demoted {
            true => Some(self.0.demoting.lock().await),
            false => None,
        };
        let changes = self.store().read(|state| calls::update_node(state, id, version, &spec))?;
        if demoted {
            self.check_quorum_without(id)?;
        }
        self.store().propose(changes).await.map_err(from_store).map(drop)
    }

    /// Removes a node from the cluster. A ready node is removed only with `force`. All managers
    /// refuse the node's certificate from then on.
    #[boxed]
    pub async fn remove_node(&self, id: &str, force: bool) -> Result<(), ControlError> {
        // A manager that was just demoted has its vote for a moment longer.
        let is_demoted = |state: &State| {
            state.nodes.get(id).is_some_and(|n| n.role == Role::Worker && n.manager_addr.is_some())
        };
        let mut changes = self.store().watch();
        let demotion =
            async { while self.store().read(is_demoted) && changes.changed().await.is_ok() {} };
        let _ = tokio::time::timeout(DEMOTION_TIME, demotion).await;
        self.store().read(|state| calls::check_node_removal(state, id, force))?;
        // The node's session notices the removal and ends with that reason.
        let removed = edit::change(self.store(), |state| {
            let node = state.nodes.get(id)?;
            // The node may have been promoted meanwhile. Then its vote has to be removed first.
            (node.role == Role::Worker)
                .then(|| calls::remove_node(state, id, clock::now(), node_validity))
        });
        removed.await.map_err(from_store)
    }
}

//! Changes and removes nodes.
use crate::{
    Manager, clock,
    cluster::node_validity,
    edit,
    error::{from_store, not_found, out_of_sequence, refuse},
    leader::format::check_promotion,
};
use shoal_common::boxed;
use shoal_model::{
    Availability, Change, ControlError, ErrorKind, NodeState, Object, ObjectKind, Role, State,
    Timestamp,
    docker::{self, NodeSpecAvailabilityEnum as AskedAvailability, NodeSpecRoleEnum as AskedRole},
};
use std::time::Duration;

/// Maximum number of removed nodes that the state lists. Beyond it, the nodes whose certificates
/// expire first are dropped from the list. The leader still refuses them, because they are not
/// among its nodes.
const MAX_REMOVED: usize = 5_000;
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
        let demoted = self.store().read(|state| {
            let role = state.nodes.get(id).map(|n| n.role);
            role == Some(Role::Manager) && spec.role == Some(AskedRole::WORKER)
        });
        let _demoting = match demoted {
            true => Some(self.0.demoting.lock().await),
            false => None,
        };
        let node = self.store().read(|state| {
            let present = state.nodes.get(id).ok_or_else(|| not_found(ObjectKind::Node, id))?;
            if present.meta.version != version {
                return Err(out_of_sequence());
            }
            let mut node = present.clone();
            node.role = match (spec.role, present.role) {
                // Without any manager, none of the demotions can be completed.
                (Some(AskedRole::MANAGER), Role::Worker)
                    if present.manager_addr.is_some()
                        && state.managers().any(|node| node.role == Role::Manager) =>
                {
                    let text = format!("node {id} is being demoted; try again when it is a worker");
                    return Err(refuse(ErrorKind::FailedPrecondition, text));
                }
                (Some(AskedRole::MANAGER), _) => {
                    check_promotion(state, present)?;
                    Role::Manager
                }
                (Some(AskedRole::WORKER), _) => Role::Worker,
                (None | Some(AskedRole::EMPTY), role) => role,
            };
            node.availability = match spec.availability {
                None | Some(AskedAvailability::EMPTY) => present.availability,
                Some(AskedAvailability::ACTIVE) => Availability::Active,
                Some(AskedAvailability::PAUSE) => Availability::Pause,
                Some(AskedAvailability::DRAIN) => Availability::Drain,
            };
            node.name = spec.name.clone().unwrap_or_default();
            node.labels = spec.labels.clone().unwrap_or_default().into_iter().collect();
            Ok(node)
        })?;
        if demoted {
            self.check_quorum_without(id)?;
        }
        let change = Change::Put(Object::Node(Box::new(node)));
        self.store().propose(vec![change]).await.map_err(from_store).map(drop)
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
        self.store().read(|state| {
            let node = state.nodes.get(id).ok_or_else(|| not_found(ObjectKind::Node, id))?;
            if node.role == Role::Manager || node.manager_addr.is_some() {
                let text = format!(
                    "node {id} is a cluster manager and is a member of the raft cluster. It must be demoted to worker before removal"
                );
                return Err(refuse(ErrorKind::FailedPrecondition, text));
            }
            // A node in any other state may be removed, for example `unknown` after a change of the
            // leader. This is SwarmKit's rule, with its text.
            if node.status.state == NodeState::Ready && !force {
                let text = format!("node {id} is not down and can't be removed");
                return Err(refuse(ErrorKind::FailedPrecondition, text));
            }
            Ok(())
        })?;
        // The node's session notices the removal and ends with that reason.
        let removed = edit::change(self.store(), |state| {
            let node = state.nodes.get(id)?;
            // The node may have been promoted meanwhile. Then its vote has to be removed first.
            (node.role == Role::Worker).then(|| removal(state, id, clock::now()))
        });
        removed.await.map_err(from_store)
    }
}

/// Deletes a node and adds it to the list of removed ones, whose certificates are refused.
fn removal(state: &State, id: &str, now: Timestamp) -> Vec<Change> {
    let mut changes = vec![Change::Delete(ObjectKind::Node, id.to_owned())];
    if let Some(mut cluster) = state.cluster.clone() {
        let ends = now.after(node_validity(&cluster.spec));
        cluster.removed_nodes.retain(|_, ends| *ends > now);
        while cluster.removed_nodes.len() >= MAX_REMOVED {
            let first = cluster.removed_nodes.iter().min_by_key(|(_, ends)| **ends);
            let Some(first) = first.map(|(id, _)| id.clone()) else { break };
            cluster.removed_nodes.remove(&first);
        }
        cluster.removed_nodes.insert(id.to_owned(), ends);
        if let Some(node) = state.nodes.get(id) {
            shoal_decisions::strand_volumes(&mut cluster, node);
        }
        changes.push(Change::Put(Object::Cluster(Box::new(cluster))));
    }
    changes
}

//! Calls on nodes.
use super::{not_found, out_of_sequence, refuse};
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

/// Changes a node's name, labels, availability and role. `version` is the version that the user read.
pub fn update_node(
    state: &State,
    id: &str,
    version: u64,
    spec: &docker::NodeSpec,
) -> Result<Vec<Change>, ControlError> {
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
        (Some(AskedRole::MANAGER), _) => Role::Manager,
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
    Ok(vec![Change::Put(Object::Node(Box::new(node)))])
}

/// Rejects the removal of a manager, and without `force` the removal of a ready node.
pub fn check_node_removal(state: &State, id: &str, force: bool) -> Result<(), ControlError> {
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
    if let Some(users) = crate::exits::users_of_node(state, id).filter(|_| !force) {
        let text = format!(
            "node {id} is the exit of {users}: change the label {} first, or add --force",
            shoal_labels::EGRESS_VIA
        );
        return Err(refuse(ErrorKind::FailedPrecondition, text));
    }
    if crate::too_old::is_too_old(node) && node.is_alive() && !force {
        let text = format!(
            "node {id} is too old for this cluster, and its containers still run: upgrade it, or \
             stop them and add --force"
        );
        return Err(refuse(ErrorKind::FailedPrecondition, text));
    }
    Ok(())
}

/// Deletes a node and adds it to the list of removed ones, whose certificates are refused.
/// `node_validity` returns how long a node's certificate is valid.
pub fn remove_node(
    state: &State,
    id: &str,
    now: Timestamp,
    node_validity: impl FnOnce(&docker::SwarmSpec) -> Duration,
) -> Vec<Change> {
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
            crate::strand_volumes(&mut cluster, node);
        }
        changes.push(Change::Put(Object::Cluster(Box::new(cluster))));
    }
    changes
}

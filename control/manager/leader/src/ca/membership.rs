//! Checks before every call whether the caller is a member of the cluster, according to the state.
//!
//! Only the leader knows the newest state. A manager whose state is behind must not refuse the
//! manager that sends it the missing entries. So it returns [`MembershipStatus::Unknown`] where its
//! state may be outdated. Removed nodes are in a list in the state itself: every manager that has
//! applied the removal refuses them, even if its state is behind.
use crate::manager::Shared;
use shoal_identity::{Members, MembershipStatus};
use shoal_model::{Role, State, manager_timeout, max_reconnect_interval};
use std::time::Duration;

impl Members for Shared {
    fn membership_status(&self, node_id: &str) -> MembershipStatus {
        let leads = self.term.borrow().is_some();
        let leader = self.leader();
        self.store.read(|state| membership_status(state, node_id, leads, leader.as_deref()))
    }

    fn connect_timeout(&self) -> Duration {
        manager_timeout(max_reconnect_interval(self.store.read(|state| state.nodes.len())))
    }
}

/// `leads`: whether this manager is the leader and has applied all entries from before its term.
/// `leader`: the leader's node id, as far as this manager knows.
fn membership_status(
    state: &State,
    node: &str,
    leads: bool,
    leader: Option<&str>,
) -> MembershipStatus {
    if state.cluster.as_ref().is_some_and(|c| c.removed_nodes.contains_key(node)) {
        return MembershipStatus::Removed;
    }
    match state.nodes.get(node).map(|n| n.role) {
        Some(Role::Manager) => MembershipStatus::Member(Role::Manager),
        // If no leader is known, or this node is the leader, the node's promotion may not be
        // applied here yet.
        Some(Role::Worker) if leader.is_some_and(|leader| leader != node) => {
            MembershipStatus::Member(Role::Worker)
        }
        Some(Role::Worker) => MembershipStatus::Unknown,
        None if leads => MembershipStatus::Removed,
        None => MembershipStatus::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{InitRequest, ManagerConfig, cluster};
    use shoal_model::{Change, Object, Timestamp};

    fn state() -> (State, String) {
        let config = ManagerConfig {
            state_dir: "/nowhere".into(),
            listen: "127.0.0.1:0".parse().unwrap(),
            advertise: "127.0.0.1:2377".parse().unwrap(),
            unlock_key: None,
            routes: Default::default(),
            dialer: Default::default(),
            relay: Default::default(),
            api_host: String::new(),
            features: Vec::new(),
        };
        let new = cluster::create(&config, InitRequest::default()).unwrap();
        let mut state = State::default();
        state.apply(1, Timestamp(1), new.changes).unwrap();
        let manager = state.nodes.keys().next().unwrap().clone();
        let mut worker = state.nodes[&manager].clone();
        (worker.id, worker.role) = ("worker".to_owned(), Role::Worker);
        worker.meta = Default::default();
        let mut cluster = state.cluster.clone().unwrap();
        cluster.removed_nodes.insert("removed".to_owned(), Timestamp(9));
        let changes = [Object::Node(Box::new(worker)), Object::Cluster(Box::new(cluster))];
        state.apply(2, Timestamp(2), changes.into_iter().map(Change::Put).collect()).unwrap();
        (state, manager)
    }

    #[test]
    fn a_manager_answers_only_what_its_state_can_tell() {
        let (state, manager) = state();
        let (worker, unknown) = (MembershipStatus::Member(Role::Worker), MembershipStatus::Unknown);
        let known = MembershipStatus::Member(Role::Manager);
        // Node; the answers of a leader, a follower, a manager without a leader, and one whose
        // leader is the node.
        let table = [
            (manager.as_str(), [known; 4]),
            ("worker", [worker, worker, unknown, unknown]),
            ("absent", [MembershipStatus::Removed, unknown, unknown, unknown]),
            ("removed", [MembershipStatus::Removed; 4]),
        ];
        for (node, expected) in table {
            let seen =
                [(true, Some("me")), (false, Some("other")), (false, None), (false, Some(node))]
                    .map(|(leads, leader)| membership_status(&state, node, leads, leader));
            assert_eq!(seen, expected, "{node}");
        }
    }
}

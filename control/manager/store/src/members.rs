//! The cluster's managers: listing, adding and removing them.
//!
//! The leader makes the changes, one at a time. A new manager is a learner first, and becomes a
//! voter once it has the log, so that a slow one never delays writes.

use crate::{
    Store,
    error::StoreError,
    leadership::Metrics,
    types::{Batch, ManagerId, Peer},
};
use openraft::ChangeMembers;
use shoal_common::boxed;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Timeout for replicating the state to a new manager.
/// After that the call fails, and the manager stays a learner.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);

/// Log entries that a learner may lack when it becomes a voter. openraft's replication supplies
/// them.
const MAX_LAG: u64 = 100;

/// A manager.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// Its node id.
    pub node_id: String,
    /// Where its store is reached, host and port.
    pub addr: String,
    /// Whether it counts for the quorum. A learner does not.
    pub voter: bool,
    /// Whether it leads.
    pub leader: bool,
    /// On the leader: whether it has answered recently. On other managers: whether it is this
    /// manager or the leader.
    pub reachable: bool,
}

impl Store {
    /// The managers, in order of node id.
    pub fn members(&self) -> Vec<Member> {
        let metrics = self.raft().metrics().borrow().clone();
        let leadership = self.leadership().borrow().clone();
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<ManagerId> = membership.voter_ids().collect();
        let members = membership.nodes().map(|(id, peer)| {
            let node_id = String::from(*id);
            let leader = leadership.leader.as_ref() == Some(&node_id);
            Member {
                addr: peer.addr.clone(),
                voter: voters.contains(id),
                leader,
                reachable: leader || *id == metrics.id || self.contacts().is_reachable(*id),
                node_id,
            }
        });
        members.collect()
    }

    /// The leader, if there is one.
    pub fn leader(&self) -> Option<Member> {
        self.members().into_iter().find(|member| member.leader)
    }

    /// Adds a manager: first as a learner, then, once it has the log, as a voter. Its store must
    /// run ([`Store::join`]). For an existing voter only the address is changed.
    #[boxed]
    pub async fn add_member(&self, node_id: &str, addr: &str) -> Result<(), StoreError> {
        let id = manager_id(node_id)?;
        let _one = self.membership_lock().await;
        self.must_lead()?;
        self.set_addr(id, addr).await?;
        if self.metrics().membership_config.membership().voter_ids().any(|voter| voter == id) {
            return self.wait_until_committed().await;
        }
        let caught_up = |metrics: &Metrics| {
            let has = metrics.replication.as_ref().and_then(|r| r.get(&id).copied().flatten());
            has.is_some_and(|has| has.index + MAX_LAG >= metrics.last_log_index.unwrap_or(0))
        };
        let wait = self.raft().wait(Some(CATCH_UP_TIMEOUT));
        let waited = wait.metrics(
            |metrics| caught_up(metrics) || metrics.replication.is_none(),
            "the new manager has the log",
        );
        let metrics = waited.await.map_err(|_| StoreError::NotCaughtUp {
            node_id: node_id.to_owned(),
            addr: addr.to_owned(),
            timeout: CATCH_UP_TIMEOUT,
        })?;
        if !caught_up(&metrics) {
            return Err(self.not_leader());
        }
        self.change(ChangeMembers::AddVoterIds(BTreeSet::from([id]))).await
    }

    /// Removes a manager. Refused for the last one, and if more than half of the remaining managers
    /// could not be reached.
    #[boxed]
    pub async fn remove_member(&self, node_id: &str) -> Result<(), StoreError> {
        let id = manager_id(node_id)?;
        let _one = self.membership_lock().await;
        self.must_lead()?;
        let members = self.members();
        let Some(leaving) = members.iter().find(|member| member.node_id == node_id) else {
            // The caller may delete that manager's store next, so the removal must be committed.
            return self.wait_until_committed().await;
        };
        if leaving.voter {
            check_removal(&members, node_id)?;
            self.change(ChangeMembers::RemoveVoters(BTreeSet::from([id]))).await?;
        } else {
            self.change(ChangeMembers::RemoveNodes(BTreeSet::from([id]))).await?;
        }
        self.contacts().forget(id);
        Ok(())
    }

    /// Returns the error with which [`Store::remove_member`] would refuse after the removal of
    /// `others`.
    pub fn check_removal(&self, node_id: &str, others: &[String]) -> Result<(), StoreError> {
        let mut members = self.members();
        members.retain(|member| member.node_id == node_id || !others.contains(&member.node_id));
        match members.iter().any(|member| member.node_id == node_id && member.voter) {
            true => check_removal(&members, node_id),
            false => Ok(()),
        }
    }

    /// Changes a manager's address.
    #[boxed]
    pub async fn update_addr(&self, node_id: &str, addr: &str) -> Result<(), StoreError> {
        let id = manager_id(node_id)?;
        let _one = self.membership_lock().await;
        self.must_lead()?;
        if !self.members().iter().any(|member| member.node_id == node_id) {
            return Err(StoreError::NoMember { node_id: node_id.to_owned() });
        }
        self.set_addr(id, addr).await
    }

    async fn set_addr(&self, id: ManagerId, addr: &str) -> Result<(), StoreError> {
        let present = self.metrics().membership_config.membership().get_node(&id).cloned();
        let peer = Peer { addr: addr.to_owned() };
        let nodes = BTreeMap::from([(id, peer.clone())]);
        match present {
            Some(present) if present == peer => Ok(()),
            Some(_) => self.change(ChangeMembers::SetNodes(nodes)).await,
            None => self.change(ChangeMembers::AddNodes(nodes)).await,
        }
    }

    /// Completes a membership change that an earlier leader began.
    pub(crate) async fn complete_membership_change(&self) -> Result<(), StoreError> {
        if self.metrics().membership_config.membership().get_joint_config().len() < 2 {
            return Ok(());
        }
        self.change(ChangeMembers::AddVoterIds(BTreeSet::new())).await
    }

    /// Returns when the present membership is committed. An earlier caller may have requested the
    /// change without waiting for it, and a leader uses a membership as soon as it is in its log.
    async fn wait_until_committed(&self) -> Result<(), StoreError> {
        self.complete_membership_change().await?;
        let committed = self.raft().with_raft_state(|state| {
            let membership = &state.membership_state;
            membership.committed().log_id() == membership.effective().log_id()
        });
        if !committed.await? {
            // Any later entry that is committed commits the membership, too.
            self.while_leading(self.raft().client_write(Batch::new(&[] as &[&[u8]]))).await?;
        }
        Ok(())
    }

    async fn change(&self, change: ChangeMembers<ManagerId, Peer>) -> Result<(), StoreError> {
        // A removed voter is removed completely; a node whose address changes keeps its role.
        let retain = !matches!(change, ChangeMembers::RemoveVoters(_));
        self.while_leading(self.raft().change_membership(change, retain)).await?;
        Ok(())
    }

    fn metrics(&self) -> Metrics {
        self.raft().metrics().borrow().clone()
    }
}

fn manager_id(node_id: &str) -> Result<ManagerId, StoreError> {
    match ManagerId::try_from(node_id.to_owned()) {
        Ok(id) if id != ManagerId::default() => Ok(id),
        _ => Err(StoreError::NodeId(node_id.to_owned())),
    }
}

/// Refuses a removal unless more than half of the remaining voters are reachable: without them
/// nothing could be decided.
fn check_removal(members: &[Member], leaving: &str) -> Result<(), StoreError> {
    let staying: Vec<&Member> =
        members.iter().filter(|member| member.voter && member.node_id != leaving).collect();
    if staying.is_empty() {
        return Err(StoreError::LastManager);
    }
    let reachable = staying.iter().filter(|member| member.reachable).count();
    match 2 * reachable > staying.len() {
        true => Ok(()),
        false => Err(StoreError::QuorumLoss { reachable, voters: staying.len() }),
    }
}

//! Leadership transfer, so that a planned restart interrupts less than an election does.
//!
//! openraft 0.9 cannot transfer leadership. So the leader accepts no more proposals, waits until
//! another manager has its whole log, stops its heartbeats for a lease, and asks that manager to
//! call an election at once.

use crate::{
    Store,
    error::StoreError,
    pace::MIN_LEASE,
    transport::RaftCall,
    types::{ManagerId, Vote},
    wire,
};
use serde::{Deserialize, Serialize};
use shoal_common::boxed;
use std::{sync::atomic::Ordering, time::Duration};

/// Timeout for replicating the end of the log to the successor, and for its answer.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for the election.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// Round trips that are added to each of these timeouts.
const ROUND_TRIPS: u32 = 8;

/// Added to the lease, because clocks and timers are not exact.
const MARGIN: Duration = Duration::from_millis(20);

/// The leader asks a follower to call an election.
#[derive(Serialize, Deserialize)]
pub(crate) struct TransferLeadership {
    pub(crate) vote: Vote,
}

impl Store {
    /// Transfers leadership to the reachable manager with the longest log, and returns its node id.
    /// Proposals made meanwhile wait, and then fail because another manager leads. A leader that is
    /// to be removed calls this first; the new leader then removes it.
    #[boxed]
    pub async fn transfer_leadership(&self) -> Result<String, StoreError> {
        let _one = self.membership_lock().await;
        self.must_lead()?;
        let _pause = HeartbeatPause::new(self);
        let (id, addr) = self.successor().await?;
        // The last entry's commit index is still to be sent, and renews the lease.
        tokio::time::sleep(MIN_LEASE + MARGIN + self.round_trip()).await;
        let far = self.round_trip() * ROUND_TRIPS;
        let vote = self.raft().metrics().borrow().vote;
        let request = wire::encode(&TransferLeadership { vote }).map_err(StoreError::raft)?;
        let call = self.network().call(id, &addr, RaftCall::TransferLeadership, request);
        match tokio::time::timeout(REPLICATION_TIMEOUT + far, call).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => return Err(StoreError::raft(error)),
            Err(_) => return Err(StoreError::NoSuccessor),
        }
        let mut leadership = self.leadership();
        let own = self.node_id();
        let other =
            leadership.wait_for(|now| !now.ours && now.leader.as_ref().is_some_and(|l| *l != own));
        match tokio::time::timeout(ELECTION_TIMEOUT + far, other).await {
            Ok(Ok(now)) => Ok(now.leader.clone().unwrap_or_default()),
            _ => Err(StoreError::NoSuccessor),
        }
    }

    /// The reachable voter with the longest log, once it has the whole log.
    async fn successor(&self) -> Result<(ManagerId, String), StoreError> {
        let metrics = self.raft().metrics();
        let own = metrics.borrow().id;
        let best = {
            let metrics = metrics.borrow();
            let membership = metrics.membership_config.membership();
            let matched = |id: &ManagerId| {
                metrics.replication.as_ref().and_then(|r| r.get(id).copied().flatten())
            };
            let voters = membership.voter_ids().filter(|id| *id != own);
            let reachable = voters.filter(|id| self.contacts().is_reachable(*id));
            let best = reachable.max_by_key(matched);
            best.and_then(|id| Some((id, membership.get_node(&id)?.addr.clone())))
        };
        let (id, addr) = best.ok_or(StoreError::NoSuccessor)?;
        let wait = self.raft().wait(Some(REPLICATION_TIMEOUT + self.round_trip() * ROUND_TRIPS));
        let complete = wait.metrics(
            |metrics| {
                let matched =
                    metrics.replication.as_ref().and_then(|r| r.get(&id).copied().flatten());
                matched.map(|id| id.index) == metrics.last_log_index
            },
            "the successor has the log",
        );
        complete.await.map_err(|_| StoreError::NoSuccessor)?;
        Ok((id, addr))
    }
}

/// Stops proposals and heartbeats until it is dropped.
struct HeartbeatPause<'a>(&'a Store);

impl HeartbeatPause<'_> {
    fn new(store: &Store) -> HeartbeatPause<'_> {
        store.contacts().paused.store(true, Ordering::Relaxed);
        HeartbeatPause(store)
    }
}

impl Drop for HeartbeatPause<'_> {
    fn drop(&mut self) {
        self.0.contacts().paused.store(false, Ordering::Relaxed);
    }
}

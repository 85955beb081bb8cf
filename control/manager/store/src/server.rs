//! Answers the calls of other managers.

use crate::{
    Store,
    elector::{Heartbeat, MAX_DISK_STALL, PreVoteRequest, grants_pre_vote},
    environment,
    error::StoreError,
    leadership_transfer::TransferLeadership,
    transport::RaftCall,
    types::{ManagerId, Types, Vote},
    wire,
};
use openraft::{
    error::RaftError,
    raft::{AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, VoteRequest},
};
use serde::{Serialize, de::DeserializeOwned};
use shoal_common::boxed;
use std::sync::atomic::Ordering;
use tokio::time::Instant;

/// Bytes of the largest snapshot that is accepted. It is in memory until it is complete.
const MAX_SNAPSHOT_BYTES: u64 = 4 << 30;

impl Store {
    /// How far the leader has come with sending its state to this manager, bytes.
    pub fn snapshot_received(&self) -> u64 {
        self.contacts().snapshot_received.load(Ordering::Relaxed)
    }

    /// Answers a call of another manager. `from` is the node id that its certificate proves. The
    /// caller must check that it is a manager: a manager that was away may not have the newest
    /// members in its own log. A call in the name of another manager is refused.
    #[boxed]
    pub async fn handle(
        &self,
        from: &str,
        call: RaftCall,
        request: &[u8],
    ) -> Result<Vec<u8>, StoreError> {
        let caller = Caller { from, call };
        // A manager that answers counts as reachable, and a stopped store is not.
        if self.has_ended() {
            return Err(StoreError::Stopped("its log is closed".into()));
        }
        match call {
            RaftCall::Ping => {
                caller.expect_caller(caller.decode(request)?)?;
                caller.encode(&())
            }
            RaftCall::Format => {
                caller.expect_caller(caller.decode(request)?)?;
                caller.encode(&crate::format::FormatReport::OWN)
            }
            RaftCall::Append => {
                let request: AppendEntriesRequest<Types> = caller.decode(request)?;
                let id = caller.check(&request.vote)?;
                let leader_call =
                    self.leads(&request.vote).then(|| self.contacts().begin_leader_call(id));
                if let Some(committed) = request.leader_commit
                    && leader_call.is_some()
                    && self.raft().data_metrics().borrow().last_log.is_none()
                {
                    self.0.join_index.set(committed.index);
                }
                let (vote, last) = (request.vote, request.entries.last().map(|entry| entry.log_id));
                let answer = self.raft().append_entries(request).await;
                if let Ok(AppendEntriesResponse::Success) = answer {
                    environment::confirmed(&self.0.disk, vote, last);
                }
                if let Some(call) = leader_call {
                    call.done();
                }
                caller.answer(answer)
            }
            RaftCall::Vote => {
                let request: VoteRequest<ManagerId> = caller.decode(request)?;
                caller.check(&request.vote)?;
                let vote = request.vote;
                let answer = self.raft().vote(request).await;
                if answer.as_ref().is_ok_and(|answer| answer.vote_granted) {
                    environment::confirmed(&self.0.disk, vote, None);
                    self.contacts().candidacy().voted(Instant::now());
                }
                caller.answer(answer)
            }
            RaftCall::Snapshot => {
                let request: InstallSnapshotRequest<Types> = caller.decode(request)?;
                let id = caller.check(&request.vote)?;
                let end = request.offset.saturating_add(request.data.len() as u64);
                if end > MAX_SNAPSHOT_BYTES {
                    return Err(caller.refuse(format!(
                        "the snapshot is larger than {MAX_SNAPSHOT_BYTES} bytes"
                    )));
                }
                let leader_call =
                    self.leads(&request.vote).then(|| self.contacts().begin_leader_call(id));
                self.contacts().snapshot_received.fetch_max(end, Ordering::Relaxed);
                let answer = self.raft().install_snapshot(request).await;
                if let Some(call) = leader_call {
                    call.done();
                }
                caller.answer(answer)
            }
            RaftCall::Heartbeat => {
                let Heartbeat { vote } = caller.decode(request)?;
                let id = caller.check(&vote)?;
                // openraft does not see this call, so only a leader that it already knows counts.
                if vote != self.raft().metrics().borrow().vote {
                    return Err(caller.refuse("it is not the leader this manager knows".to_owned()));
                }
                self.contacts().record_leader(id);
                match self.contacts().is_stalled(MAX_DISK_STALL) {
                    true => Err(caller.refuse("the disk of this manager hangs".to_owned())),
                    false => caller.encode(&()),
                }
            }
            RaftCall::TransferLeadership => {
                let TransferLeadership { vote } = caller.decode(request)?;
                caller.check(&vote)?;
                if vote != self.raft().metrics().borrow().vote {
                    return Err(caller.refuse("it does not lead".to_owned()));
                }
                self.raft().trigger().elect().await?;
                caller.encode(&())
            }
            RaftCall::PreVote => {
                let request: PreVoteRequest = caller.decode(request)?;
                caller.expect_caller(request.candidate)?;
                let own_last = self.raft().data_metrics().borrow().last_log;
                let led = self.is_leader() || self.contacts().is_within_lease();
                let pace = self.contacts().round_trips.farthest();
                let mut candidacy = self.contacts().candidacy();
                let now = Instant::now();
                let rival =
                    candidacy.is_in_progress(now).then(|| self.raft().metrics().borrow().id);
                let answer = grants_pre_vote(own_last, &request, led, rival);
                if answer {
                    candidacy.yield_to_other(now, pace);
                }
                drop(candidacy);
                caller.encode(&answer)
            }
        }
    }
}

impl Store {
    /// Whether the vote is the present leader's, or newer.
    fn leads(&self, vote: &Vote) -> bool {
        *vote >= self.raft().metrics().borrow().vote
    }
}

struct Caller<'a> {
    from: &'a str,
    call: RaftCall,
}

impl Caller<'_> {
    /// Checks that the leader or candidate that a vote names is the caller.
    fn check(&self, vote: &Vote) -> Result<ManagerId, StoreError> {
        self.expect_caller(vote.leader_id.node_id)
    }

    fn expect_caller(&self, id: ManagerId) -> Result<ManagerId, StoreError> {
        match id.to_string() == self.from {
            true => Ok(id),
            false => Err(self.refuse(format!("the call is in the name of {id}"))),
        }
    }

    fn decode<T: DeserializeOwned>(&self, request: &[u8]) -> Result<T, StoreError> {
        wire::decode(request).map_err(|error| self.refuse(error.to_string()))
    }

    /// Encodes openraft's answer. If openraft has ended, the call fails: with an answer the caller
    /// would count this manager as reachable.
    fn answer<T, E>(
        &self,
        answer: Result<T, RaftError<ManagerId, E>>,
    ) -> Result<Vec<u8>, StoreError>
    where
        Result<T, RaftError<ManagerId, E>>: Serialize,
    {
        match answer {
            Err(RaftError::Fatal(error)) => Err(error.into()),
            answer => self.encode(&answer),
        }
    }

    fn encode(&self, answer: &impl Serialize) -> Result<Vec<u8>, StoreError> {
        wire::encode(answer).map_err(|error| self.refuse(error.to_string()))
    }

    fn refuse(&self, reason: String) -> StoreError {
        StoreError::Call { from: self.from.to_owned(), call: self.call, reason }
    }
}

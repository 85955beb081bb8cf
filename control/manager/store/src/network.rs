//! openraft's calls to other managers over the [`Transport`]. Records when each manager last
//! answered.
#![expect(clippy::result_large_err, reason = "openraft prescribes these errors")]

use crate::{
    adaptive_timeout::{AdaptiveTimeout, within},
    bugs::{self, Bug},
    elector::{Candidacy, MAX_DISK_STALL},
    pace::{HEARTBEAT, Pace},
    round_trips::RoundTrips,
    transport::{RaftCall, Transport, TransportError},
    types::{LogId, ManagerId, Peer, Types, Vote},
    wire,
    writer::Written,
};
use openraft::{
    error::{InstallSnapshotError, NetworkError, RPCError, RaftError, RemoteError, Unreachable},
    network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory},
    raft::{
        AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest,
        InstallSnapshotResponse, VoteRequest, VoteResponse,
    },
};
use parking_lot::{Mutex, MutexGuard};
use serde::{Serialize, de::DeserializeOwned};
use shoal_common::spawn;
use std::{
    collections::BTreeMap,
    error::Error as StdError,
    iter,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::{task::JoinHandle, time::Instant};

/// Longest timeout for an answer to log entries before they are sent again ([`AdaptiveTimeout`]). A
/// follower that has written them, or is about to, does not write them again.
const MAX_APPEND_TIMEOUT: Duration = Duration::from_secs(4);

/// How long a call with a commit index waits for this manager's disk: half of a heartbeat interval.
const COMMIT_WAIT: Duration = Duration::from_millis(50);

/// How long a call without entries is delayed so that the next entries can replace it. Much less
/// than any election timeout, and more than the pause between two writes of one busy client.
const MAX_COMMIT_DELAY: Duration = Duration::from_millis(5);

/// Longest timeout for a piece of a snapshot. If the last piece is sent again, so are all others.
const MAX_PIECE_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout for a vote. A late one does no harm, and the candidate decides when it tries again.
const VOTE_TIMEOUT: Duration = Duration::from_secs(10);

/// This manager's disk has hung for longer than [`MAX_DISK_STALL`].
#[derive(Debug, thiserror::Error)]
#[error("the disk of this manager hangs")]
struct DiskStalled;

/// Pause before an unreachable manager is called again.
const UNREACHABLE_PAUSE: Duration = Duration::from_millis(100);

/// When each manager last answered this one, and when the leader last sent a message.
#[derive(Default)]
pub(crate) struct Contacts {
    answered: Mutex<BTreeMap<ManagerId, Instant>>,
    leader: Mutex<Option<(ManagerId, Instant)>>,
    pub(crate) round_trips: RoundTrips,
    /// Number of calls of the leader that are in progress. While there is one, the manager has
    /// contact with the leader.
    open_calls: AtomicUsize,
    /// Since when no call of the leader was completed.
    waiting_since: Mutex<Option<Instant>>,
    /// This leader sends no heartbeats and accepts no proposals, because it transfers its
    /// leadership.
    pub(crate) paused: AtomicBool,
    /// The furthest position in a snapshot that has arrived here, bytes.
    pub(crate) snapshot_received: AtomicU64,
    candidacy: Mutex<Candidacy>,
}

impl Contacts {
    pub(crate) fn record_answer(&self, id: ManagerId) {
        self.answered.lock().insert(id, Instant::now());
    }

    pub(crate) fn answered_within(&self, id: ManagerId, period: Duration) -> bool {
        self.answered.lock().get(&id).is_some_and(|at| at.elapsed() <= period)
    }

    /// Whether the manager has answered within [`Pace::contact_timeout`].
    pub(crate) fn is_reachable(&self, id: ManagerId) -> bool {
        self.answered_within(id, self.round_trips.to(id).contact_timeout())
    }

    pub(crate) fn forget(&self, id: ManagerId) {
        self.answered.lock().remove(&id);
    }

    /// Records a call of the leader. Until the guard is dropped, the manager has contact with the
    /// leader.
    pub(crate) fn begin_leader_call(&self, id: ManagerId) -> LeaderCall<'_> {
        self.open_calls.fetch_add(1, Ordering::Relaxed);
        self.waiting_since.lock().get_or_insert_with(Instant::now);
        LeaderCall { contacts: self, id, done: false }
    }

    /// Records a heartbeat.
    pub(crate) fn record_leader(&self, id: ManagerId) {
        self.record_answer(id);
        *self.leader.lock() = Some((id, Instant::now()));
    }

    /// Whether no call of the leader was completed for longer than this, because the disk hangs.
    pub(crate) fn is_stalled(&self, longer_than: Duration) -> bool {
        self.waiting_since.lock().is_some_and(|since| since.elapsed() > longer_than)
    }

    /// See [`Candidacy`].
    pub(crate) fn candidacy(&self) -> MutexGuard<'_, Candidacy> {
        self.candidacy.lock()
    }

    pub(crate) fn last_leader_contact(&self) -> Option<Instant> {
        match self.open_calls.load(Ordering::Relaxed) {
            0 => self.leader.lock().map(|(_, at)| at),
            _ => Some(Instant::now()),
        }
    }

    /// The timeouts for the last leader. One far follower does not slow down the others.
    pub(crate) fn leader_pace(&self) -> Pace {
        let leader = *self.leader.lock();
        leader.map_or_else(|| self.round_trips.farthest(), |(id, _)| self.round_trips.to(id))
    }

    /// Whether a leader has sent a message within [`Pace::lease`].
    pub(crate) fn is_within_lease(&self) -> bool {
        self.last_leader_contact().is_some_and(|at| at.elapsed() <= self.leader_pace().lease())
    }
}

/// See [`Contacts::leader_calls`].
pub(crate) struct LeaderCall<'a> {
    contacts: &'a Contacts,
    id: ManagerId,
    done: bool,
}

impl LeaderCall<'_> {
    /// Marks the call as completed. If the guard is dropped before, the leader gave the call up,
    /// which is no evidence about this manager's disk.
    pub(crate) fn done(mut self) {
        self.done = true;
    }
}

impl Drop for LeaderCall<'_> {
    fn drop(&mut self) {
        self.contacts.record_leader(self.id);
        let mut since = self.contacts.waiting_since.lock();
        let last = self.contacts.open_calls.fetch_sub(1, Ordering::Relaxed) == 1;
        if self.done {
            *since = (!last).then(Instant::now);
        }
    }
}

/// Creates openraft's clients.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) contacts: Arc<Contacts>,
    pub(crate) written: Written,
}

impl Network {
    /// Removes the commit index from a call while that entry is not on this manager's disk (see
    /// `writer`). A call without entries waits for the disk for a short time; other calls leave the
    /// index to the next one. Fails if this manager's disk hangs, so that another leader is
    /// elected.
    async fn withhold_unwritten_commit(
        &self,
        rpc: &mut AppendEntriesRequest<Types>,
    ) -> Result<(), Unreachable> {
        if self.written.is_stalled(MAX_DISK_STALL) {
            // openraft pauses only after this kind of error. It retries all others immediately.
            return Err(Unreachable::new(&DiskStalled));
        }
        if bugs::active(Bug::CommitBeforeFsync) {
            return Ok(());
        }
        let Some(index) = rpc.leader_commit.map(|id| id.index) else { return Ok(()) };
        if rpc.entries.is_empty() {
            drop(tokio::time::timeout(COMMIT_WAIT, self.written.wait_for(index)).await);
        }
        if !self.written.contains(index) {
            rpc.leader_commit = None;
        }
        Ok(())
    }

    /// Makes one call, and records the time of the answer.
    pub(crate) async fn call(
        &self,
        id: ManagerId,
        addr: &str,
        call: RaftCall,
        request: Vec<u8>,
    ) -> Result<Vec<u8>, TransportError> {
        let answer = self.transport.call(&id.to_string(), addr, call, request).await?;
        self.contacts.record_answer(id);
        Ok(answer)
    }

    async fn call_typed<R, E>(
        &self,
        (id, addr): (ManagerId, &str),
        call: RaftCall,
        request: &impl Serialize,
    ) -> Result<R, Error<E>>
    where
        R: DeserializeOwned,
        E: DeserializeOwned + StdError,
    {
        let request = wire::encode(request).map_err(|e| NetworkError::new(&e))?;
        self.call_encoded((id, addr), call, request).await
    }

    /// Like [`Network::call_typed`], for a request that may be large.
    async fn call_within<R, E>(
        &self,
        (timeout, what): (&AdaptiveTimeout, &'static str),
        (id, addr): (ManagerId, &str),
        call: RaftCall,
        request: &impl Serialize,
    ) -> Result<R, Error<E>>
    where
        R: DeserializeOwned,
        E: DeserializeOwned + StdError,
    {
        let request = wire::encode(request).map_err(|e| NetworkError::new(&e))?;
        let transfer = self.contacts.round_trips.to(id).transfer_time(request.len());
        timeout.wait(what, transfer, self.call_encoded((id, addr), call, request)).await?
    }

    async fn call_encoded<R, E>(
        &self,
        (id, addr): (ManagerId, &str),
        call: RaftCall,
        request: Vec<u8>,
    ) -> Result<R, Error<E>>
    where
        R: DeserializeOwned,
        E: DeserializeOwned + StdError,
    {
        // A manager that refuses is also called again only after a pause: its store may have
        // failed.
        let answer = self.call(id, addr, call, request).await;
        let answer = answer.map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))?;
        let answer: Result<R, E> = wire::decode(&answer).map_err(|e| NetworkError::new(&e))?;
        answer.map_err(|error| RemoteError::new(id, error).into())
    }
}

/// The client of one other manager.
pub(crate) struct Client {
    network: Network,
    target: ManagerId,
    addr: Arc<str>,
    unanswered: Option<Unanswered>,
    /// The vote and entry that the other manager confirmed last, and when.
    confirmed: Option<(Vote, Option<LogId>, Instant)>,
    /// A delayed call without entries.
    delayed: Option<DelayedCall>,
    /// Timeout for calls with entries.
    timeout: Arc<AdaptiveTimeout>,
    /// Timeouts for pieces of a snapshot. The last piece is answered only when the snapshot is
    /// installed.
    piece_timeout: AdaptiveTimeout,
    last_piece_timeout: AdaptiveTimeout,
}

/// A call without entries, whose content the next entries may carry.
struct DelayedCall {
    latest: Arc<Mutex<AppendEntriesRequest<Types>>>,
    sender: JoinHandle<()>,
}

impl Drop for DelayedCall {
    fn drop(&mut self) {
        self.sender.abort();
    }
}

/// A call with entries that openraft no longer waits for, because the other manager's disk is slow
/// or the entries are large. Its answer is used when openraft repeats the call; otherwise every call
/// to a slow manager would time out.
struct Unanswered {
    vote: Vote,
    prev: Option<LogId>,
    last: Option<LogId>,
    answer: JoinHandle<Result<Appended, Error<RaftError<ManagerId>>>>,
}

type Appended = AppendEntriesResponse<ManagerId>;
type Error<E> = RPCError<ManagerId, Peer, E>;

impl RaftNetworkFactory<Types> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: ManagerId, peer: &Peer) -> Client {
        let addr = peer.addr.as_str().into();
        Client {
            network: self.clone(),
            target,
            addr,
            unanswered: None,
            confirmed: None,
            delayed: None,
            timeout: Arc::new(AdaptiveTimeout::up_to(MAX_APPEND_TIMEOUT)),
            piece_timeout: AdaptiveTimeout::up_to(MAX_PIECE_TIMEOUT),
            last_piece_timeout: AdaptiveTimeout::up_to(MAX_PIECE_TIMEOUT),
        }
    }
}

impl RaftNetwork<Types> for Client {
    async fn append_entries(
        &mut self,
        mut rpc: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<Appended, Error<RaftError<ManagerId>>> {
        if self.delay(&rpc) {
            return Ok(Appended::Success);
        }
        self.delayed = None; // this call replaces it
        self.network.withhold_unwritten_commit(&mut rpc).await?;
        let (vote, last) =
            (rpc.vote, rpc.entries.last().map_or(rpc.prev_log_id, |e| Some(e.log_id)));
        let answer = match bugs::active(Bug::SkipQuorum) {
            // openraft changes no membership while it waits, so it does not wait long.
            false => {
                let limit = self.network.contacts.round_trips.to(self.target).answer_timeout();
                within(limit, "entries of the log", self.append(rpc)).await?
            }
            true => match tokio::time::timeout(HEARTBEAT, self.append(rpc)).await {
                Ok(Ok(answer)) => Ok(answer),
                _ => Ok(Appended::Success),
            },
        };
        if let Ok(Appended::Success) = answer {
            self.confirmed = Some((vote, last, Instant::now()));
        }
        answer
    }

    async fn install_snapshot(
        &mut self,
        rpc: InstallSnapshotRequest<Types>,
        _option: RPCOption,
    ) -> Result<InstallSnapshotResponse<ManagerId>, Error<RaftError<ManagerId, InstallSnapshotError>>>
    {
        let timeout = if rpc.done { &self.last_piece_timeout } else { &self.piece_timeout };
        let (timeout, to) = ((timeout, "a piece of a snapshot"), (self.target, &*self.addr));
        self.network.call_within(timeout, to, RaftCall::Snapshot, &rpc).await
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<ManagerId>,
        _option: RPCOption,
    ) -> Result<VoteResponse<ManagerId>, Error<RaftError<ManagerId>>> {
        let call = self.network.call_typed((self.target, &self.addr), RaftCall::Vote, &rpc);
        within(VOTE_TIMEOUT, "a request for a vote", call).await?
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(iter::repeat(UNREACHABLE_PAUSE))
    }
}

impl Client {
    /// Delays a call without entries, and returns whether it did. openraft sends each commit index
    /// in a call of its own, which costs as much as one with entries. Under load the next entries
    /// follow at once and carry the same index. The call is only delayed if the other manager has
    /// just confirmed the entry before it; this confirmation is then the answer.
    fn delay(&mut self, rpc: &AppendEntriesRequest<Types>) -> bool {
        let just = self.confirmed.is_some_and(|(vote, last, at)| {
            vote == rpc.vote && last == rpc.prev_log_id && at.elapsed() < MAX_COMMIT_DELAY
        });
        if !just || !rpc.entries.is_empty() {
            return false;
        }
        match &self.delayed {
            Some(delayed) if !delayed.sender.is_finished() => *delayed.latest.lock() = rpc.clone(),
            _ => {
                let latest = Arc::new(Mutex::new(rpc.clone()));
                let (network, to) = (self.network.clone(), (self.target, self.addr.clone()));
                let sender = spawn(send_delayed(network, to, latest.clone()));
                self.delayed = Some(DelayedCall { latest, sender });
            }
        }
        true
    }

    async fn append(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
    ) -> Result<Appended, Error<RaftError<ManagerId>>> {
        let last = rpc.entries.last().map(|entry| entry.log_id);
        let earlier = self.unanswered.as_ref().is_some_and(|earlier| {
            earlier.vote == rpc.vote && earlier.prev == rpc.prev_log_id && earlier.last <= last
        });
        if earlier && let Some(earlier) = &mut self.unanswered {
            let answer = (&mut earlier.answer).await;
            let confirmed = earlier.last;
            self.unanswered = None;
            match answer {
                Ok(Ok(Appended::Success)) if confirmed != last => {
                    return Ok(Appended::PartialSuccess(confirmed));
                }
                Ok(Ok(answer)) => return Ok(answer),
                _ => {}
            }
        }
        let (vote, prev) = (rpc.vote, rpc.prev_log_id);
        let (network, target, addr) = (self.network.clone(), self.target, self.addr.clone());
        if last.is_none() {
            return network.call_typed((target, &addr), RaftCall::Append, &rpc).await;
        }
        let timeout = self.timeout.clone();
        let answer = spawn(async move {
            let timeout = (&*timeout, "entries of the log");
            network.call_within(timeout, (target, &addr), RaftCall::Append, &rpc).await
        });
        // Stored in `self`, so that it survives when this future is dropped.
        if let Some(old) = self.unanswered.take() {
            old.answer.abort();
        }
        let kept = self.unanswered.insert(Unanswered { vote, prev, last, answer });
        let answered = (&mut kept.answer).await;
        self.unanswered = None;
        match answered {
            Ok(answer) => answer,
            Err(ended) => Err(RPCError::Network(NetworkError::new(&ended))),
        }
    }
}

/// Sends a delayed call.
async fn send_delayed(
    network: Network,
    (target, addr): (ManagerId, Arc<str>),
    latest: Arc<Mutex<AppendEntriesRequest<Types>>>,
) {
    tokio::time::sleep(MAX_COMMIT_DELAY).await;
    let mut rpc = latest.lock().clone();
    if network.withhold_unwritten_commit(&mut rpc).await.is_ok() {
        let sent = network.call_typed::<Appended, RaftError<ManagerId>>(
            (target, &addr),
            RaftCall::Append,
            &rpc,
        );
        // openraft's next call reports any failure.
        drop(tokio::time::timeout(MAX_APPEND_TIMEOUT, sent).await);
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        if let Some(unanswered) = &self.unanswered {
            unanswered.answer.abort();
        }
    }
}

//! Replicates the cluster's state ([`shoal_model::State`]) in a Raft log (openraft) on disk (redb).
//! Each manager opens one store and proposes changes to it. It must not acknowledge a change before
//! a majority of the managers have it on disk.
//!
//! A proposal is a list of changes that is applied whole or not at all. It is acknowledged once it
//! is on the disks of a majority and applied on this manager. Proposals that wait at the same time
//! share one log entry, and so one flush. Each applied proposal raises the state's version by one;
//! every object it changed gets that version.
//!
//! A cluster has one store on each manager, 1 to 7 of them. The stores call each other over a
//! [`Transport`], which the caller implements; the store opens no socket.
//!
//! Tasks: openraft's own, and one each for collecting proposals, for the leadership, for
//! elections, for round trips and for snapshots. They end with [`Store::shutdown`], or when the last
//! clone of the [`Store`] is dropped. If one panics, the store fails ([`Store::failed`]). A proposal
//! whose future is dropped may still be applied.

mod adaptive_timeout;
mod backup;
#[cfg(not(feature = "seeded-bugs"))]
mod bugs;
#[cfg(feature = "seeded-bugs")]
pub mod bugs;
mod clock;
mod compaction;
mod config;
mod disk;
mod elector;
#[cfg(not(feature = "seeded-bugs"))]
mod environment;
#[cfg(feature = "seeded-bugs")]
#[path = "simulated.rs"]
pub mod environment;
mod error;
mod format;
mod idle;
mod join_index;
mod keys;
mod leadership;
mod leadership_transfer;
mod log;
mod machine;
mod members;
mod network;
mod opening;
mod pace;
mod proposals;
mod recent;
mod recovery;
mod reserve;
mod round_trips;
mod runtime;
mod seal;
mod server;
mod snapshots;
mod tasks;
mod transport;
mod types;
mod vault;
mod wal;
mod wire;
mod writer;

#[cfg(test)]
mod cluster_tests;
#[cfg(test)]
mod fault_tests;
#[cfg(test)]
mod latency;
#[cfg(test)]
mod suite;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod writer_tests;

pub use backup::{Backup, BackupError, SealedBackup};
pub use config::StoreConfig;
pub use error::{DiskError, StoreError};
pub use keys::{KeyError, Keys, UnlockKey};
pub use leadership::Leadership;
pub use members::Member;
pub use proposals::MAX_PROPOSAL_BYTES;
pub use reserve::Reserve;
pub use transport::{MAX_CALL_BYTES, NoTransport, RaftCall, Transport, TransportError};

use crate::{
    bugs::Bug,
    disk::Disk,
    machine::Replica,
    network::{Contacts, Network},
    proposals::Proposals,
    tasks::Failure,
    types::{ManagerId, Raft},
};
use shoal_common::boxed;
use shoal_model::{BanChange, Change, State, Timestamp};
use std::{
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::sync::{Mutex, MutexGuard, watch};

/// Timeout for applying the log when a store is opened, and for closing its files.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

/// A handle on the store; clones share it.
#[derive(Clone)]
pub struct Store(Arc<Inner>);

struct Inner {
    node_id: ManagerId,
    raft: Raft,
    proposals: Proposals,
    clock: parking_lot::Mutex<clock::StateClock>,
    replica: Arc<Replica>,
    network: Network,
    join_index: join_index::JoinIndex,
    disk: Weak<Disk>,
    leadership: watch::Receiver<Leadership>,
    idleness: idle::Idleness,
    failed: Failure,
    /// Held during a membership change.
    membership: Mutex<()>,
    /// Closes when the files are closed.
    disk_closed: watch::Receiver<()>,
    /// Stops the elector and the snapshot task when the last handle is dropped.
    _dropped: watch::Sender<()>,
}

impl Store {
    /// Reads the state in memory. Nothing is applied while `f` runs, so `f` must be quick. It must
    /// not call the store. On a follower the state may lag behind the leader's.
    pub fn read<R>(&self, f: impl FnOnce(&State) -> R) -> R {
        self.0.replica.read(f)
    }

    /// The time with which a change would be stamped when the time of day is `wall`. It is later if a
    /// leader's clock was ahead. Compare the times in the state with this one.
    pub fn time(&self, state: &State, wall: Timestamp) -> Timestamp {
        wall.after(self.0.clock.lock().lead(state.latest(), wall, tokio::time::Instant::now()))
    }

    /// Proposes changes, which are applied whole or not at all, and returns the state's version
    /// with them. Only the leader accepts proposals. Waits while many others are in progress. An
    /// empty list returns the present version and writes no log entry.
    #[boxed]
    pub async fn propose(&self, changes: Vec<Change>) -> Result<u64, StoreError> {
        if changes.is_empty() {
            return Ok(self.read(|state| state.version));
        }
        let now = self.read(|state| self.time(state, clock::wall()));
        self.0.proposals.propose(now, changes, None).await
    }

    /// Proposes a change of the bans, as [`Store::propose`] does. The state refuses none.
    #[boxed]
    pub async fn propose_bans(&self, change: BanChange) -> Result<(), StoreError> {
        // Bans end by the time of day.
        self.0.proposals.propose(clock::wall(), Vec::new(), Some(change)).await.map(drop)
    }

    /// Returns when everything acknowledged before the call can be read here. Only on the leader,
    /// which confirms with the other managers that it still leads.
    #[boxed]
    pub async fn barrier(&self) -> Result<(), StoreError> {
        self.must_lead()?;
        if bugs::active(Bug::ReadStale) {
            return Ok(());
        }
        self.while_leading(self.raft().ensure_linearizable()).await?;
        Ok(())
    }

    /// The state with all entries of this manager's log applied, including entries that may never
    /// be committed. For a manager without a leader. Reads the whole log.
    #[boxed]
    pub async fn state_with_uncommitted(&self) -> Result<State, StoreError> {
        let disk = self.disk()?;
        Ok(environment::blocking(move || machine::state_with_uncommitted(&disk)).await??)
    }

    /// Receives the state's version after each change.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.0.replica.versions()
    }

    /// The present leader.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.0.leadership.clone()
    }

    /// The measured round trip to the farthest other manager, a second at most. Zero without one.
    pub fn round_trip(&self) -> Duration {
        self.contacts().round_trips.farthest().round_trip
    }

    /// Sleeps for `busy`. If the store has been idle for a few seconds, sleeps for `idle` instead, or
    /// until the next write, election or late heartbeat.
    #[boxed]
    pub async fn sleep(&self, busy: Duration, idle: Duration) {
        self.0.idleness.sleep(busy, idle).await;
    }

    /// Whether this manager leads and accepts proposals.
    pub fn is_leader(&self) -> bool {
        !self.has_ended() && self.0.leadership.borrow().ours
    }

    /// Whether the store was shut down or has failed.
    fn has_ended(&self) -> bool {
        self.0.leadership.has_changed().is_err()
    }

    /// The reason once the store has failed, for instance because its disk cannot be written. A
    /// failed store takes no part in the cluster. Open it again when the cause is gone.
    pub fn failed(&self) -> watch::Receiver<Option<String>> {
        self.0.failed.subscribe()
    }

    /// Ends the store's tasks and waits until the files are closed. Clones can still read the
    /// state; all their other calls fail.
    #[boxed]
    pub async fn shutdown(self) {
        if let Err(error) = self.raft().shutdown().await {
            tracing::error!(%error, "the store's log did not shut down cleanly");
        }
        let mut closed = self.0.disk_closed.clone();
        // Nothing is ever sent: the wait ends when the sender, which is stored with the files, is
        // dropped.
        if tokio::time::timeout(OPEN_TIMEOUT, closed.changed()).await.is_err() {
            tracing::error!("the store's files are still in use");
        }
    }

    fn raft(&self) -> &Raft {
        &self.0.raft
    }

    fn contacts(&self) -> &Contacts {
        &self.0.network.contacts
    }

    fn network(&self) -> &Network {
        &self.0.network
    }

    /// This manager's node id.
    pub fn node_id(&self) -> String {
        self.0.node_id.into()
    }

    /// Encrypts the files with a new data key. After an interruption the next opening completes it.
    #[boxed]
    pub async fn rotate_data_key(&self) -> Result<(), StoreError> {
        let disk = self.disk()?;
        environment::blocking(move || disk.change_data_key()).await?
    }

    /// Encrypts the data key with `unlock`, or stores it unencrypted for `None`. The files stay as
    /// they are. Docker changes the data key at the same time ([`Store::rotate_data_key`]).
    #[boxed]
    pub async fn set_unlock_key(&self, unlock: Option<UnlockKey>) -> Result<(), StoreError> {
        let disk = self.disk()?;
        Ok(environment::blocking(move || disk.vault().set_unlock_key(unlock)).await??)
    }

    fn disk(&self) -> Result<Arc<Disk>, StoreError> {
        self.0.disk.upgrade().ok_or_else(|| StoreError::Stopped("its files are closed".into()))
    }

    async fn membership_lock(&self) -> MutexGuard<'_, ()> {
        self.0.membership.lock().await
    }

    fn not_leader(&self) -> StoreError {
        leadership::not_leader(&self.0.leadership)
    }

    fn must_lead(&self) -> Result<(), StoreError> {
        if self.is_leader() { Ok(()) } else { Err(self.not_leader()) }
    }

    async fn while_leading<R, E: Into<StoreError>>(
        &self,
        answer: impl Future<Output = Result<R, E>>,
    ) -> Result<R, StoreError> {
        leadership::while_leading(self.leadership(), answer).await
    }
}

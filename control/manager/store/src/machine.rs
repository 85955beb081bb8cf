//! The state machine: the state in memory, and its snapshots on disk.

use crate::{
    bugs::{self, Bug},
    compaction::ClusterCompaction,
    disk::Disk,
    environment::{self, background, blocking, wait_in_place},
    error::{DiskError, any},
    types::{
        Batch, Entry, LogId, ManagerId, SnapshotMeta, StorageError, StoredMembership, Transaction,
        Types,
    },
    writer::Written,
};
use openraft::{
    AnyError, EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot, StorageIOError,
    storage::RaftStateMachine,
};
use parking_lot::{Mutex, RwLock};
use shoal_model::{ApplyError, DataFormat, State, StateSnapshot};
use std::{
    io::{self, BufRead as _, BufReader, Cursor, Write as _},
    ops::Bound,
    sync::Arc,
};
use tokio::sync::watch;

/// zstd's fastest regular level.
const LEVEL: i32 = 1;

/// Bytes of entries that [`state_with_uncommitted`] reads at a time.
const READ_BYTES: usize = 1 << 20;

/// The line before a state of format 7. It stops releases before 0.4.0, which would drop the records.
/// Later ones compare the exact text, so it cannot change.
const FORMAT_7: &str =
    "\"data format 7: run `shoal swarm format 6` with the later version first\"\n";

/// The state that callers read while the machine changes it.
pub(crate) struct Replica {
    state: RwLock<State>,
    version: watch::Sender<u64>,
    /// The state's compaction settings. A separate copy, so that reading them does not wait for a
    /// reader of the state.
    compaction: Mutex<ClusterCompaction>,
}

impl Replica {
    fn new(state: State) -> Replica {
        let version = watch::Sender::new(state.version);
        let compaction = Mutex::new(ClusterCompaction::of(&state));
        Replica { state: RwLock::new(state), version, compaction }
    }

    /// The compaction settings of the cluster's specification.
    pub(crate) fn cluster_compaction(&self) -> ClusterCompaction {
        *self.compaction.lock()
    }

    pub(crate) fn read<R>(&self, f: impl FnOnce(&State) -> R) -> R {
        // A panic while applying has stopped the store; the state can still be read.
        f(&self.state.read())
    }

    pub(crate) fn versions(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }

    fn write<R>(&self, f: impl FnOnce(&mut State) -> R) -> R {
        let mut state = match self.state.try_write() {
            Some(state) => state,
            // A reader holds the lock. Raft's other tasks must not wait for it.
            None => wait_in_place(|| self.state.write()),
        };
        let result = f(&mut state);
        let (version, compaction) = (state.version, ClusterCompaction::of(&state));
        drop(state);
        *self.compaction.lock() = compaction;
        self.version.send_if_modified(|v| std::mem::replace(v, version) != version);
        result
    }
}

/// The state and its last applied entry.
pub(crate) struct Machine {
    own: ManagerId,
    disk: Arc<Disk>,
    written: Written,
    replica: Arc<Replica>,
    applied: Option<LogId>,
    membership: StoredMembership,
}

impl Machine {
    /// Loads the last snapshot; openraft then applies the later entries of the log.
    pub(crate) async fn load(
        own: ManagerId,
        disk: Arc<Disk>,
        written: Written,
    ) -> Result<Machine, DiskError> {
        let from = disk.clone();
        let (meta, state) = blocking(move || match from.snapshot()? {
            Some((meta, data)) => Ok((meta, decode(&data)?)),
            None => Ok::<_, DiskError>((SnapshotMeta::default(), State::default())),
        })
        .await??;
        environment::installed(&disk, meta.last_log_id);
        let replica = Arc::new(Replica::new(state));
        let (applied, membership) = (meta.last_log_id, meta.last_membership);
        Ok(Machine { own, disk, written, replica, applied, membership })
    }

    pub(crate) fn replica(&self) -> Arc<Replica> {
        self.replica.clone()
    }

    fn apply_one(&mut self, entry: Entry) -> serde_json::Result<Vec<Result<u64, ApplyError>>> {
        let transactions = match &entry.payload {
            EntryPayload::Normal(batch) => batch.transactions()?,
            _ => Vec::new(),
        };
        self.applied = Some(entry.log_id);
        Ok(match entry.payload {
            EntryPayload::Blank => Vec::new(),
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
                Vec::new()
            }
            EntryPayload::Normal(_) => self.replica.write(|state| {
                transactions.into_iter().map(|transaction| transaction.apply(state)).collect()
            }),
        })
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), StorageError> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<I>(
        &mut self,
        entries: I,
    ) -> Result<Vec<Vec<Result<u64, ApplyError>>>, StorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut results = Vec::new();
        let mut first = true;
        for entry in entries {
            let id = entry.log_id;
            // openraft answers the leader's call first, which the leader waits for.
            if std::mem::take(&mut first) && id.leader_id.node_id != self.own {
                tokio::task::yield_now().await;
            }
            if !bugs::active(Bug::ApplyBeforeFsync) {
                let written = self.written.wait_for(id.index).await;
                written
                    .map_err(|e| StorageError::IO { source: StorageIOError::apply(id, any(&e)) })?;
            }
            environment::applying(&self.disk, &entry);
            results.push(self.apply_one(entry).map_err(|e| StorageError::IO {
                source: StorageIOError::apply(id, AnyError::new(&e)),
            })?);
        }
        Ok(results)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let applied = self.applied;
        // openraft applies nothing until this returns, and no other task needs the state's lock for
        // writing.
        let replica = self.replica.clone();
        let state = blocking(move || replica.read(State::to_snapshot)).await;
        let id = applied.as_ref().map_or_else(|| "0".to_owned(), |id| id.index.to_string());
        Builder {
            disk: self.disk.clone(),
            meta: SnapshotMeta {
                last_log_id: applied,
                last_membership: self.membership.clone(),
                snapshot_id: id,
            },
            state: Some(state),
        }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>, StorageError> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError> {
        let (disk, saved) = (self.disk.clone(), meta.clone());
        let state = blocking(move || {
            let data = snapshot.into_inner();
            let state = decode(&data)?;
            disk.save_snapshot(&saved, &data)?;
            Ok::<_, DiskError>(state)
        })
        .await
        .and_then(|result| result)
        .map_err(|e| write_error(meta, &e))?;
        environment::installed(&self.disk, meta.last_log_id);
        let former = self.replica.write(|present| std::mem::replace(present, state));
        // Dropping a large state takes time, so it happens on a thread that no task waits for.
        drop(blocking(move || drop(former)).await);
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<Types>>, StorageError> {
        let disk = self.disk.clone();
        let found = blocking(move || disk.snapshot()).await.and_then(|result| result);
        let found = found.map_err(|e| StorageError::IO {
            source: StorageIOError::read_snapshot(None, any(&e)),
        })?;
        Ok(found.map(|(meta, data)| Snapshot { meta, snapshot: Box::new(Cursor::new(data)) }))
    }
}

/// Writes a snapshot of the state that it was created with.
pub(crate) struct Builder {
    disk: Arc<Disk>,
    meta: SnapshotMeta,
    /// Dropped by the thread that has written it, because that takes time.
    state: Option<Result<StateSnapshot, DiskError>>,
}

impl RaftSnapshotBuilder<Types> for Builder {
    async fn build_snapshot(&mut self) -> Result<Snapshot<Types>, StorageError> {
        let (disk, meta, state) = (self.disk.clone(), self.meta.clone(), self.state.take());
        let data = background(move || {
            // openraft uses each builder for one snapshot.
            let data = encode(&state.unwrap_or(Err(DiskError::Ending))?)?;
            disk.save_snapshot(&meta, &data)?;
            Ok::<_, DiskError>(data)
        })
        .await
        .and_then(|result| result)
        .map_err(|e| write_error(&self.meta, &e))?;
        Ok(Snapshot { meta: self.meta.clone(), snapshot: Box::new(Cursor::new(data)) })
    }
}

/// The state with all entries of this disk's log applied, committed or not.
pub(crate) fn state_with_uncommitted(disk: &Disk) -> Result<State, DiskError> {
    let (mut state, applied) = match disk.snapshot()? {
        Some((meta, data)) => (decode(&data)?, meta.last_log_id),
        None => (State::default(), None),
    };
    let mut from = applied.map_or(Bound::Unbounded, |id| Bound::Excluded(id.index));
    loop {
        let entries = disk.entries((from, Bound::Unbounded), READ_BYTES)?;
        let Some(last) = entries.last() else { return Ok(state) };
        from = Bound::Excluded(last.log_id.index);
        for entry in &entries {
            let EntryPayload::Normal(batch) = &entry.payload else { continue };
            for transaction in read(batch)? {
                // A refused proposal changes nothing.
                drop(transaction.apply(&mut state));
            }
        }
    }
}

fn read(batch: &Batch) -> Result<Vec<Transaction>, DiskError> {
    let read = batch.transactions();
    read.map_err(|source| DiskError::Format { what: "log entry", source: source.into() })
}

fn write_error(meta: &SnapshotMeta, e: &DiskError) -> StorageError {
    let source = StorageIOError::write_snapshot(Some(meta.signature()), any(e));
    StorageError::IO { source }
}

/// Encodes the state as compressed JSON: JSON, because managers of different versions must be able
/// to read it; compressed, because it shrinks to a tenth.
pub(crate) fn encode(state: &StateSnapshot) -> Result<Vec<u8>, DiskError> {
    let compressed = || -> io::Result<Vec<u8>> {
        let mut out = zstd::Encoder::new(Vec::new(), LEVEL)?;
        out.include_checksum(true)?;
        if state.format() == DataFormat::V7 {
            out.write_all(FORMAT_7.as_bytes())?;
        }
        // serde writes a few bytes at a time, and each call of the compressor has its price.
        let mut buffered = io::BufWriter::new(out);
        serde_json::to_writer(&mut buffered, state)?;
        buffered.into_inner().map_err(io::IntoInnerError::into_error)?.finish()
    };
    compressed().map_err(format)
}

pub(crate) fn decode(data: &[u8]) -> Result<State, DiskError> {
    let mut input = BufReader::new(zstd::Decoder::new(data).map_err(format)?);
    if input.fill_buf().map_err(format)?.starts_with(b"\"") {
        let mut line = String::new();
        input.read_line(&mut line).map_err(format)?;
        if line != FORMAT_7 {
            return Err(format(io::Error::other(format!("it has {}", line.trim_end()))));
        }
    }
    serde_json::from_reader(input).map_err(|e| format(e.into()))
}

fn format(error: io::Error) -> DiskError {
    DiskError::Format { what: "snapshot", source: error.into() }
}

//! The store's files: log entries and vote in a database, the newest entries in a write-ahead log,
//! the snapshot in a file of its own. All functions block; what they have written is on the disk
//! when they return. Entries and snapshots are encrypted.

mod end_note;
mod entries;

use self::{end_note::EndNote, entries::CommitState};
use crate::{
    bugs::{self, Bug},
    environment,
    error::{DiskError, StoreError},
    join_index::JoinIndex,
    keys::Keys,
    reserve::{CoveredFile, Reserve},
    snapshots::Snapshots,
    types::{LogId, ManagerId, SnapshotMeta, Vote},
    vault::Vault,
    wal::WriteAheadLog,
};
use parking_lot::{Mutex, MutexGuard};
use redb::{
    Database, DatabaseError, ReadableDatabase, ReadableTable as _, StorageBackend, TableDefinition,
    backends::FileBackend,
};
use serde::{Serialize, de::DeserializeOwned};
use std::{
    fs::{self, File, OpenOptions},
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
};
use tokio::sync::watch;

/// Entries by index: postcard, encrypted.
const LOG: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");
/// Single values by name, JSON. None is secret.
const VALUES: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("values");

/// Names in [`VALUES`].
const VOTE: &str = "vote";
/// Id of the last entry that was purged.
const PURGED: &str = "purged";
/// Id of an entry up to which all were known to be committed.
const COMMITTED: &str = "committed";
/// Name of the current snapshot file.
const SNAPSHOT: &str = "snapshot";
/// Generation of the [`WriteAheadLog`].
const WAL_GENERATION: &str = "tail";
/// The [`JoinIndex`].
const JOIN_INDEX: &str = "join-index";
/// Node id of the store's owner.
const NODE_ID: &str = "node-id";

/// Size of redb's page cache. The state itself is in memory, so a small cache is enough.
const CACHE_BYTES: usize = 16 << 20;

pub(crate) struct Disk {
    path: PathBuf,
    database: Database,
    snapshots: Snapshots,
    vault: Vault,
    commit_state: Mutex<CommitState>,
    /// Entries that are not in the database yet.
    wal: Mutex<WriteAheadLog>,
    wal_path: PathBuf,
    end_note: EndNote,
    pub(crate) join_index: JoinIndex,
    /// Held while the snapshot is replaced. The last entry of the newest snapshot that was saved
    /// since the store was opened.
    snapshot: Mutex<Option<LogId>>,
    #[cfg(test)]
    pub(crate) latency: std::sync::Arc<crate::latency::Latency>,
    // Declared after the database, so that it is dropped after it.
    closed: watch::Sender<()>,
}

impl Disk {
    /// Opens the files in `dir`, which only their owner may read.
    pub(crate) fn open(dir: &Path, keys: &Keys, create: bool) -> Result<Disk, StoreError> {
        Disk::open_with(dir, keys, create, |file| CoveredFile {
            file: environment::file(dir, file),
            reserve: Reserve::of(dir),
        })
    }

    /// Opens the files with a wrapper around the database file and the write-ahead log, in this
    /// order.
    pub(crate) fn open_with<B: StorageBackend>(
        dir: &Path,
        keys: &Keys,
        create: bool,
        wrap: impl Fn(FileBackend) -> B,
    ) -> Result<Disk, StoreError> {
        let (path, wal_path, end_path) =
            (dir.join("raft.redb"), dir.join("raft.tail"), dir.join("raft.end"));
        let exists = path.try_exists().map_err(at("look for", &path))?;
        let empty = !exists || path.metadata().map_err(at("read", &path))?.len() == 0;
        if empty && was_used(dir, &wal_path) {
            return Err(StoreError::Emptied { path });
        }
        if !exists && !create {
            return Err(StoreError::Missing { dir: dir.to_owned() });
        }
        if !exists {
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(dir)
                .map_err(at("create the directory", dir))?;
        }
        // Before the database: a store without its key cannot be used.
        let vault = Vault::open(keys.clone(), !exists)?;
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&path)
            .map_err(at("open", &path))?;
        let file = wrap(FileBackend::new(file));
        let opened = Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(file);
        let database = opened.map_err(|error| match error {
            DatabaseError::DatabaseAlreadyOpen | DatabaseError::LockProtocolMismatch => {
                StoreError::InUse { dir: dir.to_owned() }
            }
            DatabaseError::Storage(redb::StorageError::Io(source))
                if source.kind() != ErrorKind::InvalidData =>
            {
                StoreError::File { action: "open", path: path.clone(), source }
            }
            source => StoreError::Damaged { path: path.clone(), source },
        })?;
        make_tables(&database).map_err(StoreError::Disk)?;
        let generation = value(&database, WAL_GENERATION)?;
        if generation.is_none() {
            // The database was created in place of a lost one.
            if was_used(dir, &wal_path) {
                return Err(StoreError::Emptied { path });
            }
            WriteAheadLog::create(&wal_path).map_err(at("create", &wal_path))?;
        }
        let wal = WriteAheadLog::open(&wal_path, generation.unwrap_or(1), wrap);
        let disk = Disk {
            path,
            database,
            snapshots: Snapshots::new(dir),
            vault,
            commit_state: Mutex::default(),
            wal: Mutex::new(wal.map_err(at("read", &wal_path))?),
            wal_path,
            end_note: EndNote::open(&end_path).map_err(at("open", &end_path))?,
            join_index: JoinIndex::default(),
            snapshot: Mutex::default(),
            #[cfg(test)]
            latency: Default::default(),
            closed: watch::Sender::new(()),
        };
        File::open(dir).and_then(|d| d.sync_all()).map_err(at("write", dir))?;
        if generation.is_none() {
            disk.save_value(WAL_GENERATION, &disk.lock_wal().generation())?;
        }
        let last = disk.last_index()?;
        if let Some(noted) = disk.end_note.last().filter(|noted| last < Some(*noted)) {
            return Err(StoreError::Cut { dir: dir.to_owned(), noted, note: end_path });
        }
        if let Some(last) = last {
            disk.end_note.advance(last);
        }
        drop(disk.all_in_database()?);
        disk.lock_committed().committed = disk.value(COMMITTED)?;
        disk.join_index.set(disk.value(JOIN_INDEX)?.unwrap_or(0));
        let current: Option<String> = disk.value(SNAPSHOT)?;
        disk.snapshots.remove_others(current.as_deref());
        if disk.vault.changing() {
            disk.complete_key_change()?;
        }
        Ok(disk)
    }

    /// A receiver whose sender is dropped when the files are closed.
    pub(crate) fn closed(&self) -> watch::Receiver<()> {
        self.closed.subscribe()
    }

    /// Path of the database.
    #[cfg(feature = "seeded-bugs")]
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn vault(&self) -> &Vault {
        &self.vault
    }

    /// Refuses the store of another node. A store without an owner becomes this node's.
    pub(crate) fn check_owner(&self, dir: &Path, node_id: ManagerId) -> Result<(), StoreError> {
        match self.value::<ManagerId>(NODE_ID)? {
            Some(owner) if owner == node_id => Ok(()),
            None => Ok(self.save_value(NODE_ID, &node_id)?),
            Some(owner) => Err(StoreError::OtherNode {
                dir: dir.to_owned(),
                node_id: node_id.into(),
                owner: owner.into(),
            }),
        }
    }

    /// Encrypts everything with a new data key, and removes the old one when no record needs it.
    /// After an interruption the next opening completes it.
    pub(crate) fn change_data_key(&self) -> Result<(), StoreError> {
        self.vault.begin_change()?;
        self.complete_key_change()
    }

    fn complete_key_change(&self) -> Result<(), StoreError> {
        let mut from = 0;
        while let Some(last) = self.reseal_entries(from)? {
            from = last + 1;
        }
        {
            let _one = self.lock_snapshot();
            if let Some((meta, data)) = self.snapshot()? {
                self.write_snapshot(&meta, &data)?;
            }
        }
        Ok(self.vault.end_change()?)
    }

    pub(crate) fn vote(&self) -> Result<Option<Vote>, DiskError> {
        self.value(VOTE)
    }

    pub(crate) fn save_vote(&self, vote: &Vote) -> Result<(), DiskError> {
        let join_index = encode(JOIN_INDEX, &self.join_index.get())?;
        self.save_values(&[(VOTE, encode(VOTE, vote)?), (JOIN_INDEX, join_index)])
    }

    pub(crate) fn snapshot(&self) -> Result<Option<(SnapshotMeta, Vec<u8>)>, DiskError> {
        let mut name: Option<String> = self.value(SNAPSHOT)?;
        while let Some(present) = name {
            let read = self.snapshots.read(&present, &self.vault);
            // A newer snapshot may have replaced it meanwhile.
            let gone = |source: &io::Error| source.kind() == ErrorKind::NotFound;
            if !matches!(&read, Err(DiskError::File { source, .. }) if gone(source)) {
                return read.map(Some);
            }
            name = self.value(SNAPSHOT)?;
            if name.as_ref() == Some(&present) {
                return read.map(Some);
            }
        }
        Ok(None)
    }

    /// Saves a snapshot unless a newer one was saved. This manager's own snapshot takes time, and
    /// may be finished after a newer one from another manager was installed; the log begins where
    /// that one ends.
    pub(crate) fn save_snapshot(&self, meta: &SnapshotMeta, data: &[u8]) -> Result<(), DiskError> {
        let mut saved = self.lock_snapshot();
        if saved.is_some() && meta.last_log_id <= *saved {
            return Ok(());
        }
        self.write_snapshot(meta, data)?;
        *saved = meta.last_log_id;
        Ok(())
    }

    /// Writes the file, records it as the current one, then removes the older ones.
    fn write_snapshot(&self, meta: &SnapshotMeta, data: &[u8]) -> Result<(), DiskError> {
        let name = self.snapshots.write(meta, data, &self.vault)?;
        if !bugs::active(Bug::ForgetSnapshot) {
            self.save_value(SNAPSHOT, &name)?;
        }
        self.snapshots.remove_others(Some(&name));
        Ok(())
    }

    fn value<T: DeserializeOwned>(&self, name: &'static str) -> Result<Option<T>, DiskError> {
        value(&self.database, name)
    }

    fn save_value(&self, name: &'static str, value: &impl Serialize) -> Result<(), DiskError> {
        self.save_values(&[(name, encode(name, value)?)])
    }

    fn save_values(&self, values: &[(&str, Vec<u8>)]) -> Result<(), DiskError> {
        let transaction = self.database.begin_write()?;
        for (name, bytes) in values {
            transaction.open_table(VALUES)?.insert(name, bytes.as_slice())?;
        }
        Ok(transaction.commit()?)
    }

    fn lock_snapshot(&self) -> MutexGuard<'_, Option<LogId>> {
        self.snapshot.lock()
    }
}

/// Whether the directory belonged to a store, judged by the files beside the database. The
/// write-ahead log begins with a generation from the first entry on.
fn was_used(dir: &Path, wal: &Path) -> bool {
    let mut generation = [0; 8];
    let read = File::open(wal).and_then(|wal| wal.read_exact_at(&mut generation, 0));
    read.is_ok() && generation != [0; 8] || Snapshots::new(dir).any()
}

fn make_tables(database: &Database) -> Result<(), DiskError> {
    let transaction = database.begin_write()?;
    transaction.open_table(LOG)?;
    transaction.open_table(VALUES)?;
    Ok(transaction.commit()?)
}

fn value<T: DeserializeOwned>(
    database: &Database,
    name: &'static str,
) -> Result<Option<T>, DiskError> {
    let table = database.begin_read()?.open_table(VALUES)?;
    table.get(name)?.map(|bytes| decode(name, bytes.value())).transpose()
}

fn encode(what: &'static str, value: &impl Serialize) -> Result<Vec<u8>, DiskError> {
    serde_json::to_vec(value).map_err(|e| DiskError::Format { what, source: e.into() })
}

fn decode<T: DeserializeOwned>(what: &'static str, bytes: &[u8]) -> Result<T, DiskError> {
    serde_json::from_slice(bytes).map_err(|e| DiskError::Format { what, source: e.into() })
}

fn at(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StoreError {
    let path: PathBuf = path.to_owned();
    move |source| StoreError::File { action, path, source }
}

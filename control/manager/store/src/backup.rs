//! Backups: the state in one file, and the store that a manager is restored with.
//!
//! Content: [`MAGIC`], then records of a length (4 bytes, big-endian) and as many bytes. The first
//! record is the key file of a data key that only this backup has. In a locked cluster it is
//! encrypted with the unlock key. The data key encrypts the other records: the node id of the
//! manager that wrote the backup, then the state as in a snapshot, in pieces. Each authenticates its
//! number and whether it is the last, so records cannot be omitted or exchanged.

use crate::{
    Store, StoreConfig,
    disk::Disk,
    environment,
    error::StoreError,
    keys::{DataKeys, KeyError, StoredKeys, UnlockKey},
    machine,
    seal::{Cipher, KeyId, Label, OpenError, Sealer},
    types::{LogId, ManagerId, Membership, Peer, SnapshotMeta, StoredMembership, Vote},
};
use openraft::CommittedLeaderId;
use shoal_common::boxed;
use shoal_model::State;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

const MAGIC: &[u8; 8] = b"SHOALBK1";

/// Bytes of the state in a record.
const PIECE: usize = 1 << 20;

/// Term and index of the entry up to which a restored store has a snapshot. It has no earlier
/// entries.
const FIRST: u64 = 1;

/// Name of the key file in errors, which do not reach the user.
const KEY_RECORD: &str = "backup";

/// Why a backup cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The file has another content.
    #[error("this is not a backup that `swarm backup` of this or an earlier version wrote")]
    NoBackup,
    /// The file is damaged or cut.
    #[error("the backup is damaged ({0}): use another one")]
    Damaged(String),
    /// The unlock key is missing or wrong.
    #[error(transparent)]
    Key(KeyError),
}

impl BackupError {
    fn of_key(error: KeyError) -> BackupError {
        match error {
            KeyError::Damaged { reason, .. } => BackupError::Damaged(reason),
            other => BackupError::Key(other),
        }
    }
}

/// A backup as it is on the disk.
pub struct SealedBackup<'a> {
    keys: StoredKeys,
    records: Vec<&'a [u8]>,
}

impl<'a> SealedBackup<'a> {
    /// Splits a backup into its records. Decrypts nothing.
    pub fn parse(content: &'a [u8]) -> Result<SealedBackup<'a>, BackupError> {
        let mut rest = content.strip_prefix(MAGIC).ok_or(BackupError::NoBackup)?;
        let mut records = Vec::new();
        while !rest.is_empty() {
            let cut = || BackupError::Damaged("it ends in the middle of a record".to_owned());
            let (length, after) = rest.split_first_chunk::<4>().ok_or_else(cut)?;
            let length = u32::from_be_bytes(*length) as usize;
            let (record, after) = after.split_at_checked(length).ok_or_else(cut)?;
            records.push(record);
            rest = after;
        }
        if records.len() < 3 {
            return Err(BackupError::Damaged("it has no state".to_owned()));
        }
        let keys = StoredKeys::from_json(records.remove(0), Path::new(KEY_RECORD));
        Ok(SealedBackup { keys: keys.map_err(BackupError::of_key)?, records })
    }

    /// Whether the cluster's unlock key is needed.
    pub fn locked(&self) -> bool {
        self.keys.locked
    }

    /// Decrypts the backup.
    pub fn open(&self, unlock: Option<&UnlockKey>) -> Result<Backup, BackupError> {
        let keys = self.keys.open(unlock, Path::new(KEY_RECORD)).map_err(BackupError::of_key)?;
        let mut records = Vec::new();
        for (number, record) in (0..).zip(&self.records) {
            let last = number + 1 == self.records.len() as u64;
            let opened = open_record(&keys, Label::Backup(number, last), record);
            records.push(opened.map_err(|e| BackupError::Damaged(e.to_string()))?);
        }
        let node_id = String::from_utf8(records.remove(0));
        let node_id = node_id.map_err(|e| BackupError::Damaged(e.to_string()))?;
        let state = machine::decode(&records.concat());
        let state = state.map_err(|e| BackupError::Damaged(shoal_common::chain(&e)))?;
        Ok(Backup { node_id, state })
    }
}

fn open_record(keys: &DataKeys, label: Label<'_>, record: &[u8]) -> Result<Vec<u8>, OpenError> {
    let id = KeyId::of(record)?;
    let key = keys.get(id.number).ok_or(OpenError::NoKey(id.number))?;
    Cipher::new(key, &id).open(label, record)
}

/// The content of a backup.
#[derive(Debug)]
pub struct Backup {
    /// Node id of the manager that wrote it.
    pub node_id: String,
    /// The cluster's state.
    pub state: State,
}

impl Backup {
    /// Creates the store of a cluster with this state. Its only manager is the node in `config`,
    /// which other managers will reach at `own_addr`. No daemon may use the directory.
    /// [`Store::open`] then opens the store.
    #[boxed]
    pub async fn restore(self, config: StoreConfig, own_addr: &str) -> Result<(), StoreError> {
        let (id, own_addr) = (config.manager_id()?, own_addr.to_owned());
        environment::blocking(move || self.write_store(&config, id, own_addr)).await?
    }

    fn write_store(
        &self,
        config: &StoreConfig,
        id: ManagerId,
        addr: String,
    ) -> Result<(), StoreError> {
        let disk = Disk::open(&config.dir, &config.keys, true)?;
        if disk.log_ends()?[1].is_some() || disk.snapshot()?.is_some() {
            return Err(StoreError::Exists { dir: config.dir.clone() });
        }
        disk.check_owner(&config.dir, id)?;
        let last = LogId::new(CommittedLeaderId::new(FIRST, id), FIRST);
        let nodes = BTreeMap::from([(id, Peer { addr })]);
        let membership = Membership::new(vec![BTreeSet::from([id])], nodes);
        let meta = SnapshotMeta {
            last_log_id: Some(last),
            last_membership: StoredMembership::new(Some(last), membership),
            snapshot_id: FIRST.to_string(),
        };
        // The next term must be later than that of the snapshot.
        disk.save_vote(&Vote::new(FIRST, id))?;
        disk.save_snapshot(&meta, &machine::encode(&self.state.to_snapshot())?)?;
        Ok(disk.purge(&last)?)
    }
}

impl Store {
    /// Returns a backup of the present state. Nothing is applied while the state is copied; the
    /// rest happens beside other work.
    #[boxed]
    pub async fn backup(&self) -> Result<Vec<u8>, StoreError> {
        let (node_id, replica) = (self.node_id(), self.0.replica.clone());
        let written = environment::blocking(move || {
            let unlock_key = |state: &State| state.cluster.as_ref()?.unlock_key.clone();
            let (state, unlock) = replica.read(|state| (state.to_snapshot(), unlock_key(state)));
            let unlock = unlock.as_deref().map(UnlockKey::parse).transpose()?;
            Ok::<_, StoreError>(seal(&node_id, &machine::encode(&state)?, unlock.as_ref()))
        });
        written.await?
    }
}

fn seal(node_id: &str, state: &[u8], unlock: Option<&UnlockKey>) -> Vec<u8> {
    let keys = DataKeys::random();
    let (number, key) = keys.newest();
    let sealer = Sealer::new(number, key);
    let mut content = MAGIC.to_vec();
    push(&mut content, &StoredKeys::new(&keys, unlock).to_json());
    let last = state.len().div_ceil(PIECE) as u64;
    for (number, piece) in (0..).zip([node_id.as_bytes()].into_iter().chain(state.chunks(PIECE))) {
        push(&mut content, &sealer.seal(Label::Backup(number, number == last), piece));
    }
    content
}

fn push(content: &mut Vec<u8>, record: &[u8]) {
    let length = u32::try_from(record.len()).expect("records have little more than a piece");
    content.extend_from_slice(&length.to_be_bytes());
    content.extend_from_slice(record);
}

#[cfg(test)]
mod tests;

//! The log's entries on the disk: the newest in the write-ahead log, the others in the database.

use super::{COMMITTED, Disk, LOG, PURGED, VALUES, WAL_GENERATION, encode};
use crate::{
    error::DiskError,
    seal::Label,
    types::{Entry, LogId},
    wal::{Record, WriteAheadLog},
};
use parking_lot::MutexGuard;
use redb::{ReadableDatabase, ReadableTable};
use std::ops::Bound;

/// Log entries that are encrypted again in one transaction.
const RESEAL_BATCH: usize = 256;

#[derive(Default)]
pub(super) struct CommitState {
    /// The commit index. It is saved when entries move to the database; it is not worth a flush of
    /// its own.
    pub(super) committed: Option<LogId>,
    /// The last entry written since the store was opened.
    last: Option<LogId>,
}

impl Disk {
    /// Ids of the last purged entry and of the last entry that exists or was purged.
    pub(crate) fn log_ends(&self) -> Result<[Option<LogId>; 2], DiskError> {
        drop(self.all_in_database()?);
        let purged: Option<LogId> = self.value(PURGED)?;
        let table = self.database.begin_read()?.open_table(LOG)?;
        let last =
            table.last()?.map(|(index, record)| self.open_entry(index.value(), record.value()));
        let last = last.transpose()?.map(|entry| entry.log_id);
        Ok([purged, last.or(purged)])
    }

    /// Index of the last entry that exists or was purged.
    pub(super) fn last_index(&self) -> Result<Option<u64>, DiskError> {
        if let Some((index, _)) = self.lock_wal().records().last() {
            return Ok(Some(*index));
        }
        let table = self.database.begin_read()?.open_table(LOG)?;
        let last = table.last()?.map(|(index, _)| index.value());
        let purged: Option<LogId> = self.value(PURGED)?;
        Ok(last.or(purged.map(|id| id.index)))
    }

    /// Entries in order, until they have `max` bytes or more.
    pub(crate) fn entries(
        &self,
        range: (Bound<u64>, Bound<u64>),
        max: usize,
    ) -> Result<Vec<Entry>, DiskError> {
        drop(self.all_in_database()?);
        let table = self.database.begin_read()?.open_table(LOG)?;
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for row in table.range(range)? {
            let (index, record) = row?;
            bytes += record.value().len();
            entries.push(self.open_entry(index.value(), record.value())?);
            if bytes >= max {
                break;
            }
        }
        Ok(entries)
    }

    pub(crate) fn append(&self, entries: &[Entry]) -> Result<(), DiskError> {
        let mut wal = self.lock_wal();
        let seal = |entry: &Entry| {
            let (index, content) = (entry.log_id.index, encode_entry(entry)?);
            Ok((index, self.vault.seal(Label::Entry(index), &content)))
        };
        let records = entries.iter().map(seal).collect::<Result<Vec<Record>, DiskError>>()?;
        let last = entries.last().map(|entry| entry.log_id);
        self.note_last(last);
        match wal.has_room(&records) {
            true => wal.append(records).map_err(|source| DiskError::File {
                action: "write",
                path: self.wal_path.clone(),
                source,
            })?,
            false => self.move_to_database(&mut wal, &records)?,
        }
        if let Some(last) = last {
            self.end_note.advance(last.index);
        }
        Ok(())
    }

    /// Records the last entry that is about to be written. A leader may know a higher commit index
    /// than its own log has; only entries up to this one are saved as committed.
    fn note_last(&self, last: Option<LogId>) {
        let mut commit_state = self.lock_committed();
        commit_state.last = last.or(commit_state.last);
    }

    /// Moves the write-ahead log's entries to the database, and appends `more`.
    fn move_to_database(&self, wal: &mut WriteAheadLog, more: &[Record]) -> Result<(), DiskError> {
        if wal.records().is_empty() && more.is_empty() {
            return Ok(());
        }
        let committed = {
            let commit_state = self.lock_committed();
            commit_state.committed.min(commit_state.last)
        };
        let committed = committed.map(|id| encode(COMMITTED, &id)).transpose()?;
        let generation = wal.generation() + 1;
        let transaction = self.database.begin_write()?;
        {
            let mut table = transaction.open_table(LOG)?;
            for (index, record) in wal.records().iter().chain(more) {
                table.insert(index, record.as_slice())?;
            }
            let mut values = transaction.open_table(VALUES)?;
            values.insert(WAL_GENERATION, encode(WAL_GENERATION, &generation)?.as_slice())?;
            if let Some(committed) = committed {
                values.insert(COMMITTED, committed.as_slice())?;
            }
        }
        transaction.commit()?;
        wal.start_generation(generation);
        Ok(())
    }

    /// Moves all entries to the database. The write-ahead log stays empty while the guard lives.
    pub(super) fn all_in_database(&self) -> Result<MutexGuard<'_, WriteAheadLog>, DiskError> {
        let mut wal = self.lock_wal();
        self.move_to_database(&mut wal, &[])?;
        Ok(wal)
    }

    /// Removes the entries from `index` on.
    pub(crate) fn truncate(&self, index: u64) -> Result<(), DiskError> {
        let _wal = self.all_in_database()?;
        self.end_note.lower(index).map_err(|source| DiskError::File {
            action: "write the end of the log beside",
            path: self.path.clone(),
            source,
        })?;
        let transaction = self.database.begin_write()?;
        transaction.open_table(LOG)?.retain_in(index.., |_, _| false)?;
        Ok(transaction.commit()?)
    }

    /// Removes the entries up to and with `last`.
    pub(crate) fn purge(&self, last: &LogId) -> Result<(), DiskError> {
        let _wal = self.all_in_database()?;
        let bytes = encode(PURGED, last)?;
        let transaction = self.database.begin_write()?;
        transaction.open_table(LOG)?.retain_in(..=last.index, |_, _| false)?;
        transaction.open_table(VALUES)?.insert(PURGED, bytes.as_slice())?;
        Ok(transaction.commit()?)
    }

    pub(crate) fn committed(&self) -> Option<LogId> {
        self.lock_committed().committed
    }

    pub(crate) fn set_committed(&self, committed: Option<LogId>) {
        self.lock_committed().committed = committed;
    }

    /// Encrypts some entries again, from an index on, and returns the last one's index.
    pub(crate) fn reseal_entries(&self, from: u64) -> Result<Option<u64>, DiskError> {
        let _wal = self.all_in_database()?;
        let transaction = self.database.begin_write()?;
        let last = {
            let mut table = transaction.open_table(LOG)?;
            let mut sealed = Vec::new();
            for row in table.range(from..)?.take(RESEAL_BATCH) {
                let (index, record) = row?;
                let content = self.unseal_entry(index.value(), record.value())?;
                sealed
                    .push((index.value(), self.vault.seal(Label::Entry(index.value()), &content)));
            }
            for (index, record) in &sealed {
                table.insert(index, record.as_slice())?;
            }
            sealed.last().map(|(index, _)| *index)
        };
        transaction.commit()?;
        Ok(last)
    }

    fn unseal_entry(&self, index: u64, record: &[u8]) -> Result<Vec<u8>, DiskError> {
        self.vault.unseal(Label::Entry(index), record).map_err(|source| {
            let what = format!("log entry {index}");
            DiskError::Sealed { what, path: self.path.clone(), source: source.into() }
        })
    }

    fn open_entry(&self, index: u64, record: &[u8]) -> Result<Entry, DiskError> {
        let content = self.unseal_entry(index, record)?;
        postcard::from_bytes(&content)
            .map_err(|source| DiskError::Format { what: "log entry", source: source.into() })
    }

    pub(super) fn lock_committed(&self) -> MutexGuard<'_, CommitState> {
        self.commit_state.lock()
    }

    pub(super) fn lock_wal(&self) -> MutexGuard<'_, WriteAheadLog> {
        self.wal.lock()
    }
}

fn encode_entry(entry: &Entry) -> Result<Vec<u8>, DiskError> {
    postcard::to_vec(entry)
        .map_err(|source| DiskError::Format { what: "log entry", source: source.into() })
}

//! A note of the log's last entry, beside the log. A log that ends before this entry was cut.
//!
//! The note is written after each flush of the log. It has no flush of its own, which would double
//! the cost. So after a power cut it may be behind the log, but never ahead of it: before entries
//! are removed on purpose, the note is lowered and flushed.
//!
//! Content: index of the last entry (8 bytes, little-endian) and its CRC-32. Stores of version 1
//! have no such file.

use parking_lot::{Mutex, MutexGuard};
use std::{
    fs::{File, OpenOptions},
    io,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::Path,
};

const INDEX: usize = 8;
const BYTES: usize = INDEX + 4;

pub(super) struct EndNote {
    file: File,
    noted: Mutex<Option<u64>>,
}

impl EndNote {
    pub(super) fn open(path: &Path) -> io::Result<EndNote> {
        let mut options = OpenOptions::new();
        let options = options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(path)?;
        let noted = Mutex::new(read(&file));
        Ok(EndNote { file, noted })
    }

    /// Index of the last entry that is known to have been on the disk.
    pub(super) fn last(&self) -> Option<u64> {
        *self.lock()
    }

    /// Notes that the log is on the disk up to this entry. If the write fails, the note stays
    /// behind.
    pub(super) fn advance(&self, last: u64) {
        let mut noted = self.lock();
        match self.file.write_all_at(&encode(last), 0) {
            Ok(()) => *noted = Some(last),
            Err(error) => tracing::debug!(%error, "cannot note the end of the log"),
        }
    }

    /// Lowers the note before the entries from `from` on are removed.
    pub(super) fn lower(&self, from: u64) -> io::Result<()> {
        let mut noted = self.lock();
        if noted.is_none_or(|noted| noted < from) {
            return Ok(());
        }
        match from.checked_sub(1) {
            Some(last) => self.file.write_all_at(&encode(last), 0)?,
            None => self.file.set_len(0)?,
        }
        self.file.sync_data()?;
        *noted = from.checked_sub(1);
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Option<u64>> {
        self.noted.lock()
    }
}

fn encode(last: u64) -> [u8; BYTES] {
    let mut bytes = [0; BYTES];
    bytes[..INDEX].copy_from_slice(&last.to_le_bytes());
    let sum = crc32fast::hash(&bytes[..INDEX]);
    bytes[INDEX..].copy_from_slice(&sum.to_le_bytes());
    bytes
}

fn read(file: &File) -> Option<u64> {
    let mut bytes = [0; BYTES];
    file.read_exact_at(&mut bytes, 0).ok()?;
    let last = u64::from_le_bytes(*bytes.first_chunk()?);
    (bytes == encode(last)).then_some(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_note_is_read_back_and_a_damaged_one_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("end");
        let open = || EndNote::open(&path).unwrap();
        assert_eq!(open().last(), None);
        open().lower(0).unwrap();
        open().advance(0);
        assert_eq!(open().last(), Some(0));
        open().advance(700);
        // Removing entries beyond the end changes nothing.
        open().lower(701).unwrap();
        assert_eq!(open().last(), Some(700));
        open().lower(300).unwrap();
        assert_eq!(open().last(), Some(299));
        open().lower(0).unwrap();
        assert_eq!(open().last(), None);
        std::fs::write(&path, [7; BYTES]).unwrap();
        assert_eq!(open().last(), None);
    }
}

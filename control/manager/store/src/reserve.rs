//! Disk space that is set aside for the store.
//!
//! The reserve is released in pieces, each at the moment when a write needs it. Whatever has filled
//! the disk is usually still writing, and would take a reserve that was released all at once.

use redb::{BackendError, StorageBackend};
use shoal_common::{is_disk_full, unless_missing};
use std::{
    fs, io,
    ops::Bound,
    path::{Path, PathBuf},
};

/// Files beside a store that only occupy space. The manager creates them. All methods block.
#[derive(Clone, Debug)]
pub struct Reserve {
    directory: PathBuf,
}

impl Reserve {
    /// Number of files in a complete reserve.
    pub const PIECES: usize = 64;

    /// The reserve of the store in this directory.
    pub fn of(store: &Path) -> Reserve {
        Reserve { directory: store.with_extension("reserve") }
    }

    /// The directory of the pieces.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The paths of all pieces, whether or not they exist, in the order of their release.
    pub fn pieces(&self) -> impl DoubleEndedIterator<Item = PathBuf> {
        (0..Self::PIECES).map(|number| self.directory.join(number.to_string()))
    }

    /// Runs `write`, and repeats it after releasing another piece as long as the disk is full.
    pub fn cover<T>(&self, mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let mut pieces = self.pieces();
        loop {
            let error = match write() {
                Err(error) if is_disk_full(&error) => error,
                result => return result,
            };
            let piece = pieces.find(|piece| fs::remove_file(piece).is_ok()).ok_or(error)?;
            tracing::warn!(piece = %piece.display(), "the disk is full; using the manager's reserve");
        }
    }

    /// Releases the whole reserve.
    pub fn remove(&self) -> io::Result<()> {
        unless_missing(fs::remove_dir_all(&self.directory)).map(drop)
    }
}

/// A file of the store whose writes may use the reserve.
#[derive(Debug)]
pub(crate) struct CoveredFile<B> {
    pub(crate) file: B,
    pub(crate) reserve: Reserve,
}

impl<B: StorageBackend> StorageBackend for CoveredFile<B> {
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.reserve.cover(|| Ok(self.file.write(offset, data)?))?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.reserve.cover(|| Ok(self.file.set_len(len)?))?)
    }

    /// Never repeated: after a failed flush the kernel may have dropped the data.
    fn sync_data(&self) -> Result<(), BackendError> {
        self.file.sync_data()
    }

    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.file.read(offset, out)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_range(start, end)
    }

    fn try_lock_shared_range(
        &self,
        start: Bound<u64>,
        end: Bound<u64>,
    ) -> Result<bool, BackendError> {
        self.file.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.query_lock_range(start, end)
    }
}

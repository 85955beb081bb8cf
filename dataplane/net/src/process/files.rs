//! The lock and the saved table in the run-time directory, which a cleaner may delete.
use super::{Applied, NetError, Process};
use rustix::fs::{FlockOperation, flock};
use shoal_processes::{
    RepairPace,
    deleted::{is_deleted, is_missing},
};
use std::{
    fs::{File, OpenOptions},
    path::{Path, PathBuf},
    time::Instant,
};

/// The file in its run-time directory that a `shoal net` process keeps locked.
pub const LOCK_FILE: &str = "lock";

pub(super) struct RuntimeFiles {
    directory: PathBuf,
    pub(super) lock: File,
    pace: RepairPace,
}

impl RuntimeFiles {
    pub(super) fn new(directory: &Path, lock: File) -> RuntimeFiles {
        RuntimeFiles { directory: directory.to_owned(), lock, pace: RepairPace::default() }
    }

    /// Writes the files again that were deleted. The lock comes last: until then, the deleted lock
    /// shows others that a missing table means nothing.
    pub(super) fn restore(&mut self, process: &Process, state: &mut Applied) {
        let lacks_table =
            is_missing(&process.table_file) || state.journal.path().is_some_and(is_missing);
        let lacks_lock = is_deleted(&self.lock);
        if !(lacks_table || lacks_lock) || !self.pace.admits(Instant::now()) {
            return;
        }
        tracing::warn!(lacks_table, lacks_lock, "writing missing run-time files again");
        if lacks_table {
            state.is_saved = false;
            process.save(state);
        }
        if lacks_lock {
            match lock(&self.directory) {
                Ok(lock) => self.lock = lock,
                Err(error) => tracing::warn!(%error, "cannot replace the deleted lock"),
            }
        }
    }
}

/// Allows one process for each directory. The lock ends with the process.
pub(super) fn lock(directory: &Path) -> Result<File, NetError> {
    let path = directory.join(LOCK_FILE);
    let open = OpenOptions::new().create(true).truncate(false).write(true).open(&path);
    let file = open.map_err(|source| NetError::File { path, source })?;
    flock(&file, FlockOperation::NonBlockingLockExclusive)
        .map_err(|_| NetError::Running(directory.to_owned()))?;
    Ok(file)
}

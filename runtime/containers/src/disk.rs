//! Paths of a container's files, and atomic writes to them.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};
use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_common::{
    Backoff, Durability, JsonFile, JsonFileError, OnDamage, replace_file, unless_missing,
};

use crate::error::{IoContext, RuntimeError};
use crate::info::{ExitStatus, Started};
use crate::lost_files;

/// Number of attempts to remove a directory in which files are still created, and the pause between
/// them.
const REMOVE_ATTEMPTS: u32 = 10;
const PAUSE: Duration = Duration::from_millis(20);
/// Pause between two attempts to take a lock: initial and maximum value. A shim that has recorded
/// the exit status holds its lock for less than a millisecond more.
const MIN_LOCK_PAUSE: Duration = Duration::from_micros(250);
const MAX_LOCK_PAUSE: Duration = Duration::from_millis(5);
/// Maximum time between a process's fork and its exec on a busy machine.
/// Until its exec, a child of the daemon holds a copy of every lock.
const FORK_TO_EXEC: Duration = Duration::from_secs(1);

/// The two directories of one container.
#[derive(Debug, Clone)]
pub(crate) struct Dirs {
    /// Persistent files: `data_root/<id>`.
    pub(crate) data: PathBuf,
    /// Run-time files: `exec_root/<id>` with the OCI bundle and the shim's socket.
    pub(crate) bundle: PathBuf,
}

impl Dirs {
    pub(crate) fn container(&self) -> PathBuf {
        self.data.join("container.json")
    }
    /// The same file of a container that was started and is removed after its end.
    pub(crate) fn container_in_memory(&self) -> PathBuf {
        self.bundle.join("container.json")
    }
    pub(crate) fn started(&self) -> PathBuf {
        self.data.join("started.json")
    }
    pub(crate) fn exit(&self) -> PathBuf {
        self.data.join("exit.json")
    }
    /// The exit status is written here, in memory, if the disk is full or the container is removed
    /// after its end.
    fn exit_in_memory(&self) -> PathBuf {
        self.bundle.join("exit.json")
    }
    /// The exit status as soon as it is known, while output is still being delivered. It counts
    /// only if the shim is killed before it writes the final one.
    pub(crate) fn early_exit(&self) -> PathBuf {
        self.bundle.join("early-exit.json")
    }
    pub(crate) fn log(&self, id: &str) -> PathBuf {
        self.data.join(format!("{id}-json.log"))
    }
    pub(crate) fn files(&self) -> PathBuf {
        self.bundle.join("files")
    }
    pub(crate) fn lock(&self) -> PathBuf {
        self.bundle.join("lock")
    }
    pub(crate) fn shim_log(&self) -> PathBuf {
        self.bundle.join("shim.log")
    }

    /// Writes the container's exit status.
    pub(crate) fn write_exit(&self, status: &ExitStatus) -> Result<(), RuntimeError> {
        write_durable_json(&self.exit(), status).or_else(|e| {
            write_json(&self.exit_in_memory(), status).map_err(|_| e) // report the first error
        })
    }

    /// Writes the container's exit status without waiting for the disk, unless the file system in
    /// memory is full.
    pub(crate) fn write_exit_in_memory(&self, status: &ExitStatus) -> Result<(), RuntimeError> {
        write_json(&self.exit_in_memory(), status)
            .or_else(|e| write_durable_json(&self.exit(), status).map_err(|_| e))
    }

    /// Reads the container's exit status; `None` if none was written.
    pub(crate) fn read_exit(&self) -> Result<Option<ExitStatus>, RuntimeError> {
        match read_json(&self.exit_in_memory())? {
            None => read_json(&self.exit()),
            in_memory => Ok(in_memory),
        }
    }

    /// Reads the start record, and returns whether the container was started. No start waits for the
    /// disk, so a power cut may leave the record empty. That is no damage.
    pub(crate) fn read_start(&self) -> Result<(Option<Started>, bool), RuntimeError> {
        if fs::metadata(self.started()).is_ok_and(|file| file.len() == 0) {
            return Ok((None, true));
        }
        let started: Option<Started> = read_json(&self.started())?;
        let has_started = started.is_some();
        Ok((started, has_started))
    }

    /// Deletes the start record and exit status of the previous run.
    pub(crate) fn delete_last_run(&self) -> Result<(), RuntimeError> {
        [self.started(), self.exit(), self.exit_in_memory(), self.early_exit()]
            .iter()
            .try_for_each(|path| remove_file(path))
    }

    /// Takes the lock as [`Dirs::try_lock`] does, but waits for a lock that is only held for a
    /// moment. A process forked by another thread holds copies of all the daemon's locks until its
    /// exec.
    pub(crate) fn lock_with_timeout(&self) -> Result<Option<File>, RuntimeError> {
        let deadline = Instant::now() + FORK_TO_EXEC;
        let mut backoff = Backoff::new(MIN_LOCK_PAUSE, MAX_LOCK_PAUSE);
        loop {
            let lock = self.try_lock()?;
            // A shim that has written its start record holds the lock until the container ends.
            let has_ended = self.exit().exists() || self.exit_in_memory().exists();
            let runs = self.started().exists() && !has_ended;
            if lock.is_some() || runs || Instant::now() > deadline {
                return Ok(lock);
            }
            sleep(backoff.advance());
        }
    }

    /// Takes the lock that a running shim holds. `None` while a shim holds it.
    pub(crate) fn try_lock(&self) -> Result<Option<File>, RuntimeError> {
        let path = self.lock();
        let file = match File::options().read(true).write(true).open(&path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                // A cleaner may have deleted the file, and a new one would be free.
                if lost_files::shim_without_lock(self)?.is_some() {
                    return Ok(None);
                }
                fs::create_dir_all(&self.bundle).at("create", &self.bundle)?;
                File::create(&path).at("create", &path)?
            }
            other => other.at("open", &path)?,
        };
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Some(file)),
            Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
            Err(e) => Err(e).at("lock", &path),
        }
    }
}

/// Atomically replaces a file that must survive a power failure.
pub(crate) fn write_durable(path: &Path, bytes: &[u8]) -> Result<(), RuntimeError> {
    replace_file(path, bytes, Durability::PowerCut).at("write", path)
}

/// Atomically replaces a file that is needed only while the container runs. It is not synced: a
/// sync also waits for all other writes to the disk, and a container has a dozen such files.
pub(crate) fn write_atomic(path: &Path, bytes: &[u8]) -> Result<(), RuntimeError> {
    replace_file(path, bytes, Durability::ProcessEnd).at("write", path)
}

/// [`write_durable`] of a value as JSON.
pub(crate) fn write_durable_json(path: &Path, value: &impl Serialize) -> Result<(), RuntimeError> {
    write_durable(path, &json(path, value)?)
}

/// [`write_atomic`] of a value as JSON.
pub(crate) fn write_json(path: &Path, value: &impl Serialize) -> Result<(), RuntimeError> {
    write_atomic(path, &json(path, value)?)
}

fn json(path: &Path, value: &impl Serialize) -> Result<Vec<u8>, RuntimeError> {
    serde_json::to_vec(value)
        .map_err(|source| RuntimeError::Damaged { path: path.to_owned(), source })
}

/// Reads a JSON file; `None` if it does not exist.
pub(crate) fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, RuntimeError> {
    match JsonFile::new(path, OnDamage::Fail).read() {
        Ok(value) => Ok(value),
        Err(JsonFileError::Damaged { path, source }) => Err(RuntimeError::Damaged { path, source }),
        Err(JsonFileError::Io { action, source, .. }) => Err(source).at(action, path),
    }
}

/// Removes a file if it exists.
pub(crate) fn remove_file(path: &Path) -> Result<(), RuntimeError> {
    unless_missing(fs::remove_file(path)).map(drop).at("delete", path)
}

/// Removes a directory and its content if it exists.
pub(crate) fn remove_tree(path: &Path) -> Result<(), RuntimeError> {
    for _ in 0..REMOVE_ATTEMPTS {
        match shoal_common::remove_tree(path) {
            // A shim that is ending may just have created a directory for an exec.
            Err(e) if e.kind() == io::ErrorKind::DirectoryNotEmpty => sleep(PAUSE),
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e).at("delete", path),
            _ => return Ok(()),
        }
    }
    Err(io::Error::from(io::ErrorKind::DirectoryNotEmpty)).at("delete", path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lifecycle::Lifecycle;
    use shoal_test_support::timing;

    #[test]
    fn an_exit_status_that_does_not_fit_in_one_place_is_in_the_other() {
        let home = tempfile::tempdir().unwrap();
        let (full, free) = (home.path().join("none"), home.path().to_owned());
        let status = Lifecycle::created().exit_status();
        let dirs = Dirs { data: free.clone(), bundle: full.clone() };
        dirs.write_exit_in_memory(&status).unwrap();
        assert_eq!(dirs.read_exit().unwrap().as_ref(), Some(&status));
        fs::remove_file(dirs.exit()).unwrap();
        let dirs = Dirs { data: full, bundle: free };
        dirs.write_exit(&status).unwrap();
        assert_eq!(dirs.read_exit().unwrap(), Some(status));
    }

    #[test]
    fn a_start_record_that_a_power_cut_has_emptied_is_no_damage() {
        let home = tempfile::tempdir().unwrap();
        let dirs = Dirs { data: home.path().to_owned(), bundle: home.path().join("bundle") };
        assert!(matches!(dirs.read_start(), Ok((None, false))));
        fs::write(dirs.started(), "").unwrap();
        assert!(matches!(dirs.read_start(), Ok((None, true))));
        fs::write(dirs.started(), "{").unwrap();
        assert!(dirs.read_start().is_err());
    }

    #[test]
    fn a_lock_copied_by_a_forked_process_is_waited_for_and_a_shims_is_not() {
        let home = tempfile::tempdir().unwrap();
        let dirs = Dirs { data: home.path().to_owned(), bundle: home.path().join("bundle") };
        let lock = dirs.try_lock().unwrap().expect("the lock is free");
        let copy = lock.try_clone().unwrap();
        drop(lock);
        assert!(dirs.try_lock().unwrap().is_none(), "the copy holds it");
        let exec = std::thread::spawn(move || {
            sleep(Duration::from_millis(50));
            drop(copy);
        });
        let lock = dirs.lock_with_timeout().unwrap().expect("the copy is closed soon");
        exec.join().unwrap();
        // A shim was started: its start record exists, so `lock_with_timeout` does not wait.
        fs::write(dirs.started(), "{}").unwrap();
        let begin = Instant::now();
        assert!(dirs.lock_with_timeout().unwrap().is_none());
        timing::at_most(begin.elapsed(), FORK_TO_EXEC, "finding a shim's lock");
        drop(lock);
    }
}

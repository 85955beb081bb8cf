//! Keeps supervisor and daemon from changing the data plane at the same time.
//!
//! A daemon writes the data root's lock, and then kills whoever has the supervisor's. A supervisor takes
//! its own lock, and then looks whether the other one was written. So one of them sees the other. The
//! supervisor keeps checking, so that it can prepare the handover before it is killed. It never takes the
//! daemon's lock, which would keep the daemon from starting.
//!
//! If a cleaner deletes the supervisor's lock, the supervisor takes a new one. Until then, a daemon finds
//! it by the deleted file.
use anyhow::{Result, bail};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::{FlockOperation, fcntl_lock, inotify},
    process::{Flock, FlockType, Signal, fcntl_getlk, kill_process},
};
use serde::{Deserialize, Serialize};
use shoal_common::repairs::{self, Repaired};
use shoal_processes::{RepairPace, deleted};
use std::{
    fs::{self, File},
    io,
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

/// The supervisor's lock, in the run-time directory.
const OWN_LOCK: &str = "supervisor.lock";
/// The daemon's lock and the node's membership, in the data root.
const DAEMON_LOCK: &str = "lock";
const MEMBERSHIP: &str = "swarm/node.json";
/// How often the files are compared without a notice from the kernel.
const LOOK_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };
/// Looks for which the supervisor's lock must be missing before it is restored. If the whole directory
/// is being removed, that is done by then.
const MISSING_LOOKS: u32 = 10;
/// Number of polls within which a killed supervisor must have ended.
const END_TRIES: u32 = 2_000;
const END_PAUSE: Duration = Duration::from_millis(5);

/// A file's inode and the time of its last write. `None` if it is missing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Stamp(Option<(u64, i64, i64)>);

impl Stamp {
    pub(super) fn of_lock(data_root: &Path) -> Stamp {
        Stamp::of(&data_root.join(DAEMON_LOCK))
    }

    pub(super) fn of_membership(data_root: &Path) -> Stamp {
        Stamp::of(&data_root.join(MEMBERSHIP))
    }

    fn of(path: &Path) -> Stamp {
        Stamp(fs::metadata(path).ok().map(|file| (file.ino(), file.mtime(), file.mtime_nsec())))
    }
}

/// The supervisor's right to change the data plane.
pub(super) struct Turn {
    lock: File,
    exec_root: PathBuf,
    /// It ends when one of these changes. The first is the daemon's lock.
    files: [(PathBuf, Stamp); 2],
}

impl Turn {
    /// `None` if the data root was locked again since `locked`.
    pub(super) fn take(data_root: &Path, exec_root: &Path, locked: Stamp) -> Result<Option<Turn>> {
        // A teardown may be removing the directory, which must get no new file.
        if Stamp::of_lock(data_root) != locked {
            return Ok(None);
        }
        let lock = lock(exec_root)?;
        let files = [
            (data_root.join(DAEMON_LOCK), locked),
            (data_root.join(MEMBERSHIP), Stamp::of_membership(data_root)),
        ];
        Ok(Some(Turn { lock, exec_root: exec_root.to_owned(), files }).filter(Turn::lasts))
    }

    fn lasts(&self) -> bool {
        self.files.iter().all(|(path, stamp)| Stamp::of(path) == *stamp)
            && !deleted::is_missing(&self.exec_root)
    }

    /// Blocks until the data root is locked again, or the node's files are removed or replaced.
    pub(super) fn wait_for_end(&mut self) {
        // A host may have no instance of inotify left.
        let notices = inotify::init(inotify::CreateFlags::CLOEXEC).ok().filter(|notices| {
            inotify::add_watch(notices, &self.files[0].0, inotify::WatchFlags::MODIFY).is_ok()
        });
        let mut polled = Vec::from_iter(notices.iter().map(|fd| PollFd::new(fd, PollFlags::IN)));
        let mut pace = RepairPace::default();
        let mut missing_looks = 0;
        while self.lasts() && poll(&mut polled, Some(&LOOK_INTERVAL)) != Ok(1) {
            missing_looks = if deleted::is_deleted(&self.lock) { missing_looks + 1 } else { 0 };
            if missing_looks >= MISSING_LOOKS && pace.admits(Instant::now()) {
                self.restore_lock();
            }
        }
    }

    fn restore_lock(&mut self) {
        match lock(&self.exec_root) {
            Ok(lock) => {
                self.lock = lock;
                let path = self.exec_root.join(OWN_LOCK);
                repairs::record(Repaired::File, &path.to_string_lossy(), "it was deleted");
            }
            Err(error) => tracing::warn!(%error, "cannot restore the supervisor's lock"),
        }
    }
}

/// Creates the supervisor's lock without taking it. While it exists, [`end`] needs no search.
pub(super) fn open_lock(exec_root: &Path) -> io::Result<File> {
    File::options().create(true).append(true).mode(0o600).open(exec_root.join(OWN_LOCK))
}

fn lock(exec_root: &Path) -> io::Result<File> {
    let lock = open_lock(exec_root)?;
    fcntl_lock(&lock, FlockOperation::LockExclusive)?;
    Ok(lock)
}

/// Ends a supervisor that stands in. The caller has locked the data root.
pub(crate) fn end(exec_root: &Path) -> Result<()> {
    let path = exec_root.join(OWN_LOCK);
    if deleted::is_missing(&path) {
        for holder in deleted::holders(&path, super::SUPERVISOR)? {
            end_holder_of(&holder.path)?;
        }
    }
    // The supervisor may have restored its lock during the search.
    end_holder_of(&path)
}

fn end_holder_of(path: &Path) -> Result<()> {
    let Ok(lock) = File::open(path) else { return Ok(()) };
    for _ in 0..END_TRIES {
        let Some(held) = fcntl_getlk(&lock, &Flock::from(FlockType::WriteLock))? else {
            return Ok(());
        };
        if let Some(pid) = held.pid {
            // It may already have exited.
            let _ = kill_process(pid, Signal::KILL);
        }
        thread::sleep(END_PAUSE);
    }
    bail!("the process that has locked {} does not exit", path.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_outlasts_its_deleted_lock_but_not_the_next_daemon() {
        let home = tempfile::tempdir().unwrap();
        let root = home.path();
        let mut turn = Turn::take(root, root, Stamp::of_lock(root)).unwrap().unwrap();
        fs::remove_file(root.join(OWN_LOCK)).unwrap();
        let waiting = thread::spawn(move || turn.wait_for_end());
        while !root.join(OWN_LOCK).exists() {
            assert!(!waiting.is_finished());
            thread::sleep(END_PAUSE);
        }
        fs::write(root.join(DAEMON_LOCK), "1").unwrap();
        waiting.join().unwrap();
    }

    #[test]
    fn a_turn_ends_with_the_run_time_directory() {
        let data_root = tempfile::tempdir().unwrap();
        let exec_root = tempfile::tempdir().unwrap();
        let locked = Stamp::of_lock(data_root.path());
        let turn = Turn::take(data_root.path(), exec_root.path(), locked).unwrap().unwrap();
        drop(exec_root);
        assert!(!turn.lasts());
    }
}

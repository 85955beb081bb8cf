//! Keeps supervisor and daemon from changing the data plane at the same time.
//!
//! A daemon writes the data root's lock, and then kills whoever has the supervisor's. A supervisor takes
//! its own lock, and then looks whether the other one was written. So one of them sees the other. Daemons
//! of earlier versions kill nobody, so the supervisor goes on looking. It never takes their lock, which
//! would keep them from starting.
use anyhow::{Result, bail};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::{FlockOperation, fcntl_lock, inotify},
    process::{Flock, FlockType, Signal, fcntl_getlk, kill_process},
};
use serde::{Deserialize, Serialize};
use std::{
    fs::{self, File},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

/// The supervisor's lock, in the run-time directory.
const OWN_LOCK: &str = "supervisor.lock";
/// The daemon's lock and the node's membership, in the data root.
const DAEMON_LOCK: &str = "lock";
const MEMBERSHIP: &str = "swarm/node.json";
/// How often the files are compared without a notice from the kernel.
const LOOK_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };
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

    fn of(path: &Path) -> Stamp {
        Stamp(fs::metadata(path).ok().map(|file| (file.ino(), file.mtime(), file.mtime_nsec())))
    }
}

/// The supervisor's right to change the data plane.
pub(super) struct Turn {
    _lock: File,
    /// It ends when one of these changes. The first is the daemon's lock.
    files: [(PathBuf, Stamp); 3],
}

impl Turn {
    /// `None` if the data root was locked again since `locked`.
    pub(super) fn take(data_root: &Path, exec_root: &Path, locked: Stamp) -> Result<Option<Turn>> {
        // A teardown may be removing the directory, which must get no new file.
        if Stamp::of_lock(data_root) != locked {
            return Ok(None);
        }
        let path = exec_root.join(OWN_LOCK);
        let lock = File::options().create(true).append(true).mode(0o600).open(&path)?;
        fcntl_lock(&lock, FlockOperation::LockExclusive)?;
        let present = |path: PathBuf| (path.clone(), Stamp::of(&path));
        let files = [
            (data_root.join(DAEMON_LOCK), locked),
            present(data_root.join(MEMBERSHIP)),
            present(path),
        ];
        Ok(Some(Turn { _lock: lock, files }).filter(Turn::lasts))
    }

    fn lasts(&self) -> bool {
        self.files.iter().all(|(path, stamp)| Stamp::of(path) == *stamp)
    }

    /// Blocks until the data root is locked again, or the node's files are removed or replaced.
    pub(super) fn wait_for_end(&self) {
        // A host may have no instance of inotify left.
        let notices = inotify::init(inotify::CreateFlags::CLOEXEC).ok().filter(|notices| {
            inotify::add_watch(notices, &self.files[0].0, inotify::WatchFlags::MODIFY).is_ok()
        });
        let mut polled = Vec::from_iter(notices.iter().map(|fd| PollFd::new(fd, PollFlags::IN)));
        while self.lasts() && poll(&mut polled, Some(&LOOK_INTERVAL)) != Ok(1) {}
    }
}

/// Ends a supervisor that stands in. The caller has locked the data root.
pub(crate) fn end(exec_root: &Path) -> Result<()> {
    let path = exec_root.join(OWN_LOCK);
    let Ok(lock) = File::open(&path) else { return Ok(()) };
    for _ in 0..END_TRIES {
        let Some(held) = fcntl_getlk(&lock, &Flock::from(FlockType::WriteLock))? else {
            return Ok(());
        };
        if let Some(pid) = held.pid {
            // It may just have ended by itself.
            let _ = kill_process(pid, Signal::KILL);
        }
        thread::sleep(END_PAUSE);
    }
    bail!("the process that has locked {} does not exit", path.display())
}

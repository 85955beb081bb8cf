//! Time limits for work that the kernel may block for ever: a mount, or access to a file whose
//! server is gone.
//!
//! A thread that is blocked in the kernel cannot be ended. So while one waits for a path beyond its
//! limit, further accesses to that path fail at once, and the number of threads has a bound.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_common::Mounts;

/// Time limit for access to a file system. A server that answers takes milliseconds.
const ACCESS_TIMEOUT: Duration =
    if cfg!(test) { Duration::from_secs(1) } else { Duration::from_secs(10) };
/// Maximum number of late accesses to one file system, whatever their paths. At the bound all
/// accesses to it fail at once.
/// Each late access holds a thread that cannot be stopped.
const MAX_LATE: usize = 32;

/// The accesses that have exceeded their limit. Threads belong to the process, and so does this.
static LATE: Mutex<Vec<LateAccess>> = Mutex::new(Vec::new());

struct LateAccess {
    path: PathBuf,
    /// An operator may replace a dead mount by another one, which deserves a new attempt.
    file_system: String,
    /// Alive as long as the access.
    running: Weak<()>,
}

/// Runs `work` on `path` in a thread of its own and waits for it. `None` if it takes longer than
/// `limit`, if an earlier access to the path has done so and still waits, or if the host cannot start
/// another thread. A late thread continues, and its result is dropped.
pub fn within<T: Send + 'static>(
    path: &Path,
    limit: Duration,
    work: impl FnOnce(&Path) -> T + Send + 'static,
) -> Option<T> {
    if is_blocked(path) {
        return None;
    }
    let (own, alive) = (path.to_owned(), Arc::new(()));
    let running = Arc::downgrade(&alive);
    let result = in_thread(limit, move || {
        let _alive = alive;
        work(&own)
    });
    if result.is_none() {
        let file_system = file_system(path);
        LATE.lock().push(LateAccess { path: path.to_owned(), file_system, running });
    }
    result
}

/// Accesses a file system, with a time limit.
pub(crate) fn with_timeout<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    within(path, ACCESS_TIMEOUT, work).unwrap_or_else(|| {
        let seconds = ACCESS_TIMEOUT.as_secs();
        let reason =
            format!("no response within {seconds} s; is the server of its file system there?");
        Err(io::Error::new(io::ErrorKind::TimedOut, reason))
    })
}

/// Like [`within`], for a caller that bounds the number of late threads itself.
pub(crate) fn in_thread<T: Send + 'static>(
    limit: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (done, result) = sync_channel(1);
    let thread = thread::Builder::new().name("may-hang".to_owned());
    thread.spawn(move || drop(done.send(work()))).ok()?;
    result.recv_timeout(limit).ok()
}

fn is_blocked(path: &Path) -> bool {
    let mut late = LATE.lock();
    late.retain(|access| access.running.strong_count() > 0);
    if late.is_empty() {
        return false;
    }
    let file_system = file_system(path);
    let same: Vec<_> = late.iter().filter(|access| access.file_system == file_system).collect();
    same.len() >= MAX_LATE || same.iter().any(|access| access.path == path)
}

/// The device number of the file system with this path, by the mount table alone: a look at the path
/// could block. So links are not followed.
fn file_system(path: &Path) -> String {
    let mounts = Mounts::read().unwrap_or_default();
    mounts.containing(path).map(|mount| mount.device.clone()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testserver::Gone;
    use rustix::fs::{Mode, OFlags, open};
    use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
    use shoal_test_support::wait_for;

    const SHORT: Duration = Duration::from_millis(50);
    const LONG: Duration = Duration::from_secs(60);

    /// The number of threads that wait after an access to each of these paths.
    fn threads_left(paths: impl Iterator<Item = PathBuf>) -> usize {
        let threads = Arc::new(());
        for path in paths {
            let thread = Arc::clone(&threads);
            assert!(within(&path, SHORT, move |path| (path.exists(), thread)).is_none());
        }
        Arc::strong_count(&threads) - 1
    }

    #[test]
    fn a_path_whose_server_is_gone_holds_one_thread_and_its_file_system_a_few() {
        let server = Gone::new().unwrap();
        assert_eq!(threads_left((0..10).map(|_| server.path().join("data"))), 1);
        let others = (0..2 * MAX_LATE).map(|n| server.path().join(n.to_string()));
        assert_eq!(threads_left(others), MAX_LATE - 1);
        assert_eq!(within(Path::new("/proc"), LONG, Path::exists), Some(true));
    }

    #[test]
    fn a_path_is_tried_again_when_its_access_has_ended() {
        let home = tempfile::tempdir().unwrap();
        let (release, held) = sync_channel::<()>(0);
        assert_eq!(within(home.path(), SHORT, move |_| held.recv().is_ok()), None);
        assert_eq!(within(home.path(), LONG, Path::exists), None);
        drop(release);
        assert!(wait_for("the path is tried again", || within(home.path(), LONG, Path::exists)));
    }

    #[test]
    fn a_path_is_tried_again_when_another_file_system_is_mounted_there() {
        let server = Gone::new().unwrap();
        // Like a thread that waits for the server, these two keep the file system and the access alive.
        let _file_system =
            open(server.path(), OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).unwrap();
        let (_release, held) = sync_channel::<()>(0);
        assert_eq!(within(server.path(), SHORT, move |_| held.recv().is_ok()), None);
        unmount(server.path(), UnmountFlags::DETACH).unwrap();
        mount("tmpfs", server.path(), "tmpfs", MountFlags::empty(), None).unwrap();
        assert_eq!(within(server.path(), LONG, Path::exists), Some(true));
    }
}

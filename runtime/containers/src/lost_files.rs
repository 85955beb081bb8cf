//! Finds a shim whose files a cleaner has deleted, and has the shim put them back.
//!
//! The start record in the data root names the container's first process, whose parent is the shim.

use std::convert::Infallible;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use rustix::process::Pid;
use shoal_common::repairs::{self, Repaired};
use shoal_common::{short_id, tick};
use shoal_processes::RepairPace;
use shoal_processes::deleted::{held_by, is_missing, parent_of};

use crate::disk::Dirs;
use crate::error::{IoContext, RuntimeError};
use crate::runtime::{Container, blocking};
use crate::shim::session::SOCKET;
use crate::wire::{Kind, Reply, Request, read_frame, write_frame};

/// Files that every running container has. The shim checks the others whenever it is asked.
const ESSENTIAL: [&str; 4] = [SOCKET, "lock", "shim.json", "config.json"];
/// How often they are checked. A request for the shim does not wait for that.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A shim that takes longer is asked again later.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The running shim whose lock was deleted, if there is one.
pub(crate) fn shim_without_lock(dirs: &Dirs) -> Result<Option<Pid>, RuntimeError> {
    Ok(possible_shim(dirs)?.filter(|shim| held_by(*shim, &dirs.lock()).is_some()))
}

/// After the container's end, this may be any process.
fn possible_shim(dirs: &Dirs) -> Result<Option<Pid>, RuntimeError> {
    let started = match dirs.read_start() {
        Ok((started, _)) => started,
        Err(RuntimeError::Damaged { .. }) => None,
        Err(error) => return Err(error),
    };
    Ok(started.and_then(|started| parent_of(Pid::from_raw(started.pid)?)))
}

/// Whether the bundle lacks a file that a running container has.
pub(crate) fn are_missing(dirs: &Dirs) -> bool {
    ESSENTIAL.iter().any(|name| is_missing(&dirs.bundle.join(name)))
}

/// Has a running shim restore its missing files. Does nothing without such a shim. Blocks.
pub(crate) fn restore(dirs: &Dirs, id: &str) -> Result<(), RuntimeError> {
    if !are_missing(dirs) {
        return Ok(());
    }
    let Some(shim) = possible_shim(dirs)? else { return Ok(()) };
    let stream = match connect(dirs, shim) {
        Ok(stream) => stream,
        // The shim has just answered another request, and closed the deleted socket.
        Err(_) if !are_missing(dirs) => return Ok(()),
        Err(error) if shim_without_lock(dirs)?.is_none() => {
            tracing::debug!(container = id, %error, "no shim can restore a container's files");
            return Ok(());
        }
        // A shim of an earlier version cannot be reached without its socket.
        Err(error) => return Err(error).at("reach the shim of", &dirs.bundle),
    };
    ask(stream).at("restore the files in", &dirs.bundle)?;
    let object = format!("the run-time files of container {}", short_id(id));
    repairs::record(Repaired::File, &object, "they were deleted");
    Ok(())
}

/// [`restore`] for a task.
pub(crate) async fn restore_for(container: &Container) -> Result<(), RuntimeError> {
    let dirs = container.dirs.clone();
    let id = container.id().to_owned();
    blocking(move || restore(&dirs, &id)).await
}

/// Restores a running container's files whenever they are missing.
pub(crate) async fn watch(container: &Container) -> Infallible {
    let mut pace = RepairPace::default();
    let mut has_warned = false;
    loop {
        tick(CHECK_INTERVAL).await;
        if !are_missing(&container.dirs) || !pace.admits(Instant::now()) {
            continue;
        }
        let restored = restore_for(container).await;
        if let Err(error) = &restored
            && !has_warned
        {
            tracing::warn!(
                container = container.id(), %error,
                "cannot restore a container's deleted files; restart it to use exec and attach"
            );
        }
        has_warned = restored.is_err();
    }
}

fn connect(dirs: &Dirs, shim: Pid) -> io::Result<UnixStream> {
    if let Some(socket) = held_by(shim, &dirs.bundle.join(SOCKET)) {
        return UnixStream::connect(socket.path);
    }
    // The path of a Unix socket is limited to 108 bytes.
    let directory = File::open(&dirs.bundle)?;
    UnixStream::connect(format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd()))
}

fn ask(mut stream: UnixStream) -> io::Result<()> {
    stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
    write_frame(&mut stream, Kind::Request, &serde_json::to_vec(&Request::RestoreFiles)?)?;
    let Some((Kind::Reply, payload)) = read_frame(&mut stream)? else {
        return Err(io::Error::other("the shim runs an older version of Shoal"));
    };
    match serde_json::from_slice(&payload)? {
        Reply::Ok | Reply::Running(_) => Ok(()),
        Reply::Failed(failure) => Err(io::Error::other(failure.reason)),
    }
}

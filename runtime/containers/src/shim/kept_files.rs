//! Keeps the bundle's files open, to put them back after a cleaner has deleted them. An open file
//! costs no memory of the shim's own.

use std::fs::{self, File};
use std::io::{self, Read, Seek};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use rustix::net::{Shutdown, shutdown};
use shoal_common::{Durability, replace_file, unless_missing};
use shoal_processes::deleted::{hold, is_missing};

use super::container::{STATE, STATE_FILES, listen};
use super::session::SOCKET;
use crate::disk::Dirs;
use crate::seccomp::program;

/// The files of a running container. The current directory is its bundle.
pub(super) struct KeptFiles {
    dirs: Dirs,
    records: Vec<Record>,
    /// Replaces the lock that the shim was started with. That one stays open, too.
    new_lock: Option<File>,
    listener: UnixListener,
    /// Lets the daemon connect after the socket was deleted.
    socket_file: OwnedFd,
}

/// A file that does not change while the container runs.
struct Record {
    path: PathBuf,
    file: File,
}

impl KeptFiles {
    /// Call this when the container has started, so that libcontainer's state is complete.
    pub(super) fn open(dirs: &Dirs, id: &str, listener: &UnixListener) -> io::Result<KeptFiles> {
        let state = dirs.bundle.join(STATE).join(id);
        // Without its filter an exec would run unconfined, so the filter is restored first.
        let paths = [
            dirs.bundle.join(program::FILE),
            state.join(STATE_FILES[0]),
            state.join(STATE_FILES[1]),
            dirs.bundle.join("volumes.json"),
            dirs.container_in_memory(),
            dirs.bundle.join("config.json"),
            dirs.bundle.join("shim.json"),
        ];
        let mut records = Vec::new();
        for path in paths {
            records.extend(unless_missing(File::open(&path))?.map(|file| Record { path, file }));
        }
        Ok(KeptFiles {
            dirs: dirs.clone(),
            records,
            new_lock: None,
            listener: listener.try_clone()?,
            socket_file: hold(Path::new(SOCKET))?,
        })
    }

    /// Puts back what is missing. The caller must serve the returned listener, which replaces the
    /// last one.
    pub(super) fn restore(&mut self) -> io::Result<Option<UnixListener>> {
        if is_missing(&self.dirs.bundle.join(SOCKET)) {
            // The directory may have been deleted, too.
            fs::create_dir_all(&self.dirs.bundle)?;
            std::env::set_current_dir(&self.dirs.bundle)?;
        }
        for record in &self.records {
            if is_missing(&record.path) && !self.is_outdated(record)? {
                record.write()?;
            }
        }
        if is_missing(&self.dirs.lock()) {
            self.new_lock = Some(lock_at(&self.dirs.lock())?);
        }
        if !is_missing(Path::new(SOCKET)) {
            return Ok(None);
        }
        let listener = listen(Path::new(SOCKET))?;
        self.socket_file = hold(Path::new(SOCKET))?;
        let old = std::mem::replace(&mut self.listener, listener.try_clone()?);
        // This ends the thread that accepts on it.
        shutdown(&old, Shutdown::Read)?;
        Ok(Some(listener))
    }

    /// The daemon itself deletes the container's record in memory when it writes a newer one to disk.
    fn is_outdated(&self, record: &Record) -> io::Result<bool> {
        if record.path != self.dirs.container_in_memory() {
            return Ok(false);
        }
        Ok(fs::metadata(self.dirs.container())?.modified()? > record.file.metadata()?.modified()?)
    }
}

impl Record {
    fn write(&self) -> io::Result<()> {
        let mut content = Vec::new();
        let mut file = &self.file;
        file.rewind()?;
        file.read_to_end(&mut content)?;
        self.path.parent().map_or(Ok(()), fs::create_dir_all)?;
        replace_file(&self.path, &content, Durability::ProcessEnd)
    }
}

/// The file is locked before it gets its name, since a free lock means that the shim has ended.
fn lock_at(path: &Path) -> io::Result<File> {
    let new = path.with_extension("new");
    let file = File::create(&new)?;
    flock(&file, FlockOperation::NonBlockingLockExclusive)?;
    fs::rename(new, path)?;
    Ok(file)
}

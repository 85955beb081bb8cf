//! Finds a process whose lock or socket a cleaner has deleted from the run-time directory.
//!
//! A missing file never proves that a process has ended. The process still has the file open, so the
//! kernel lists it in `/proc/PID/fd` (proc_pid_fd(5)). A socket even accepts connections by that path,
//! if its process has called [`hold`].
use crate::process::arguments_of;
use procfs::process::Process;
use rustix::{
    fs::{Mode, OFlags, fstat},
    process::{Pid, geteuid},
};
use std::{
    ffi::{OsStr, OsString},
    fs, io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::fs::MetadataExt as _,
    },
    path::{Path, PathBuf},
};
use tokio::net::UnixStream;

/// Keeps a file of any type reachable after its deletion, for as long as the result is open.
pub fn hold(path: &Path) -> io::Result<OwnedFd> {
    Ok(rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?)
}

/// Whether an open file has lost its name.
pub fn is_deleted(file: impl AsFd) -> bool {
    fstat(file).is_ok_and(|stat| stat.st_nlink == 0)
}

/// Whether nothing is at `path`. Any other error proves nothing.
pub fn is_missing(path: &Path) -> bool {
    fs::symlink_metadata(path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// A deleted file that a process has open.
#[derive(Debug)]
pub struct HeldFile {
    /// The process.
    pub pid: Pid,
    /// Leads to the file for as long as the process keeps it open.
    pub path: PathBuf,
}

/// The file that was at `path`, in all processes of this mount namespace with an argument that
/// contains `word`. It looks at every process, so call it only if the file is missing.
pub fn holders(path: &Path, word: &str) -> io::Result<Vec<HeldFile>> {
    let own_mounts = fs::read_link("/proc/self/ns/mnt")?;
    let has_word = |argument: &OsString| argument.to_string_lossy().contains(word);
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let entry = entry?;
        let Ok(pid) = entry.file_name().to_string_lossy().parse::<u32>() else { continue };
        // The two links are cheaper to read than the arguments. Most processes are the kernel's
        // threads, which have no program. In another namespace, the same path is another node's or a
        // container's.
        if fs::read_link(entry.path().join("exe")).is_ok()
            && fs::read_link(entry.path().join("ns/mnt")).is_ok_and(|mounts| mounts == own_mounts)
            && arguments_of(pid).is_some_and(|arguments| arguments.iter().any(has_word))
        {
            found.extend(Pid::from_raw(pid.cast_signed()).and_then(|pid| held_by(pid, path)));
        }
    }
    Ok(found)
}

/// The file that was at `path`, if this process has it open.
pub fn held_by(pid: Pid, path: &Path) -> Option<HeldFile> {
    let mut name = resolved(path).into_os_string();
    name.push(" (deleted)");
    let descriptors = fs::read_dir(directory_of(pid).join("fd")).ok()?;
    let mut paths = descriptors.flatten().map(|descriptor| descriptor.path());
    let path = paths.find(|descriptor| {
        // Any user can give a file this name in a namespace of their own, but not this owner.
        fs::read_link(descriptor).is_ok_and(|target| target.as_os_str() == name)
            && fs::metadata(descriptor)
                .is_ok_and(|file| file.nlink() == 0 && file.uid() == geteuid().as_raw())
    })?;
    Some(HeldFile { pid, path })
}

/// The parent of a process. `None` if the process is gone.
pub fn parent_of(pid: Pid) -> Option<Pid> {
    Pid::from_raw(Process::new(pid.as_raw_nonzero().get()).ok()?.stat().ok()?.ppid)
}

/// Connects to the process that listens on the deleted `socket`, and names it in its arguments.
pub async fn connect(socket: &Path) -> Option<UnixStream> {
    let name = socket.file_name().and_then(OsStr::to_str)?;
    let holders = holders(socket, name).inspect_err(|error| {
        tracing::warn!(%error, "cannot look for a process whose socket was deleted");
    });
    for holder in holders.ok()? {
        // A process that has been replaced no longer listens.
        if let Ok(stream) = UnixStream::connect(&holder.path).await
            && stream.peer_cred().is_ok_and(|peer| peer.pid() == Some(holder.pid.as_raw_pid()))
        {
            tracing::debug!(?holder, "found a process whose socket was deleted");
            return Some(stream);
        }
    }
    None
}

fn directory_of(pid: Pid) -> PathBuf {
    Path::new("/proc").join(pid.as_raw_pid().to_string())
}

/// The path as the kernel shows it. Its directories may have been deleted, too.
fn resolved(path: &Path) -> PathBuf {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return path.to_owned();
    };
    let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
    parent.canonicalize().unwrap_or_else(|_| resolved(parent)).join(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        fs::File,
        io::Read as _,
        os::unix::fs::symlink,
        process::{Command, Stdio},
    };

    #[test]
    fn the_holder_of_a_deleted_file_is_found_until_it_ends() {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir_all(home.path().join("run/node")).unwrap();
        symlink("run", home.path().join("link")).unwrap();
        let lock = home.path().join("link/node/lock");
        let mut command = Command::new("sh");
        command.args(["-c", "echo; read line # holder"]).stderr(File::create(&lock).unwrap());
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        // Its arguments can be read when it prints.
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let found = |word| Vec::from_iter(holders(&lock, word).unwrap().iter().map(|it| it.pid));
        assert_eq!(found("# holder"), []);

        fs::remove_dir_all(home.path().join("run/node")).unwrap();
        assert_eq!(found("# holder"), [Pid::from_child(&child)]);
        assert_eq!(found("# another"), []);
        assert_eq!(parent_of(Pid::from_child(&child)), Some(rustix::process::getpid()));

        child.wait().unwrap();
        assert_eq!(found("# holder"), []);
    }
}

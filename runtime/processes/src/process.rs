//! A running process, which an earlier daemon may have started.
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    fs, io,
    os::unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
    path::Path,
    time::Duration,
};
use tokio::{
    net::{UnixStream, unix::pipe},
    time::timeout,
};

/// How long a process may take to exit after a signal.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);

/// A handle on a process. Its signals never reach a later process with the same id.
#[derive(Debug)]
pub struct Process {
    pid: u32,
    /// Like a pipe, a pidfd becomes readable when the process exits (pidfd_open(2)).
    pidfd: pipe::Receiver,
}

impl Process {
    /// The process at the other end of a socket. The kernel names it, so it cannot pose as another.
    pub fn of_peer(stream: &UnixStream) -> io::Result<Process> {
        let pid = stream.peer_cred()?.pid().and_then(Pid::from_raw);
        Process::open(pid.ok_or(io::ErrorKind::NotConnected)?)
    }

    /// The process that has this id now.
    pub fn open(pid: Pid) -> io::Result<Process> {
        let pidfd = pipe::Receiver::from_owned_fd_unchecked(pidfd_open(pid, PidfdFlags::empty())?)?;
        Ok(Process { pid: pid.as_raw_nonzero().get().unsigned_abs(), pidfd })
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Waits until the process has exited.
    pub async fn ended(&self) {
        let _ = self.pidfd.readable().await;
    }

    /// Sends SIGKILL without waiting. Fails if the process is gone.
    pub fn start_kill(&self) -> io::Result<()> {
        Ok(pidfd_send_signal(&self.pidfd, Signal::KILL)?)
    }

    /// Sends SIGKILL, and waits up to 3 s for the exit.
    pub async fn kill(&self) {
        self.signal_and_wait(Signal::KILL).await;
    }

    /// Sends SIGTERM, and kills the process if it has not exited after 3 s.
    pub async fn terminate(&self) {
        self.signal_and_wait(Signal::TERM).await;
        self.kill().await;
    }

    async fn signal_and_wait(&self, signal: Signal) {
        if pidfd_send_signal(&self.pidfd, signal).is_ok() {
            let _ = timeout(EXIT_TIMEOUT, self.ended()).await;
        }
    }

    /// The arguments after the program's name. `None` if they cannot be read.
    pub fn arguments(&self) -> Option<Vec<OsString>> {
        arguments_of(self.pid)
    }

    /// Whether it runs the file that is now at `program`, with libraries as new as the caller's.
    /// Upgrades replace both. `None` if unknown.
    pub fn runs(&self, program: &Path) -> Option<bool> {
        Some(self.is_same_file("exe", program)? && !self.has_outdated_library())
    }

    /// A deleted library that the caller also uses does not count. Helpers are thus replaced when
    /// the daemon restarts, and not while a package manager is still unpacking files.
    fn has_outdated_library(&self) -> bool {
        let deleted = deleted_libraries(&format!("/proc/{}/maps", self.pid));
        !deleted.is_empty() && !deleted.is_subset(&deleted_libraries("/proc/self/maps"))
    }

    /// Whether it is in the network namespace that is mounted at `netns`. `None` if unknown.
    pub fn is_in(&self, netns: &Path) -> Option<bool> {
        self.is_same_file("ns/net", netns)
    }

    fn is_same_file(&self, entry: &str, path: &Path) -> Option<bool> {
        let own = fs::metadata(format!("/proc/{}/{entry}", self.pid)).ok()?;
        let other = fs::metadata(path).ok()?;
        Some(own.dev() == other.dev() && own.ino() == other.ino())
    }
}

pub(crate) fn arguments_of(pid: u32) -> Option<Vec<OsString>> {
    let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let words = line.strip_suffix(b"\0")?.split(|byte| *byte == 0);
    Some(words.skip(1).map(|word| OsStr::from_bytes(word).to_owned()).collect())
}

/// The inode numbers of the deleted libraries in a memory map (proc_pid_maps(5)).
fn deleted_libraries(maps: &str) -> BTreeSet<u64> {
    let maps = fs::read_to_string(maps).unwrap_or_default();
    let deleted = maps.lines().filter(|line| line.ends_with(" (deleted)") && line.contains(".so"));
    deleted.filter_map(|line| line.split_whitespace().nth(4)?.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        env,
        io::Read as _,
        process::{Command, Stdio},
    };

    #[tokio::test]
    async fn a_peer_is_identified_by_its_program_file_and_arguments() {
        let (ours, _theirs) = UnixStream::pair().unwrap();
        let peer = Process::of_peer(&ours).unwrap();
        assert_eq!(peer.pid(), std::process::id());
        assert_eq!(peer.arguments().unwrap(), Vec::from_iter(env::args_os().skip(1)));
        assert_eq!(peer.runs(Path::new("/proc/self/exe")), Some(true));
        assert_eq!(peer.runs(Path::new("/bin/sh")), Some(false));
        assert_eq!(peer.runs(Path::new("/proc/self/missing")), None);
    }

    #[tokio::test]
    async fn a_process_is_outdated_once_its_library_is_deleted() {
        let maps = fs::read_to_string("/proc/self/maps").unwrap();
        let libc = maps.split_whitespace().find(|word| word.ends_with("/libc.so.6")).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let copy = directory.path().join("libc.so.6");
        fs::copy(libc, &copy).unwrap();
        let shell = Path::new("/bin/sh");
        let mut command = Command::new(shell);
        command.args(["-c", "echo; read line"]).env("LD_LIBRARY_PATH", directory.path());
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        // It has loaded its libraries when it prints.
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let process = Process::open(Pid::from_child(&child)).unwrap();
        assert_eq!(process.runs(shell), Some(true));
        fs::remove_file(copy).unwrap();
        assert_eq!(process.runs(shell), Some(false));
        child.wait().unwrap();
    }
}

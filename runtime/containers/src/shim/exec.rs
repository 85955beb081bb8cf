//! One exec session: a helper process, its streams, and its connection to the daemon.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::symlink;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use super::container::{STATE, STATE_FILES, failure_of, listen, pipe_of, uid_of};
use super::control::Shared;
use super::helper::{ADAPTED, CONSOLE, PROCESS, Status};
use super::notes::note;
use super::{ShimConfig, console, control};
use crate::spec::TerminalSize;
use crate::wire::{
    CHUNK, ExecRequest, Failure, Kind, PROBE, Reply, read_frame, write_frame, write_reply,
};

/// After the process has ended, its streams are closed if they are idle for this long. A background
/// child may otherwise keep them open forever.
const DRAIN: Duration = Duration::from_millis(100);

/// Serves one exec from its request to its exit code.
pub(super) fn serve(
    mut stream: UnixStream,
    request: ExecRequest,
    shared: &Shared,
) -> io::Result<()> {
    match spawn(&request, shared) {
        Ok(session) => session.carry(stream),
        Err(failure) => write_reply(&mut stream, &Reply::Failed(failure)),
    }
}

/// A session's directory in the bundle. Dropping it deletes the directory.
struct Directory {
    path: PathBuf,
    /// Directory with its files, if the bundle's file system was full.
    data_dir: Option<PathBuf>,
}

impl Directory {
    /// Creates the directory with the helper's input files. `/run` is a tmpfs of limited size that
    /// other programs may fill. If it is full, the files are in the container's persistent
    /// directory, and a symbolic link refers to them. A full tmpfs can still create links of up to
    /// 127 characters.
    fn make(number: u64, request: &ExecRequest, config: &ShimConfig) -> io::Result<Directory> {
        let path = PathBuf::from(format!("exec-{number}"));
        fs::create_dir(&path)?;
        let directory = Directory { path, data_dir: None };
        match directory.fill(request, &config.id) {
            Err(e) if e.kind() == io::ErrorKind::StorageFull => {}
            filled => return filled.map(|()| directory),
        }
        let path = directory.path.clone();
        drop(directory);
        let data_dir = config.data.join(&path);
        // A killed shim may have left this directory.
        let _ = fs::remove_dir_all(&data_dir);
        fs::create_dir(&data_dir)?;
        symlink(&data_dir, &path)?;
        let directory = Directory { path, data_dir: Some(data_dir) };
        directory.fill(request, &config.id)?;
        Ok(directory)
    }

    fn fill(&self, request: &ExecRequest, id: &str) -> io::Result<()> {
        // libcontainer leaves a socket behind for each exec. With a copy of its state here, the
        // sockets are deleted with this directory.
        fs::create_dir(self.path.join(id))?;
        for name in STATE_FILES {
            fs::copy(Path::new(STATE).join(id).join(name), self.path.join(id).join(name))?;
        }
        let process = serde_json::to_vec(&request.process)?;
        // The helper writes a file of the same size later. Writing it now reserves the space.
        [PROCESS, ADAPTED].iter().try_for_each(|name| fs::write(self.path.join(name), &process))
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        let removed = match &self.data_dir {
            None => fs::remove_dir_all(&self.path),
            Some(data_dir) => {
                fs::remove_file(&self.path).and_then(|()| fs::remove_dir_all(data_dir))
            }
        };
        if let Err(e) = removed {
            note("delete the directory of an exec", e);
        }
    }
}

struct Session {
    directory: Option<Directory>,
    status: File,
    outputs: Vec<(Kind, File)>,
    stdin: Option<File>,
    /// Socket that receives the terminal.
    listener: Option<UnixListener>,
    wants_stdin: bool,
    is_probe: bool,
}

fn spawn(request: &ExecRequest, shared: &Shared) -> Result<Session, Failure> {
    prepare(request, shared).map_err(|e| failure_of(&e))
}

fn prepare(request: &ExecRequest, shared: &Shared) -> io::Result<Session> {
    let number = shared.sessions.fetch_add(1, Ordering::Relaxed);
    let directory = Directory::make(number, request, &shared.config)?;
    let path = directory.path.clone();
    let uid = uid_of(&request.process);
    let mut outputs = Vec::new();
    let (mut stdin, mut listener) = (None, None);
    let [mut child_in, mut child_out, mut child_err] = [const { None::<OwnedFd> }; 3];
    if request.tty {
        listener = Some(listen(&path.join(CONSOLE))?);
    } else {
        let (read, write) = pipe_of(uid)?;
        outputs.push((Kind::Stdout, control::file(read)));
        child_out = Some(write);
        let (read, write) = pipe_of(uid)?;
        outputs.push((Kind::Stderr, control::file(read)));
        child_err = Some(write);
        if request.stdin {
            let (read, write) = pipe_of(uid)?;
            stdin = Some(control::file(write));
            child_in = Some(read);
        }
    }
    let (status, status_write) = pipe_with(PipeFlags::CLOEXEC)?;
    let stdio = |fd: Option<OwnedFd>| fd.map_or_else(Stdio::null, Stdio::from);
    let [program, args @ ..] = shared.config.exec_command.as_slice() else {
        return Err(io::Error::other("no exec helper is configured"));
    };
    let mut command = Command::new(program);
    command
        .args(args)
        .arg("--bundle")
        .arg(std::env::current_dir()?)
        .arg("--session")
        .arg(&path)
        .arg("--status")
        .arg(format!("/proc/self/fd/{}", status_write.as_raw_fd()))
        .stdin(stdio(child_in))
        .stdout(stdio(child_out))
        .stderr(stdio(child_err));
    {
        // Only this child may inherit the descriptor. The lock prevents other threads from starting
        // a child meanwhile.
        let _alone = shared.spawning.lock();
        fcntl_setfd(&status_write, FdFlags::empty())?;
        // The first thread reaps all children.
        command.spawn()?;
        drop(status_write);
    }
    // Closes this process's copies of the child's descriptors.
    drop(command);
    Ok(Session {
        directory: Some(directory),
        status: File::from(status),
        outputs,
        stdin,
        listener,
        wants_stdin: request.stdin,
        is_probe: request.process.get(PROBE).is_some(),
    })
}

impl Session {
    /// Transfers all streams until the process has ended. If the daemon disconnects, the process
    /// continues, and its output is discarded. A health probe is ended then: nobody would keep its time
    /// limit any more.
    fn carry(mut self, mut stream: UnixStream) -> io::Result<()> {
        let mut lines = Vec::new();
        let pid = match self.next_status(&mut lines)? {
            Some(Status::Started(pid)) => pid,
            Some(Status::Failed(failure)) => {
                return write_reply(&mut stream, &Reply::Failed(failure));
            }
            Some(Status::Exited(_)) | None => {
                let reason = "the exec helper ended without reporting a result".to_owned();
                return write_reply(&mut stream, &Reply::Failed(Failure::of_setup(reason)));
            }
        };
        // Opened before a kill request can arrive, since the process id may be reused later.
        let process = Pid::from_raw(pid).and_then(|p| pidfd_open(p, PidfdFlags::empty()).ok());
        let mut terminal = None;
        if let Some(listener) = self.listener.take() {
            let side = console::receive(&listener)?;
            self.outputs.push((Kind::Stdout, File::from(side.try_clone()?)));
            self.stdin = self.wants_stdin.then(|| side.try_clone().map(File::from)).transpose()?;
            terminal = Some(side);
        }
        let _ = write_reply(&mut stream, &Reply::Running(pid));
        let (input, from) = (self.stdin.take(), stream.try_clone()?);
        let is_probe = self.is_probe;
        thread::Builder::new().name("exec-stdin".to_owned()).spawn(move || match is_probe {
            true => give_up_probe(from, process),
            false => feed(from, input, terminal, process),
        })?;
        let code = self.pump(&mut stream, &mut lines)?;
        // Deleted first, so that nothing remains when the client receives the exit code.
        self.directory = None;
        let _ = write_frame(&mut stream, Kind::Exit, code.to_string().as_bytes());
        let _ = stream.shutdown(Shutdown::Both);
        Ok(())
    }

    /// Streams output until the process has ended and its output is idle. Returns the exit code.
    fn pump(&mut self, stream: &mut UnixStream, lines: &mut Vec<u8>) -> io::Result<i32> {
        let mut code = None;
        let mut chunk = vec![0; CHUNK];
        let drain = Timespec::try_from(DRAIN).map_err(io::Error::other)?;
        loop {
            let mut fds: Vec<PollFd<'_>> =
                self.outputs.iter().map(|(_, f)| PollFd::new(f, PollFlags::IN)).collect();
            if code.is_none() {
                fds.push(PollFd::new(&self.status, PollFlags::IN));
            } else if fds.is_empty() {
                break;
            }
            match poll(&mut fds, code.map(|_| &drain)) {
                Ok(0) => break,
                Ok(_) => {}
                Err(rustix::io::Errno::INTR) => continue,
                Err(e) => return Err(e.into()),
            }
            let ready: Vec<bool> = fds.iter().map(|f| !f.revents().is_empty()).collect();
            let mut is_closed = false;
            // Standard output first: a program that writes to both streams at once usually writes
            // there before it reports an error.
            let mut readable = ready.iter();
            self.outputs.retain_mut(|(kind, file)| {
                if readable.next() != Some(&true) {
                    return true;
                }
                match file.read(&mut chunk) {
                    Ok(n) if n > 0 => drop(write_frame(stream, *kind, &chunk[..n])),
                    Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                    // No process has the terminal open. `login` closes it and opens it again.
                    Err(e) if code.is_none() && e.raw_os_error() == Some(libc::EIO) => {
                        is_closed = true;
                    }
                    // A pipe is closed, or the terminal after the end of the process.
                    _ => return false,
                }
                true
            });
            if code.is_none() && ready.last() == Some(&true) {
                code = Some(match self.next_status(lines)? {
                    Some(Status::Exited(code)) => code,
                    _ => 255,
                });
            } else if is_closed {
                // Ends early if the process ends. An error is returned by the next call.
                let _ = poll(&mut [PollFd::new(&self.status, PollFlags::IN)], Some(&drain));
            }
        }
        Ok(code.unwrap_or(255))
    }

    /// Reads the helper's next status, a line of JSON. `None` at the end of the stream.
    fn next_status(&mut self, pending: &mut Vec<u8>) -> io::Result<Option<Status>> {
        loop {
            if let Some(end) = pending.iter().position(|b| *b == b'\n') {
                let line: Vec<u8> = pending.drain(..=end).collect();
                return Ok(Some(serde_json::from_slice(&line)?));
            }
            let mut chunk = [0; 4096];
            match self.status.read(&mut chunk)? {
                0 => return Ok(None),
                n => pending.extend_from_slice(&chunk[..n]),
            }
        }
    }
}

/// Tells a probe's reaper to give it up when the daemon asks for that, or disconnects. A probe has
/// no input, so the only frame is the request to kill it.
fn give_up_probe(mut from: UnixStream, reaper: Option<OwnedFd>) {
    let _ = read_frame(&mut from);
    // A process of the container may have stopped the reaper.
    for signal in [Signal::TERM, Signal::CONT] {
        // The signal fails only if the reaper has already ended.
        let _ = reaper.as_ref().map(|reaper| pidfd_send_signal(reaper, signal));
    }
}

/// Transfers input to the process until either side closes.
fn feed(
    mut from: UnixStream,
    mut input: Option<File>,
    terminal: Option<OwnedFd>,
    process: Option<OwnedFd>,
) {
    while let Ok(Some((kind, payload))) = read_frame(&mut from) {
        match kind {
            Kind::Stdin if payload.is_empty() => {
                if terminal.is_none() {
                    input = None;
                }
            }
            Kind::Stdin => {
                if let Some(file) = &mut input
                    && file.write_all(&payload).is_err()
                {
                    input = None;
                }
            }
            Kind::Resize => {
                if let (Some(terminal), Ok(size)) =
                    (&terminal, serde_json::from_slice::<TerminalSize>(&payload))
                    && let Err(e) = console::resize(terminal, size)
                {
                    note("resize", e);
                }
            }
            Kind::Kill => {
                // The signal fails only if the process has already ended.
                let _ = process.as_ref().map(|p| pidfd_send_signal(p, Signal::KILL));
            }
            _ => break,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A pipe that contains `content` and has no writer any more.
    fn filled(content: &[u8]) -> File {
        let (read, write) = pipe_with(PipeFlags::CLOEXEC).unwrap();
        File::from(write).write_all(content).unwrap();
        File::from(read)
    }

    #[test]
    fn output_that_waits_in_both_streams_is_sent_before_errors() {
        let mut status = serde_json::to_vec(&Status::Exited(7)).unwrap();
        status.push(b'\n');
        let mut session = Session {
            directory: None,
            status: filled(&status),
            outputs: vec![(Kind::Stdout, filled(b"out")), (Kind::Stderr, filled(b"err"))],
            stdin: None,
            listener: None,
            wants_stdin: false,
            is_probe: false,
        };
        let (mut client, mut stream) = UnixStream::pair().unwrap();
        assert_eq!(session.pump(&mut stream, &mut Vec::new()).unwrap(), 7);
        drop(stream);
        for (kind, payload) in [(Kind::Stdout, b"out"), (Kind::Stderr, b"err")] {
            let (sent, content) = read_frame(&mut client).unwrap().unwrap();
            assert_eq!((sent, content.as_slice()), (kind, payload.as_slice()));
        }
        assert!(read_frame(&mut client).unwrap().is_none());
    }
}

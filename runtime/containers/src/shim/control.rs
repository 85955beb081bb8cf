//! The shim's control socket: one thread accepts connections, and each connection has its own
//! thread.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::net::sockopt::set_socket_send_buffer_size_force;
use rustix::process::pidfd_send_signal;

use super::clients::Clients;
use super::kept_files::KeptFiles;
use super::notes::note;
use super::{ShimConfig, console, exec, signals};
use crate::wire::{Failure, Kind, MAX_CLIENTS, Reply, Request, read_frame, write_reply};

/// Maximum number of concurrent execs. Further requests get an error.
const MAX_EXECS: usize = 256;
/// Maximum number of concurrent connections. It is higher than the limits of execs and attached
/// clients, so that signals are served even if all of these hang.
const MAX_CONNECTIONS: usize = MAX_EXECS + MAX_CLIENTS + 256;
/// Room in an exec's connection after the container's end, bytes: for two pipes of the largest size
/// that an unprivileged process can set, and for what was sent before.
const LAST_OUTPUT_ROOM: usize = 4 << 20;
/// Time limit for the last output of execs. A process outside the container may have their pipes.
const LAST_OUTPUT: Duration = Duration::from_secs(2);

/// The container's first process.
pub(super) struct Process {
    /// A signal through this descriptor cannot reach another process with a reused id.
    pub(super) init: OwnedFd,
    pub(super) terminal: Option<OwnedFd>,
    /// The read end of a pipe whose write end is closed when the exit status is recorded.
    pub(super) ended: OwnedFd,
}

/// State shared by the shim's threads.
pub(super) struct Shared {
    pub(super) config: ShimConfig,
    process: Process,
    clients: Arc<Clients>,
    /// `None` if they could not be opened.
    files: Mutex<Option<KeptFiles>>,
    connections: AtomicUsize,
    execs: AtomicUsize,
    exec_streams: Mutex<Vec<Weak<UnixStream>>>,
    attached: AtomicUsize,
    /// Counter for the names of exec sessions.
    pub(super) sessions: AtomicU64,
    /// Held while a child process is started, see `exec::spawn`.
    pub(super) spawning: Mutex<()>,
}

impl Shared {
    pub(super) fn new(
        config: ShimConfig,
        process: Process,
        clients: Arc<Clients>,
        files: Option<KeptFiles>,
    ) -> Self {
        Self {
            config,
            process,
            clients,
            files: Mutex::new(files),
            connections: AtomicUsize::new(0),
            execs: AtomicUsize::new(0),
            exec_streams: Mutex::default(),
            attached: AtomicUsize::new(0),
            sessions: AtomicU64::new(0),
            spawning: Mutex::new(()),
        }
    }

    /// Waits until the execs that have ended with the container have sent their output and exit
    /// codes, with a time limit. They need not wait for their clients: the connections keep all of
    /// it until it is read, also after the shim's end.
    pub(super) fn finish_execs(&self) {
        for stream in self.exec_streams.lock().iter().filter_map(Weak::upgrade) {
            if let Err(e) = set_socket_send_buffer_size_force(&stream, LAST_OUTPUT_ROOM) {
                note("make room for the output of an exec", e);
            }
        }
        let until = Instant::now() + LAST_OUTPUT;
        while self.execs.load(Ordering::Relaxed) > 0 {
            if Instant::now() >= until {
                return note("exec", "a client has not received all output");
            }
            thread::sleep(Duration::from_millis(2));
        }
    }
}

/// Starts accepting connections.
pub(super) fn start(listener: UnixListener, shared: Arc<Shared>) -> io::Result<()> {
    let accept = move || {
        for stream in listener.incoming() {
            match stream {
                Ok(stream) => spawn_connection(stream, &shared),
                // The socket was shut down, because another one has replaced it.
                Err(e) if e.kind() == io::ErrorKind::InvalidInput => return,
                Err(e) => {
                    note("accept", e);
                    // Probably out of file descriptors. The pause avoids a busy loop.
                    thread::sleep(Duration::from_millis(100));
                }
            }
        }
    };
    thread::Builder::new().name("control".to_owned()).spawn(accept).map(drop)
}

fn spawn_connection(stream: UnixStream, shared: &Arc<Shared>) {
    let own = Arc::clone(shared);
    let serve = move || {
        if let Err(e) = serve(stream, &own) {
            note("connection", e);
        }
    };
    if let Err(e) = thread::Builder::new().name("connection".to_owned()).spawn(serve) {
        note("thread", e);
    }
}

/// A permit for one connection, exec or attached client. Dropping it frees the permit.
struct Permit<'a>(&'a AtomicUsize);

impl<'a> Permit<'a> {
    fn acquire(in_use: &'a AtomicUsize, max: usize) -> Option<Permit<'a>> {
        let permit = Permit(in_use);
        (in_use.fetch_add(1, Ordering::Relaxed) < max).then_some(permit)
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

fn serve(mut stream: UnixStream, shared: &Arc<Shared>) -> io::Result<()> {
    let too_many = |what: String| {
        Reply::Failed(Failure { reason: format!("more than {what} of this container"), code: 126 })
    };
    let Some(_permit) = Permit::acquire(&shared.connections, MAX_CONNECTIONS) else {
        let reply = too_many(format!("{MAX_CONNECTIONS} connections to the shim"));
        return write_reply(&mut stream, &reply);
    };
    let Some((Kind::Request, payload)) = read_frame(&mut stream)? else { return Ok(()) };
    let reply = match serde_json::from_slice(&payload)? {
        Request::Signal(number) => replied(signal(shared, number)),
        Request::Resize(size) => match &shared.process.terminal {
            Some(terminal) => replied(console::resize(terminal, size)),
            // As in Docker, this changes nothing.
            None => Reply::Ok,
        },
        Request::Wait => {
            // The container has started: the socket is served only after that.
            write_reply(&mut stream, &Reply::Ok)?;
            // Returns when the daemon closes the connection, or the container has ended.
            let ended = &shared.process.ended;
            let mut fds = [PollFd::new(&stream, PollFlags::IN), PollFd::new(ended, PollFlags::IN)];
            while poll(&mut fds, None) == Err(Errno::INTR) {}
            return Ok(());
        }
        Request::Exec(request) => match Permit::acquire(&shared.execs, MAX_EXECS) {
            Some(_permit) => {
                if let Err(e) = restore_files(shared) {
                    return write_reply(&mut stream, &replied(Err(e)));
                }
                let known = Arc::new(stream.try_clone()?);
                shared.exec_streams.lock().retain(|other| other.strong_count() > 0);
                shared.exec_streams.lock().push(Arc::downgrade(&known));
                return exec::serve(stream, request, shared);
            }
            None => too_many(format!("{MAX_EXECS} execs")),
        },
        Request::RestoreFiles => replied(restore_files(shared)),
        Request::Attach(request) => match Permit::acquire(&shared.attached, MAX_CLIENTS) {
            Some(_permit) => return shared.clients.serve(stream, request),
            None => too_many(format!("{MAX_CLIENTS} attached clients")),
        },
    };
    write_reply(&mut stream, &reply)
}

fn restore_files(shared: &Arc<Shared>) -> io::Result<()> {
    let Some(files) = &mut *shared.files.lock() else { return Ok(()) };
    files.restore()?.map_or(Ok(()), |listener| start(listener, Arc::clone(shared)))
}

fn signal(shared: &Shared, number: i32) -> io::Result<()> {
    let signal = signals::from_number(number)
        .ok_or_else(|| io::Error::other(format!("no such signal: {number}")))?;
    match pidfd_send_signal(&shared.process.init, signal) {
        // The process has already ended. For most signals, that was their purpose.
        Ok(()) | Err(Errno::SRCH) => Ok(()),
        Err(e) => Err(e.into()),
    }
}

fn replied(result: io::Result<()>) -> Reply {
    match result {
        Ok(()) => Reply::Ok,
        Err(e) => Reply::Failed(Failure::of_setup(e.to_string())),
    }
}

/// Converts a descriptor into a file.
pub(super) fn file(fd: OwnedFd) -> File {
    File::from(fd)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use rustix::pipe::{PipeFlags, pipe_with};
    use rustix::process::{Pid, PidfdFlags, pidfd_open};
    use serde_json::{Value, json};

    use super::*;
    use crate::wire::{ExecRequest, write_frame};

    fn ask(socket: &std::path::Path, request: &Request) -> Reply {
        let mut stream = UnixStream::connect(socket).unwrap();
        let request = serde_json::to_vec(request).unwrap();
        write_frame(&mut stream, Kind::Request, &request).unwrap();
        let (_, reply) = read_frame(&mut stream).unwrap().unwrap();
        serde_json::from_slice(&reply).unwrap()
    }

    #[test]
    fn a_container_whose_execs_all_hang_still_receives_signals() {
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        let pid = Pid::from_raw(i32::try_from(child.id()).unwrap()).unwrap();
        let config = json!({
            "id": "x", "data": "/", "cgroup": "/", "tty": false, "open_stdin": false, "exec_command": [],
            "log": shoal_options::LogConfig::default(),
        });
        let pidfd = pidfd_open(pid, PidfdFlags::empty()).unwrap();
        let config: ShimConfig = serde_json::from_value(config).unwrap();
        let clients = Arc::new(Clients::new(&config, None));
        let (ended, _end) = pipe_with(PipeFlags::CLOEXEC).unwrap();
        let process = Process { init: pidfd, terminal: None, ended };
        let shared = Shared::new(config, process, clients, None);
        shared.execs.store(MAX_EXECS, Ordering::Relaxed);
        shared.connections.store(MAX_EXECS + MAX_CLIENTS, Ordering::Relaxed);
        let home = tempfile::tempdir().unwrap();
        let socket = home.path().join("socket");
        start(UnixListener::bind(&socket).unwrap(), Arc::new(shared)).unwrap();
        for _ in 0..2 {
            let exec =
                ExecRequest { process: Value::Null, tty: false, stdin: false, wants_pid: true };
            let Reply::Failed(failure) = ask(&socket, &Request::Exec(exec)) else {
                panic!("the exec was accepted")
            };
            assert_eq!(failure.reason, "more than 256 execs of this container");
        }
        assert!(matches!(ask(&socket, &Request::Signal(9)), Reply::Ok));
        assert!(!child.wait().unwrap().success());
    }
}

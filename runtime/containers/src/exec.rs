//! Execs: additional processes in a running container, from the daemon's side.

use shoal_common::{boxed, spawn};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use rustix::fs::{Mode, OFlags, ResolveFlags, open, openat2};
use rustix::io::Errno;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{Mutex, mpsc, oneshot};

use crate::app_armor;
use crate::error::{FailedStep, RuntimeError};
use crate::info::Stream;
use crate::lost_files;
use crate::monitor::{check_shim, failed, read_frame, read_reply, send, write_frame};
use crate::oci::{Identity, process_object};
use crate::privileges;
use crate::process::overlay;
use crate::runtime::{Container, Runtime, Shared, blocking};
use crate::spec::{ExecSpec, TerminalSize};
use crate::user::{self, User};
use crate::wire::{CHUNK, ExecRequest, Kind, MAX_FRAME, PROBE, Request};

/// Chunks of output that are queued for a slow reader. When the queue is full, the process blocks.
const QUEUE: usize = 16;

/// A process that was started by [`Runtime::exec`]. Dropping it does not end the process: its
/// output is then discarded and its input is closed.
#[derive(Debug)]
pub struct ExecSession {
    /// Process id on the host.
    pub pid: i32,
    /// Standard input and terminal size. It can be cloned and used separately from the output.
    pub input: ExecInput,
    /// Output in order. The channel closes when the process has ended and all output was received.
    pub output: mpsc::Receiver<(Stream, Bytes)>,
    /// The exit code, sent after the last output was received. An error means that the shim ended
    /// unexpectedly.
    pub exit: oneshot::Receiver<i32>,
}

/// The input side of an exec. All clones refer to the same process.
#[derive(Debug, Clone)]
pub struct ExecInput {
    stream: Arc<Mutex<OwnedWriteHalf>>,
}

impl ExecInput {
    /// Sends bytes to the process's standard input. Waits while the process does not read.
    #[boxed]
    pub async fn write(&self, bytes: &[u8]) -> io::Result<()> {
        let mut stream = self.stream.lock().await;
        for chunk in bytes.chunks(CHUNK) {
            write_frame(&mut *stream, Kind::Stdin, chunk).await?;
        }
        Ok(())
    }

    /// Closes the process's standard input.
    #[boxed]
    pub async fn close(&self) -> io::Result<()> {
        write_frame(&mut *self.stream.lock().await, Kind::Stdin, &[]).await
    }

    /// Kills the process, but not its children.
    #[boxed]
    pub async fn kill(&self) -> io::Result<()> {
        write_frame(&mut *self.stream.lock().await, Kind::Kill, &[]).await
    }

    /// Sets the terminal size in characters.
    #[boxed]
    pub async fn resize(&self, rows: u16, columns: u16) -> io::Result<()> {
        let size = serde_json::to_vec(&TerminalSize { rows, columns })?;
        write_frame(&mut *self.stream.lock().await, Kind::Resize, &size).await
    }
}

impl Runtime {
    /// Starts an additional process in a running container. The process is running when this
    /// returns. Publishes no event: the caller has the exec's id.
    #[boxed]
    pub async fn exec(&self, reference: &str, spec: ExecSpec) -> Result<ExecSession, RuntimeError> {
        self.start_process(reference, spec, false).await
    }

    /// Like [`Runtime::exec`], for a health probe. Whatever it starts ends with it, and it ends when
    /// the session is dropped.
    #[boxed]
    pub async fn exec_probe(&self, id: &str, spec: ExecSpec) -> Result<ExecSession, RuntimeError> {
        self.start_process(id, spec, true).await
    }

    async fn start_process(
        &self,
        reference: &str,
        spec: ExecSpec,
        is_probe: bool,
    ) -> Result<ExecSession, RuntimeError> {
        let container = self.shared.find(reference)?;
        container.check_awake("exec")?;
        if !container.running() {
            return Err(RuntimeError::NotRunning { id: container.id().to_owned() });
        }
        let (shared, it) = (Arc::clone(&self.shared), Arc::clone(&container));
        let mut request = blocking(move || {
            // The bundle says how the process is confined.
            lost_files::restore(&it.dirs, it.id())?;
            check_shim(&it)?;
            request(&shared, &it, &spec)
        })
        .await?;
        if is_probe {
            request.process[PROBE] = true.into();
        }
        let mut stream = send(&container, &Request::Exec(request)).await?;
        let Some(pid) = read_reply(&container, &mut stream).await? else {
            return Err(failed(&container, "it did not report the process id".to_owned()));
        };
        let (read, write) = stream.into_split();
        let (to_output, output) = mpsc::channel(QUEUE);
        let (to_exit, exit) = oneshot::channel();
        spawn(receive(read, to_output, to_exit));
        let input = ExecInput { stream: Arc::new(Mutex::new(write)) };
        Ok(ExecSession { pid, input, output, exit })
    }

    /// Checks that a running container has a user, and the group if one is given:
    /// `[user|uid][:group|gid]`.
    ///
    /// # Errors
    /// [`RuntimeError::Exec`] if a name is unknown or a number out of range.
    #[boxed]
    pub async fn check_user(&self, reference: &str, user: &str) -> Result<(), RuntimeError> {
        let container = self.shared.find(reference)?;
        if !container.running() {
            return Err(RuntimeError::NotRunning { id: container.id().to_owned() });
        }
        let (shared, user) = (Arc::clone(&self.shared), user.to_owned());
        blocking(move || find_user(&shared, &container, &user).map(drop)).await
    }
}

/// Receives output and exit code of one exec. The task ends with the process, or when the session
/// is dropped.
async fn receive(
    mut from: OwnedReadHalf,
    output: mpsc::Sender<(Stream, Bytes)>,
    exit: oneshot::Sender<i32>,
) {
    while let Ok(Some((kind, payload))) = read_frame(&mut from).await {
        let stream = match kind {
            Kind::Stdout => Stream::Stdout,
            Kind::Stderr => Stream::Stderr,
            Kind::Exit => {
                let code = std::str::from_utf8(&payload).ok().and_then(|t| t.parse().ok());
                drop(output);
                // The receiver may have been dropped.
                let _ = exit.send(code.unwrap_or(255));
                return;
            }
            _ => return,
        };
        // If the receiver was dropped, output is discarded. The exit code is still needed.
        let _ = output.send((stream, payload.into())).await;
    }
}

/// Checks that a working directory exists in a container. libcontainer's error would not name it.
fn check_directory(container: &Container, cwd: &str) -> Result<(), RuntimeError> {
    let pid = container.life.borrow().started.as_ref().map_or(0, |started| started.pid);
    let directory = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let Ok(root) = open(format!("/proc/{pid}/root"), directory, Mode::empty()) else {
        return Ok(()); // the container has just ended
    };
    let reason = match openat2(&root, cwd, directory, Mode::empty(), ResolveFlags::IN_ROOT) {
        Err(Errno::NOENT) => "no such file or directory",
        Err(Errno::NOTDIR) => "not a directory",
        // Other errors, such as those of a file server, may not apply to the process.
        _ => return Ok(()),
    };
    // runc's words.
    let reason = format!("chdir to cwd ({cwd:?}) set in config.json failed: {reason}");
    Err(RuntimeError::Exec { reason, code: 127, step: FailedStep::Program })
}

/// Finds a user by the files in a container's root.
fn find_user(shared: &Shared, container: &Container, name: &str) -> Result<User, RuntimeError> {
    let stored = container.stored();
    let image = shared.images.resolve_held(&stored.image_id)?;
    let rootfs = shared.images.prepare(&image, container.id())?;
    user::resolve_in(&rootfs, name, &stored.spec.groups).map_err(|reason| RuntimeError::Exec {
        reason,
        code: 126,
        step: FailedStep::Setup,
    })
}

fn request(
    shared: &Shared,
    container: &Container,
    spec: &ExecSpec,
) -> Result<ExecRequest, RuntimeError> {
    let invalid = |field, reason: &str| RuntimeError::Invalid { field, reason: reason.to_owned() };
    let stored = container.stored();
    if spec.cmd.first().is_none_or(String::is_empty) {
        return Err(invalid("exec command", "No exec command specified"));
    }
    let texts = spec.cmd.iter().chain(&spec.env).chain(&spec.working_dir);
    if texts.into_iter().any(|t| t.contains('\0')) {
        return Err(invalid(
            "exec",
            "arguments, environment and working directory must not contain a zero byte",
        ));
    }
    let cwd = spec.working_dir.as_ref().filter(|d| !d.is_empty()).unwrap_or(&stored.process.cwd);
    if !cwd.starts_with('/') {
        return Err(invalid("exec working directory", "Cwd must be an absolute path"));
    }
    if spec.working_dir.is_some() {
        check_directory(container, cwd)?;
    }
    let name = spec.user.as_ref().filter(|u| !u.is_empty()).unwrap_or(&stored.process.user);
    let user = find_user(shared, container, name)?;
    let mut env = stored.process.env_with_links(&stored.spec.link_env);
    // As in Docker, the container's own value counts.
    if spec.tty && !env.iter().any(|entry| entry.starts_with("TERM=")) {
        env.push("TERM=xterm".to_owned());
    }
    if !spec.tty && stored.spec.tty {
        // The container has it for its own terminal, unless a user has asked for it.
        env.retain(|entry| entry != "TERM=xterm" || stored.spec.env.contains(entry));
    }
    overlay(&mut env, &spec.env);
    let capabilities = privileges::capabilities_of(&stored.spec)?;
    let app_armor = app_armor::for_exec(&container.dirs.bundle)?;
    let identity = Identity { user: &user, capabilities: &capabilities, app_armor };
    let terminal = (spec.tty, spec.terminal_size);
    let mut process = process_object(&stored.spec, &identity, (&spec.cmd, &env), cwd, terminal);
    if spec.privileged {
        privileges::make_privileged(&mut process);
    }
    if process.to_string().len() > MAX_FRAME / 2 {
        return Err(invalid("exec", "command and environment are larger than 2 MiB"));
    }
    Ok(ExecRequest { process, tty: spec.tty, stdin: spec.stdin, wants_pid: true })
}

//! Runs a shim from start to end.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use chrono::Utc;
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{
    Pid, PidfdFlags, Resource, Rlimit, WaitOptions, WaitStatus, getrlimit, pidfd_open, setrlimit,
    wait,
};

use super::ShimConfig;
use super::clients::Clients;
use super::container::{self, Running, failure_of, listen};
use super::control::{self, Process, Shared};
use super::kept_files::KeptFiles;
use super::notes::{self, note};
use super::output::{Outputs, Sinks};
use super::{cause, deadlines};
use crate::cgroup::Hierarchies;
use crate::disk::{Dirs, read_json, write_json};
use crate::info::{ExitStatus, Started};
use crate::wire::{Failure, Reply};

/// Name of the control socket in the bundle.
pub(crate) const SOCKET: &str = "shim.sock";

/// Runs the bundle's container to its end.
pub(super) fn run(bundle: &Path) -> ExitCode {
    cause::start_recording();
    let (_lock, mut report) = match detach(bundle) {
        Ok(kept) => kept,
        Err(e) => {
            note("shim", format!("{}: {e}", bundle.display()));
            return ExitCode::FAILURE;
        }
    };
    let config = match read_json::<ShimConfig>(Path::new("shim.json")) {
        Ok(Some(config)) => config,
        Ok(None) => return refuse(&mut report, "shim.json is missing from the bundle".to_owned()),
        Err(e) => return refuse(&mut report, e.to_string()),
    };
    if let Some(files) = config.open_files
        && let Err(e) = allow_files(files)
    {
        return refuse(&mut report, format!("cannot limit open files to {files}: {e}"));
    }
    let cgroups = match Hierarchies::find() {
        Ok(found) => found,
        Err(e) => return refuse(&mut report, e.to_string()),
    };
    let dirs = Dirs { data: config.data.clone(), bundle: bundle.to_owned() };
    match start(&config, &cgroups, &dirs) {
        Ok(session) => {
            session.running.wait_for_execution();
            send_reply(&mut report, &Reply::Ok);
            drop(report);
            session.live(&config, &cgroups, &dirs);
            ExitCode::SUCCESS
        }
        Err(failure) => {
            container::delete(&config, &cgroups);
            let (code, error) = (failure.code, Some(failure.reason.clone()));
            let finished_at = Utc::now();
            let (signal, oom, oom_kills) = (None, false, 0);
            end(&config, &dirs, &ExitStatus { code, signal, oom, oom_kills, error, finished_at });
            send_reply(&mut report, &Reply::Failed(failure));
            ExitCode::FAILURE
        }
    }
}

/// Sets the limit of open files. The daemon's own limit may be higher than that of its containers.
pub(super) fn allow_files(files: u64) -> io::Result<()> {
    let limit = Rlimit { current: Some(files), ..getrlimit(Resource::Nofile) };
    Ok(setrlimit(Resource::Nofile, limit)?)
}

/// Lets the shim open as many files as it may. Each exec needs several, and without a free one the
/// shim receives no signals for its container either.
fn allow_own_files() -> io::Result<()> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    Ok(setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?)
}

/// Detaches this process from the daemon. Returns the lock file (was standard input) and the stream
/// for the report (was standard output).
fn detach(bundle: &Path) -> io::Result<(OwnedFd, File)> {
    let lock = rustix::io::fcntl_dupfd_cloexec(io::stdin().as_fd(), 3)?;
    let report = rustix::io::fcntl_dupfd_cloexec(io::stdout().as_fd(), 3)?;
    rustix::stdio::dup2_stdin(&File::open("/dev/null")?)?;
    rustix::stdio::dup2_stdout(io::stderr().as_fd())?;
    // Fails only if this process already leads a process group, which is fine.
    let _ = rustix::process::setsid();
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    // Otherwise its name in `top` is the number of the descriptor that it was executed by.
    rustix::thread::set_name(c"shoal-shim")?;
    plain_identity()?;
    std::env::set_current_dir(bundle)?;
    Ok((lock, File::from(report)))
}

/// Resets what a container must not inherit from the daemon: supplementary groups (libcontainer sets
/// none if none are requested), the umask, and the CPU priority that protects the daemon's
/// heartbeats. The process has one thread.
pub(super) fn plain_identity() -> io::Result<()> {
    // Only a daemon with a lower priority, and without the privilege to raise it, keeps its own.
    let _ = rustix::process::setpriority_process(None, 0);
    rustix::thread::set_thread_groups(&[])?;
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    Ok(())
}

struct Session {
    running: Running,
    outputs: Outputs,
    clients: Arc<Clients>,
    shared: Arc<Shared>,
    /// The write end of a pipe. Closing it ends the daemon's connections that wait for the end.
    end: OwnedFd,
    init: Pid,
}

fn start(config: &ShimConfig, cgroups: &Hierarchies, dirs: &Dirs) -> Result<Session, Failure> {
    if let Some(reason) = deadlines::ended_lease(config) {
        return Err(Failure::of_setup(reason));
    }
    let sinks = Sinks::open(&dirs.log(&config.id), &config.log, &config.source)
        .map_err(|e| Failure::of_setup(format!("log driver {}: {e}", config.log.driver.name())))?;
    let listener = listen(Path::new(SOCKET)).map_err(|e| failure_of(&e))?;
    let mut running = container::start(config, cgroups)?;
    // The exec helper sets the container's limit again, which it only knows from the configuration.
    if config.open_files.is_some()
        && let Err(e) = allow_own_files()
    {
        note("limit of open files", e);
    }
    let init = Pid::from_raw(running.pid).expect("a process id is never 0");
    let pidfd = pidfd_open(init, PidfdFlags::empty()).map_err(|e| failure_of(&e))?;
    let started = Started { pid: running.pid, started_at: Utc::now(), last_end: config.last_end };
    write_json(&dirs.started(), &started).map_err(|e| failure_of(&e))?;
    // The process has several threads from here on.
    deadlines::watch(config, cgroups.v2_node(&config.cgroup)).map_err(|e| failure_of(&e))?;
    let streams = std::mem::take(&mut running.outputs);
    let terminal = running.terminal.take();
    let stdin = match &terminal {
        Some(terminal) if config.open_stdin => {
            Some(terminal.try_clone().map_err(|e| failure_of(&e))?)
        }
        _ => running.stdin.take(),
    };
    let clients = Arc::new(Clients::new(config, stdin));
    let outputs =
        Outputs::start(sinks, Arc::clone(&clients), streams).map_err(|e| failure_of(&e))?;
    let (ended, end) = pipe_with(PipeFlags::CLOEXEC).map_err(|e| failure_of(&e))?;
    let process = Process { init: pidfd, terminal, ended };
    let files = KeptFiles::open(dirs, &config.id, &listener);
    let files = files.inspect_err(|e| note("keep the bundle's files", e)).ok();
    let shared = Arc::new(Shared::new(config.clone(), process, Arc::clone(&clients), files));
    control::start(listener, Arc::clone(&shared)).map_err(|e| failure_of(&e))?;
    Ok(Session { running, outputs, clients, shared, end, init })
}

impl Session {
    fn live(self, config: &ShimConfig, cgroups: &Hierarchies, dirs: &Dirs) {
        let status = wait_for(self.init);
        // A log server that does not answer delays the rest by seconds.
        let finished_at = Utc::now();
        // Read before the cgroup is deleted, since it has the counter.
        let oom_kills = cgroups.oom_kills(&config.cgroup);
        let (code, signal) = exit_code(status);
        let error = deadlines::KILLED.get().cloned();
        let status = ExitStatus { code, signal, oom: oom_kills > 0, oom_kills, error, finished_at };
        if let Err(e) = write_json(&dirs.early_exit(), &status) {
            note("early exit status", e);
        }
        if config.shares_pids {
            cgroups.kill(&config.cgroup);
        }
        drop(self.running);
        self.outputs.finish();
        self.shared.finish_execs();
        end(config, dirs, &status);
        container::delete(config, cgroups);
        drop(self.end);
        self.clients.finish();
        notes::finish();
    }
}

/// Reaps children until `init` has ended.
pub(super) fn wait_for(init: Pid) -> Option<WaitStatus> {
    loop {
        match wait(WaitOptions::empty()) {
            Ok(Some((pid, status))) if pid == init => return Some(status),
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(e) => {
                note("wait", e);
                return None;
            }
        }
    }
}

/// Exit code and signal; the code is what a shell would return.
pub(super) fn exit_code(status: Option<WaitStatus>) -> (i32, Option<i32>) {
    match status {
        Some(s) => match (s.exit_status(), s.terminating_signal()) {
            (Some(code), _) => (code, None),
            (None, Some(signal)) => (128 + signal, Some(signal)),
            (None, None) => (255, None),
        },
        None => (255, None),
    }
}

/// Writes the exit status. That of a container which is removed at its end need not survive the host.
fn end(config: &ShimConfig, dirs: &Dirs, status: &ExitStatus) {
    let written = match config.temporary {
        true => dirs.write_exit_in_memory(status),
        false => dirs.write_exit(status),
    };
    if let Err(e) = written {
        note("exit status", e);
    }
}

fn refuse(report: &mut File, reason: String) -> ExitCode {
    send_reply(report, &Reply::Failed(Failure::of_setup(reason)));
    ExitCode::FAILURE
}

fn send_reply(report: &mut File, reply: &Reply) {
    let line = serde_json::to_string(reply).expect("a reply always serialises");
    // If the daemon has died, the next one reads `started.json` or `exit.json` instead.
    if let Err(e) = writeln!(report, "{line}") {
        note("report", e);
    }
}

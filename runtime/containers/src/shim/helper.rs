//! The exec helper: a new single-threaded process that starts an additional process in a container,
//! waits for it, and reports each step as a line of JSON.

use std::error::Error;
use std::fs::{self, File};
use std::io::Write;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::process::ExitCode;

use libcontainer::container::builder::ContainerBuilder;
use libcontainer::syscall::syscall::SyscallType;
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::Pid;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::ShimConfig;
use super::cause;
use super::container::{CgroupGuard, OomScore, adjust_process};
use super::descendants::end_with_probe;
use super::executor::{ContainerExecutor, failure_with_cause};
use super::privileges::FinalPrivileges;
use super::session::{allow_files, exit_code, plain_identity, wait_for};
use crate::cgroup::Hierarchies;
use crate::disk::{Dirs, read_json};
use crate::info::Started;
use crate::wire::{Failure, PROBE};

/// The requested process, in the session's directory.
pub(super) const PROCESS: &str = "process.json";
/// The process with the additional capabilities, as input for libcontainer.
pub(super) const ADAPTED: &str = "adapted.json";
/// Socket that receives the terminal, in the session's directory.
pub(super) const CONSOLE: &str = "console.sock";

/// A status report of the helper.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Status {
    /// The process is running, with this process id on the host.
    Started(i32),
    Failed(Failure),
    Exited(i32),
}

pub(super) fn run(bundle: &Path, session: &Path, status: &Path) -> ExitCode {
    let mut status = match File::options().write(true).open(status) {
        Ok(file) => file,
        Err(e) => {
            eprintln!("{}: {e}", status.display());
            return ExitCode::FAILURE;
        }
    };
    cause::start_recording();
    match start(bundle, session) {
        Ok((pid, probe)) => {
            send_status(&mut status, &Status::Started(pid.as_raw_nonzero().get()));
            if let Some(Err(e)) = probe.map(|running| end_with_probe(pid, &running)) {
                eprintln!("cannot kill the processes of a health check: {e}");
            }
            let (code, _) = exit_code(wait_for(pid));
            send_status(&mut status, &Status::Exited(code));
            ExitCode::SUCCESS
        }
        Err(e) => {
            send_status(&mut status, &Status::Failed(failure_with_cause(&*e)));
            ExitCode::FAILURE
        }
    }
}

/// Starts the process. For a health probe, also returns the pipe that is open while it runs.
fn start(bundle: &Path, session: &Path) -> Result<(Pid, Option<OwnedFd>), Box<dyn Error>> {
    rustix::thread::set_name(c"shoal-exec")?;
    let _oom_score = OomScore::save()?;
    plain_identity()?;
    std::env::set_current_dir(bundle)?;
    let config: ShimConfig = read_json(Path::new("shim.json"))?.ok_or("shim.json is missing")?;
    if let Some(files) = config.open_files {
        // The shim has raised its own limit.
        allow_files(files)?;
    }
    let cgroups = Hierarchies::find()?;
    // This process leaves the cgroup again when the new process exists. Otherwise it would be killed
    // together with the container, and could not report the exit code.
    let cgroup_guard = cgroups.hybrid().then(|| CgroupGuard::enter(&cgroups, &config.cgroup));
    let cgroup_guard = cgroup_guard.transpose()?;
    let mut process: Value = read_json(&session.join(PROCESS))?.ok_or("process.json is missing")?;
    let is_probe = process.as_object_mut().and_then(|process| process.remove(PROBE)).is_some();
    let pipe = is_probe.then(|| pipe_with(PipeFlags::CLOEXEC)).transpose()?;
    adjust_process(&mut process);
    let privileges = FinalPrivileges::take(&mut process)?;
    let adapted = session.join(ADAPTED);
    fs::write(&adapted, serde_json::to_vec(&process)?)?;

    let terminal = process["terminal"].as_bool() == Some(true);
    let dirs = Dirs { data: config.data, bundle: bundle.to_owned() };
    // A damaged record matters only to containers with cgroups of their own.
    let init: Option<Started> = read_json(&dirs.started()).unwrap_or_default();
    let inner =
        init.filter(|_| !cgroups.hybrid()).and_then(|init| cgroups.inner(&config.cgroup, init.pid));
    let session = bundle.join(session);
    let executor = ContainerExecutor {
        privileges: Some(Box::new(privileges)),
        probe: pipe.as_ref().map(|(_, write)| write.as_raw_fd()),
        ..ContainerExecutor::default()
    };
    let (pid, _) = ContainerBuilder::new(config.id, SyscallType::default())
        .with_root_path(&session)?
        .with_console_socket(terminal.then(|| session.join(CONSOLE)))
        .with_executor(executor)
        .as_tenant()
        .with_process(Some(&adapted))
        .with_sub_cgroup(inner)
        .with_detach(true)
        .build()?;
    drop(cgroup_guard);
    let pid = Pid::from_raw(pid.as_raw()).ok_or("libcontainer gave no process id")?;
    Ok((pid, pipe.map(|(read, _)| read)))
}

fn send_status(status: &mut File, report: &Status) {
    let line = serde_json::to_string(report).expect("a status always serialises");
    if let Err(e) = writeln!(status, "{line}") {
        eprintln!("status: {e}");
    }
}

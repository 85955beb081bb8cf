//! Starts a process that keeps running after its parent has exited.
use crate::Process;
use rustix::process::Pid;
use std::{
    fs::{self, File},
    io,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    thread,
};

/// Starts `command` with its standard error appended to `log`, and with this process's log filter.
/// The caller must reap the child.
pub fn spawn_detached(command: &mut Command, log: &Path) -> io::Result<Child> {
    let log = open_log(log)?;
    if let Some(filter) = crate::log::filter() {
        command.env(crate::log::VARIABLE, filter);
    }
    // In its own process group, it does not get a Ctrl-C from the daemon's terminal.
    command.stdout(Stdio::null()).stderr(log).process_group(0).spawn()
}

/// The process also reads the file, to keep the newest lines when it is full.
pub(crate) fn open_log(path: &Path) -> io::Result<File> {
    File::options().create(true).read(true).append(true).open(path)
}

/// A new process that does not serve its control socket yet. Dropping this leaves it running.
#[derive(Debug)]
pub struct Starting {
    process: Process,
    /// `None` only during the drop.
    child: Option<Child>,
    log: PathBuf,
}

/// How a process failed to start.
#[derive(Debug)]
pub struct Exit {
    /// The exit code or signal.
    pub status: ExitStatus,
    /// The last line of the log, where a process explains its failure.
    pub last_line: String,
}

impl Starting {
    /// Like [`spawn_detached`], with an empty standard input.
    pub fn spawn(mut command: Command, log: &Path) -> io::Result<Starting> {
        let mut child = spawn_detached(command.stdin(Stdio::null()), log)?;
        match Process::open(Pid::from_child(&child)) {
            Ok(process) => Ok(Starting { process, child: Some(child), log: log.to_owned() }),
            Err(error) => {
                let _ = child.kill();
                let _ = child.wait();
                Err(error)
            }
        }
    }

    /// The handle to identify or kill it with.
    pub fn process(&self) -> &Process {
        &self.process
    }

    /// `None` while the process runs.
    pub fn exit(&mut self) -> io::Result<Option<Exit>> {
        let Some(child) = &mut self.child else { return Ok(None) };
        let Some(status) = child.try_wait()? else { return Ok(None) };
        let log = fs::read(&self.log).unwrap_or_default();
        let last_line = String::from_utf8_lossy(&log).lines().last().unwrap_or_default().to_owned();
        Ok(Some(Exit { status, last_line }))
    }
}

impl Drop for Starting {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // Without this thread, a process that exits before its parent stays a zombie.
            let _ = thread::Builder::new().spawn(move || child.wait());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_failed_start_is_explained_by_the_last_line_of_the_log() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("log");
        fs::write(&log, "earlier\n").unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", "echo no device >&2; exit 3"]);
        let mut starting = Starting::spawn(command, &log).unwrap();
        starting.process().ended().await;
        let exit = starting.exit().unwrap().unwrap();
        assert_eq!(exit.status.code(), Some(3));
        assert_eq!(exit.last_line, "no device");
        assert_eq!(fs::read_to_string(&log).unwrap(), "earlier\nno device\n");
    }
}

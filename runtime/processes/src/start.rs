//! Starts a process that keeps running after its parent has exited.
use crate::{HangDetector, Process};
use rustix::process::Pid;
use std::{
    fs::{self, File},
    io,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    thread,
    time::Duration,
};
use tokio::time::{Instant, sleep};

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

/// When a process that is not ready counts as hanging. A starved process gets longer.
#[derive(Clone, Copy, Debug)]
pub enum StartLimit {
    /// After this many attempts to connect. A pause of the whole machine costs only one.
    Attempts(u32),
    /// After this time. Use it if one attempt can take long.
    Time(Duration),
}

/// The result of [`Starting::wait_until_ready`].
#[derive(Debug)]
pub enum Startup<T> {
    /// The connection to the process.
    Ready(T),
    /// The process exited before it was ready.
    Exited(Exit),
    /// The process reached its [`StartLimit`] and was killed.
    Hung,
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

    /// Calls `connect` until it returns a connection, with `pause` between the attempts. Cancelling
    /// this leaves the process running.
    pub async fn wait_until_ready<T, F: Future<Output = Option<T>>>(
        &mut self,
        limit: StartLimit,
        pause: Duration,
        mut connect: impl FnMut() -> F,
    ) -> io::Result<Startup<T>> {
        let mut detector = HangDetector::new(1);
        let mut started = Instant::now();
        let mut attempts = 0;
        loop {
            let is_late = match limit {
                StartLimit::Attempts(most) => attempts >= most,
                StartLimit::Time(longest) => started.elapsed() >= longest,
            };
            if is_late {
                if detector.handle_timeout(self.process.pid()) {
                    self.process.kill().await;
                    return Ok(Startup::Hung);
                }
                started = Instant::now();
                attempts = 0;
            }
            if let Some(connection) = connect().await {
                return Ok(Startup::Ready(connection));
            }
            if let Some(exit) = self.exit()? {
                return Ok(Startup::Exited(exit));
            }
            attempts += 1;
            sleep(pause).await;
        }
    }

    /// `None` while the process runs.
    fn exit(&mut self) -> io::Result<Option<Exit>> {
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
    use std::{future::ready, os::unix::process::ExitStatusExt as _};

    const PAUSE: Duration = Duration::from_millis(1);

    #[tokio::test]
    async fn a_starting_process_is_killed_only_at_its_limit() {
        let directory = tempfile::tempdir().unwrap();
        for limit in [StartLimit::Attempts(3), StartLimit::Time(3 * PAUSE)] {
            let mut command = Command::new("sleep");
            command.arg("600");
            let mut starting = Starting::spawn(command, &directory.path().join("log")).unwrap();
            let mut results = [None, None, Some(7)].into_iter();
            let connect = || ready(results.next().unwrap());
            let startup = starting.wait_until_ready(StartLimit::Attempts(3), PAUSE, connect).await;
            assert!(matches!(startup, Ok(Startup::Ready(7))), "{startup:?}");
            assert!(starting.exit().unwrap().is_none());

            let startup = starting.wait_until_ready(limit, PAUSE, || ready(None::<()>)).await;
            assert!(matches!(startup, Ok(Startup::Hung)), "{startup:?}");
            starting.process().ended().await;
            assert_eq!(starting.exit().unwrap().unwrap().status.signal(), Some(9));
        }
    }

    #[tokio::test]
    async fn a_failed_start_is_explained_by_the_last_line_of_the_log() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("log");
        fs::write(&log, "earlier\n").unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", "echo no device >&2; exit 3"]);
        let mut starting = Starting::spawn(command, &log).unwrap();
        starting.process().ended().await;
        let limit = StartLimit::Attempts(1);
        let startup = starting.wait_until_ready(limit, PAUSE, || ready(None::<()>)).await;
        let Ok(Startup::Exited(exit)) = startup else { panic!("the exit was not noticed") };
        assert_eq!(exit.status.code(), Some(3));
        assert_eq!(exit.last_line, "no device");
        assert_eq!(fs::read_to_string(&log).unwrap(), "earlier\nno device\n");
    }
}

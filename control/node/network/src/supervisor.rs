//! Starts the `shoal net` process, adopts a running one, and restarts it when it ends. A running
//! process of another version is replaced without interrupting traffic, and one whose socket was deleted
//! gets a new socket.
use futures_util::{FutureExt as _, future::BoxFuture};
use rustix::process::Pid;
use shoal_common::{
    chain,
    repairs::{self, Repaired},
    tick, unless_missing,
};
use shoal_net::{LOCK_FILE, NetClient, NetClientError, NetTable, StatusUpdate};
use shoal_processes::{
    Exit, Hang, HangDetector, Patience, Process, RepairPace, StartLimit, Starting, Startup,
    deleted, log::remote, unless_hung,
};
use std::{
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};
use tokio::{
    sync::Mutex,
    time::{sleep, timeout},
};

/// Number of polls within which a started process must listen on its socket. On a busy machine, as
/// when many containers start, that takes seconds. A process that ends is noticed at once.
const START_TRIES: u32 = 800;
/// As [`START_TRIES`], for a process that replaces another. It first begins sessions with the other
/// nodes.
const REPLACE_TRIES: u32 = 1_600;
const START_PAUSE: Duration = Duration::from_millis(25);
/// Time within which a killed process must have released its device and its lock.
const END_TIMEOUT: Duration = Duration::from_secs(2);

/// Consecutive requests without an answer, of 10 s each, after which the process is killed. A part
/// of it then hangs and would not recover.
const MAX_TIMEOUTS: u32 = 3;

/// How often the process is pinged. A working process answers at once, unless it gets no CPU time.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// A process that hangs is killed, because it forwards no packets and answers no DNS queries. A
/// large table can keep it from answering for seconds.
const PING_PATIENCE: Patience = Patience::Working(Duration::from_secs(5));
/// The same for a new connection. During a handover, the process accepts none.
const FIRST_PING_PATIENCE: Patience = Patience::Waiting(Duration::from_secs(5));

/// The process in the record of repairs.
pub(crate) const NAME: &str = "shoal net";

/// Flag with the run-time directory of the process.
pub(crate) const RUNTIME: &str = "--runtime";
/// Flag that makes the process replace a running one.
const REPLACE: &str = "--replace";

/// How to start the process.
#[derive(Clone, Debug)]
pub(crate) struct NetCommand {
    /// Program and its arguments.
    pub(crate) program: Vec<OsString>,
    /// Control socket, as in the arguments.
    pub(crate) socket: PathBuf,
    /// File for its output.
    pub(crate) log: PathBuf,
}

/// Starts and monitors the process, and sends it requests.
#[derive(Debug)]
pub(crate) struct NetSupervisor {
    command: NetCommand,
    client: Mutex<Option<NetClient>>,
    /// Requests that timed out since the last answer.
    timeouts: parking_lot::Mutex<HangDetector>,
    /// Locked while the socket is restored. It refuses connections for a moment then.
    restoring: Mutex<RepairPace>,
    /// The last process whose loss was recorded. Pings and requests both notice a loss.
    last_lost: parking_lot::Mutex<Option<u32>>,
    /// The process whose connection was closed after an error. It may have exited by the next request.
    disconnected: parking_lot::Mutex<Option<u32>>,
}

impl NetSupervisor {
    pub(crate) fn new(command: NetCommand) -> NetSupervisor {
        NetSupervisor {
            command,
            client: Mutex::new(None),
            timeouts: HangDetector::new(MAX_TIMEOUTS).into(),
            restoring: Mutex::default(),
            last_lost: parking_lot::Mutex::default(),
            disconnected: parking_lot::Mutex::default(),
        }
    }

    /// Replaces the table. Starts the process if it does not run.
    pub(crate) async fn apply(&self, table: NetTable) -> Result<(), NetClientError> {
        self.ask(|client| client.apply(table.clone()).boxed()).await
    }

    /// Replaces a part of the last table. Returns false if the whole table is needed.
    pub(crate) async fn apply_part(
        &self,
        before: NetTable,
        after: NetTable,
    ) -> Result<bool, NetClientError> {
        let both = std::sync::Arc::new((before, after));
        self.ask(|client| {
            let both = both.clone();
            async move { client.apply_part(&both.0, &both.1).await }.boxed()
        })
        .await
    }

    /// What has changed in the process's status. Starts the process if it does not run; it then
    /// loads its last table from disk.
    pub(crate) async fn status_update(&self) -> Result<StatusUpdate, NetClientError> {
        self.ask(|client| client.status_update().boxed()).await
    }

    /// Sends a request, and repeats it if the process has ended since the last one.
    async fn ask<T>(
        &self,
        request: impl Fn(&mut NetClient) -> BoxFuture<'_, Result<T, NetClientError>>,
    ) -> Result<T, NetClientError> {
        let mut client = self.client.lock().await;
        let mut lost = self.disconnected.lock().take();
        for attempt in 0..2 {
            let connection = self.connected_client(&mut client, lost).await?;
            let answer = request(connection).await;
            self.count_timeouts(connection, matches!(answer, Err(NetClientError::Timeout)));
            match answer {
                Err(e @ (NetClientError::Io(_) | NetClientError::Timeout)) if attempt == 0 => {
                    tracing::warn!(error = %e, "lost the shoal net process");
                    lost = Some(connection.process().pid());
                    *client = None;
                }
                Err(e) => {
                    *self.disconnected.lock() = Some(connection.process().pid());
                    *client = None;
                    return Err(e);
                }
                Ok(answer) => return Ok(answer),
            }
        }
        Err(NetClientError::Timeout)
    }

    /// Kills the process after [`MAX_TIMEOUTS`] requests without an answer. The next request starts
    /// another.
    fn count_timeouts(&self, client: &NetClient, timed_out: bool) {
        let mut timeouts = self.timeouts.lock();
        if timed_out {
            if !timeouts.handle_timeout(client.process().pid()) {
                return;
            }
            self.kill(client.process(), Hang::Unresponsive);
        }
        *timeouts = HangDetector::new(MAX_TIMEOUTS);
    }

    /// Pings the process, kills it when it hangs, and restores its socket. The next request starts
    /// another process. Never returns.
    pub(crate) async fn watch(&self) {
        loop {
            if let Some(mut client) = self.reach().await
                && let Some(hang) = self.ping_until_lost(&mut client).await
            {
                self.kill(client.process(), hang);
            }
            sleep(PING_INTERVAL).await;
        }
    }

    /// Pings the process until it hangs, or the connection ends (`None`).
    async fn ping_until_lost(&self, client: &mut NetClient) -> Option<Hang> {
        match ping(client, FIRST_PING_PATIENCE).await {
            Ok(answer) => answer.ok()?,
            Err(Hang::Stopped) => return Some(Hang::Stopped),
            // A process that replaces another answers only when the replacement is complete.
            Err(Hang::Unresponsive) => return None,
        }
        let mut lacked_directory = false;
        loop {
            // Twice, because a node that leaves its cluster removes the directory too.
            let lacks_directory = self.deleted_directory(client.process());
            if let Some(directory) = lacks_directory.filter(|_| lacked_directory) {
                self.replace_for(directory, client.process()).await;
            }
            lacked_directory = lacks_directory.is_some();
            if deleted::is_missing(&self.command.socket) {
                let mut pace = self.restoring.lock().await;
                if pace.admits(Instant::now()) {
                    self.restore_socket(client).await;
                }
            }
            tick(PING_INTERVAL).await;
            match ping(client, PING_PATIENCE).await {
                Ok(answer) => answer.ok()?,
                Err(hang) => return Some(hang),
            }
        }
    }

    /// The process's run-time directory, if that has been deleted.
    fn deleted_directory(&self, process: &Process) -> Option<&Path> {
        let directory = Path::new(value(&self.command.program, RUNTIME)?);
        (deleted::is_missing(directory) && self.command.has_same_directory(process))
            .then_some(directory)
    }

    /// Kills the process, because its confinement keeps it out of a new directory. Without its saved
    /// table, no supervisor would take over from the daemon.
    async fn replace_for(&self, directory: &Path, process: &Process) {
        if !self.restoring.lock().await.admits(Instant::now()) {
            return;
        }
        // First, because a successor could not start without it.
        match fs::create_dir_all(directory).and_then(|()| process.start_kill()) {
            Ok(()) => self.record_loss(process.pid(), "its directory was deleted"),
            Err(error) => tracing::warn!(%error, "cannot restore the directory of shoal net"),
        }
    }

    /// A connection to the process, even if its socket was deleted. The socket is missing then.
    async fn reach(&self) -> Option<NetClient> {
        let _restoring = self.restoring.lock().await;
        if let Ok(client) = self.connect().await {
            return Some(client);
        }
        let client = NetClient::connect_deleted(&self.command.socket).await?;
        // A daemon that ended while it restored the socket has left a file on which nobody listens.
        if let Err(error) = unless_missing(fs::remove_file(&self.command.socket)) {
            tracing::warn!(%error, "cannot remove an unused socket of the shoal net process");
        }
        Some(client)
    }

    /// The caller has locked [`Self::restoring`].
    async fn restore_socket(&self, client: &mut NetClient) {
        let socket = &self.command.socket;
        if !deleted::is_missing(socket) {
            return;
        }
        match client.restore_socket(socket).await {
            Ok(()) => {
                repairs::record(Repaired::File, &socket.to_string_lossy(), "it was deleted");
            }
            Err(error) => {
                tracing::warn!("cannot restore the socket of shoal net: {}", chain(&error));
            }
        }
    }

    fn kill(&self, process: &Process, hang: Hang) {
        match process.start_kill() {
            Ok(()) => self.record_loss(process.pid(), &hang.to_string()),
            Err(error) => tracing::error!(%error, "cannot kill the shoal net process, which hangs"),
        }
    }

    fn record_loss(&self, pid: u32, cause: &str) {
        if self.last_lost.lock().replace(pid) != Some(pid) {
            repairs::record(Repaired::Process, NAME, cause);
        }
    }

    /// A separate connection to the process, if it runs.
    pub(crate) async fn connect(&self) -> Result<NetClient, NetClientError> {
        NetClient::connect(&self.command.socket).await
    }

    /// Stops the process because the node leaves its cluster.
    pub(crate) async fn stop(&self) {
        let mut client = self.client.lock().await;
        *self.disconnected.lock() = None;
        if client.is_none() {
            *client = NetClient::find(&self.command.socket).await;
        }
        if let Some(mut client) = client.take()
            && let Err(error) = client.stop().await
        {
            tracing::warn!(%error, "cannot stop the shoal net process");
        }
    }

    /// The connection to the process, which is started if necessary. `lost` is the pid of one that
    /// has just ended.
    async fn connected_client<'a>(
        &self,
        client: &'a mut Option<NetClient>,
        lost: Option<u32>,
    ) -> Result<&'a mut NetClient, NetClientError> {
        if client.is_none() {
            *client = Some(match self.find(lost).await {
                Some(client) if self.command.matches(client.process()) => client,
                Some(mut other) if !self.command.has_same_directory(other.process()) => {
                    // The node has joined or left a cluster since.
                    other.stop().await?;
                    self.start(false).await?
                }
                Some(old) => match self.start(true).await {
                    Ok(new) => new,
                    Err(error) => {
                        tracing::error!(
                            %error,
                            "cannot replace the shoal net process of an earlier daemon; it keeps \
                             running"
                        );
                        old
                    }
                },
                None => {
                    if let Some(pid) = lost {
                        // The device goes with the process, and the process with the device.
                        self.record_loss(pid, "it had exited, or shoal0 was deleted or renamed");
                    }
                    self.start(false).await?
                }
            });
            remote::share_filter(&self.command.socket).await;
        }
        Ok(client.as_mut().expect("it was put there just now"))
    }

    /// A connection to the running process, if there is one. A process that does not answer is
    /// killed first.
    async fn find(&self, mut lost: Option<u32>) -> Option<NetClient> {
        if let Some(mut client) = self.reach().await {
            match ping(&mut client, FIRST_PING_PATIENCE).await {
                Ok(Ok(())) => {
                    // A successor needs the socket for its handover.
                    let _restoring = self.restoring.lock().await;
                    self.restore_socket(&mut client).await;
                    return Some(client);
                }
                Ok(Err(_)) => {} // it has just ended
                Err(hang) => self.kill(client.process(), hang),
            }
            lost = Some(client.process().pid());
        }
        // The old process may still be exiting, and there is no new one.
        wait_for_exit(lost?).await;
        NetClient::connect(&self.command.socket).await.ok()
    }

    /// `replace`: the new process takes over from the running one.
    async fn start(&self, replace: bool) -> Result<NetClient, NetClientError> {
        let program =
            self.command.program.first().ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?;
        let mut command = Command::new(program);
        command.args(&self.command.program[1..]);
        if replace {
            command.arg(REPLACE);
        }
        let mut starting = Starting::spawn(command, &self.command.log)?;
        let pid = starting.process().pid();
        let connect = move || async move {
            let client = self.connect().await.ok()?;
            let is_ready = !replace || client.process().pid() == pid;
            is_ready.then_some(client)
        };
        let limit = StartLimit::Attempts(if replace { REPLACE_TRIES } else { START_TRIES });
        match starting.wait_until_ready(limit, START_PAUSE, connect).await? {
            Startup::Ready(client) => Ok(client),
            Startup::Exited(Exit { status, last_line }) => Err(NetClientError::Refused(format!(
                "the shoal net process exited during startup ({status}): {last_line}"
            ))),
            Startup::Hung => Err(NetClientError::Timeout),
        }
    }
}

/// Sends one ping, and waits for as long as the process does not hang. A late answer counts.
async fn ping(
    client: &mut NetClient,
    patience: Patience,
) -> Result<Result<(), NetClientError>, Hang> {
    unless_hung(client.process().pid(), patience, client.ping(Duration::MAX)).await
}

/// The processes with this run-time directory whose lock was deleted.
pub(crate) fn lost_lock_holders(directory: &Path) -> io::Result<Vec<deleted::HeldFile>> {
    let lock = directory.join(LOCK_FILE);
    if !directory.exists() || !deleted::is_missing(&lock) {
        return Ok(Vec::new());
    }
    deleted::holders(&lock, RUNTIME)
}

/// Waits until a killed process has released its device and lock, which its successor needs. Gives
/// up after 2 s. It does not wait for the reaping, with which the host's init may take its time.
async fn wait_for_exit(pid: u32) {
    if let Some(Ok(process)) = Pid::from_raw(pid.cast_signed()).map(Process::open)
        && timeout(END_TIMEOUT, process.ended()).await.is_err()
    {
        tracing::debug!(pid, "the last shoal net process has not exited yet");
    }
}

/// The value of a flag in a process's arguments.
fn value<'a>(arguments: &'a [OsString], flag: &str) -> Option<&'a OsString> {
    let position = arguments.iter().position(|argument| argument == flag)?;
    arguments.get(position + 1)
}

impl NetCommand {
    /// Whether the process has the same run-time directory. If not, its key and its table are those
    /// of another cluster, or of none. `true` if that cannot be determined.
    fn has_same_directory(&self, process: &Process) -> bool {
        let arguments = process.arguments().unwrap_or_default();
        let theirs = value(&arguments, RUNTIME);
        theirs.is_none() || theirs == value(&self.program, RUNTIME)
    }

    /// Whether the process is the one that this command starts. `true` if that cannot be
    /// determined.
    fn matches(&self, process: &Process) -> bool {
        let Some((program, ours)) = self.program.split_first() else { return true };
        let Some(is_same_program) = process.runs(Path::new(program)) else { return true };
        let mut theirs = process.arguments().unwrap_or_default();
        theirs.retain(|argument| !argument.is_empty() && argument != REPLACE);
        is_same_program && theirs == ours
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::process::{Signal, kill_process};
    use serde_json::{Value, json};
    use shoal_net::NetStatus;
    use shoal_test_support::{PATIENCE, timing, until};
    use std::{
        env,
        io::{Read, Write},
        os::unix::{net::UnixListener, process::parent_id},
        thread,
    };
    use tokio::time::Instant;

    fn socket(process: u32) -> PathBuf {
        env::temp_dir().join(format!("shoal-supervisor-{process}.sock"))
    }

    /// Not a test, but the process that the test below starts. It answers pings, and every other
    /// request with its status.
    #[test]
    #[ignore = "started by a test"]
    fn answers() {
        let socket = socket(parent_id());
        let _ = fs::remove_file(&socket);
        let status = NetStatus { pid: std::process::id(), ..NetStatus::default() };
        let update = StatusUpdate::from(status.clone());
        for stream in UnixListener::bind(socket).unwrap().incoming() {
            let mut stream = stream.unwrap();
            let status = status.clone();
            let update = json!({ "StatusUpdate": update });
            thread::spawn(move || {
                let mut length = [0; 4];
                while stream.read_exact(&mut length).is_ok() {
                    let mut request = vec![0; u32::from_be_bytes(length) as usize];
                    stream.read_exact(&mut request).unwrap();
                    let request: Value = serde_json::from_slice(&request).unwrap();
                    let reply = if request == "Ping" {
                        json!("Done")
                    } else if request.get("StatusUpdate").is_some() {
                        update.clone()
                    } else {
                        json!({ "Status": status })
                    };
                    let reply = reply.to_string().into_bytes();
                    stream.write_all(&u32::try_from(reply.len()).unwrap().to_be_bytes()).unwrap();
                    stream.write_all(&reply).unwrap();
                }
            });
        }
    }

    fn signal(process: u32, signal: Signal) {
        kill_process(Pid::from_raw(process.try_into().unwrap()).unwrap(), signal).unwrap();
    }

    /// Stops a process. Its threads may still answer for a moment after the signal was sent.
    async fn freeze(pid: u32) {
        signal(pid, Signal::STOP);
        let is_stopped = |thread: fs::DirEntry| {
            let status = fs::read_to_string(thread.path().join("status"));
            status.is_ok_and(|status| status.contains("State:\tT"))
        };
        let threads = || fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
        until("all threads are stopped", || threads().all(is_stopped)).await;
    }

    #[tokio::test]
    async fn a_process_that_hangs_or_loses_its_directory_is_replaced() {
        let socket = socket(std::process::id());
        let runtime = tempfile::tempdir().unwrap();
        let program = [
            env::current_exe().unwrap().into_os_string(),
            "--ignored".into(),
            "--exact".into(),
            "supervisor::tests::answers".into(),
            "--".into(),
            RUNTIME.into(),
            runtime.path().into(),
        ];
        let log = socket.with_extension("log");
        let command = NetCommand { program: program.into(), socket: socket.clone(), log };
        let supervisor = NetSupervisor::new(command.clone());
        let first = supervisor.status_update().await.unwrap().status.pid;
        let watched = async {
            // The supervisor has begun to ping it by then.
            sleep(PING_INTERVAL / 2).await;
            freeze(first).await;
            let stopped = Instant::now();
            let next = supervisor.status_update().await.unwrap().status.pid;
            (next, stopped.elapsed())
        };
        let (second, after) = tokio::select! {
            () = supervisor.watch() => unreachable!("it watches for ever"),
            found = watched => found,
        };
        assert_ne!(second, first);
        // Without the pings it would take longer than the request's timeout.
        timing::at_most(after, Duration::from_secs(5), "replacing the process");

        freeze(second).await;
        let third = NetSupervisor::new(command.clone()).status_update().await.unwrap().status.pid;
        assert_ne!(third, second);

        fs::remove_dir(runtime.path()).unwrap();
        let replaced = async {
            let process = Process::open(Pid::from_raw(third.cast_signed()).unwrap());
            if let Ok(process) = process {
                timeout(PATIENCE, process.ended()).await.unwrap();
            }
            supervisor.status_update().await.unwrap().status.pid
        };
        let fourth = tokio::select! {
            () = supervisor.watch() => unreachable!("it watches for ever"),
            fourth = replaced => fourth,
        };
        assert!(fourth != third && runtime.path().is_dir());
        signal(fourth, Signal::KILL);
        fs::remove_file(command.log).unwrap();
        fs::remove_file(socket).unwrap();
    }
}

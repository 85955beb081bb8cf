//! The daemon's connection to one process, and what that process has been sent.
use super::{Launch, State, Status};
use crate::protocol::{Change, MAX_MESSAGE, Reply, Request, first_socket};
use shoal_processes::{
    Channel, Exit, NewSocket, Patience, Process, StartLimit, Starting, Startup, deleted,
    descriptors, log, unless_hung,
};
use std::{
    io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::Path,
    process::Command,
    time::Duration,
};
use tokio::net::UnixStream;

/// How long a process may work on a request. One that does nothing hangs much sooner.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);
/// The same for a change, which may have thousands of keys.
const CHANGE_LIMIT: Duration = Duration::from_secs(30);
/// How long a new process may take to respond on its control socket.
const START_LIMIT: StartLimit = StartLimit::Time(Duration::from_secs(20));
const START_PAUSE: Duration = Duration::from_millis(5);

pub(super) struct Link {
    pub(super) process: Process,
    channel: Channel,
    /// Whether a question was cancelled, so that the stream is in the middle of a message.
    is_broken: bool,
    sent: State,
    sent_log_filter: Option<String>,
    /// The version that it has not understood, and why.
    refusal: Option<(u64, String)>,
}

impl Link {
    pub(super) async fn connect(socket: &Path) -> Option<Link> {
        Link::over(UnixStream::connect(socket).await.ok()?)
    }

    /// Connects to a process whose `socket` was deleted. That takes milliseconds.
    pub(super) async fn connect_deleted(socket: &Path) -> Option<Link> {
        Link::over(deleted::connect(socket).await?)
    }

    /// Connects to the process, if one runs, even if its `socket` was deleted.
    pub(super) async fn find(socket: &Path) -> Option<Link> {
        match Link::connect(socket).await {
            Some(link) => Some(link),
            None => Link::connect_deleted(socket).await,
        }
    }

    fn over(stream: UnixStream) -> Option<Link> {
        Some(Link {
            process: Process::of_peer(&stream).ok()?,
            channel: Channel::new(stream, MAX_MESSAGE),
            is_broken: false,
            sent: State::default(),
            sent_log_filter: None,
            refusal: None,
        })
    }

    pub(super) async fn start(launch: &Launch) -> io::Result<Link> {
        let mut command = Command::new(&launch.program);
        command.args(launch.all_arguments()?);
        // The daemon's environment may have credentials.
        let is_needed = |name: &[u8]| {
            name.starts_with(b"SSL_CERT_") || name.starts_with(b"RUST_") || name.ends_with(b"_LOG")
        };
        command
            .env_clear()
            .envs(std::env::vars_os().filter(|(name, _)| is_needed(name.as_bytes())));
        // A worker frees the blocks of a whole round of requests together. glibc would keep only seven of
        // each size for the next round.
        command.env("GLIBC_TUNABLES", "glibc.malloc.tcache_count=512");
        let cannot =
            |error| io::Error::other(format!("cannot run {}: {error}", launch.program.display()));
        let mut starting = Starting::spawn(command, &launch.log).map_err(cannot)?;
        let pid = starting.process().pid();
        let connect = move || async move {
            let mut link = Link::connect(&first_socket(&launch.socket)).await?;
            let is_ready = link.process.pid() == pid && link.apply(&State::default()).await.is_ok();
            is_ready.then_some(link)
        };
        match starting.wait_until_ready(START_LIMIT, START_PAUSE, connect).await? {
            Startup::Ready(link) => Ok(link),
            Startup::Exited(Exit { last_line, .. }) => {
                Err(io::Error::other(format!("its process exited during startup: {last_line}")))
            }
            Startup::Hung => Err(io::Error::other("its process hangs during startup")),
        }
    }

    /// Sends what differs from the state that it has.
    pub(super) async fn apply(&mut self, state: &State) -> io::Result<Status> {
        self.share_log_filter().await?;
        let is_refused =
            self.refusal.as_ref().is_some_and(|(version, _)| *version == state.version);
        if state.version != self.sent.version && !is_refused {
            let entries = state.entries.as_ref();
            let entries =
                entries.and_then(|new| Change::between(self.sent.entries.as_deref(), new));
            let backends = state.backends.as_ref();
            let backends = backends
                .and_then(|new| Change::between(self.sent.backends.as_deref(), new))
                .map(Change::unshared);
            let mesh = state.mesh.as_ref();
            let mesh = mesh
                .and_then(|new| Change::between(self.sent.mesh.as_deref(), new))
                .map(Change::unshared);
            let callers = state.callers.clone().filter(|_| state.callers != self.sent.callers);
            let bans = state.bans.as_ref().filter(|_| state.bans != self.sent.bans);
            let bans = bans.and_then(|new| Change::between(self.sent.bans.as_deref(), new));
            match self.ask(&Request::Apply { entries, backends, mesh, callers, bans }).await? {
                Reply::Applied { ports, error, notices } => {
                    (self.sent, self.refusal) = (state.clone(), None);
                    return Ok(Status { pid: Some(self.process.pid()), ports, error, notices });
                }
                Reply::Refused(why) => self.refusal = Some((state.version, why)),
                _ => return Err(io::ErrorKind::InvalidData.into()),
            }
        }
        // A process that does not understand newer entries still has to follow the tasks.
        let backends = state.backends.as_ref().filter(|_| self.refusal.is_some());
        let backends = backends
            .and_then(|new| Change::between(self.sent.backends.as_deref(), new))
            .map(Change::unshared);
        let Reply::Applied { ports, error, notices } = self
            .ask(&Request::Apply { entries: None, backends, mesh: None, callers: None, bans: None })
            .await?
        else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        self.sent.backends.clone_from(&state.backends);
        let error = error.or(self.understands().err().map(|error| error.to_string()));
        Ok(Status { pid: Some(self.process.pid()), ports, error, notices })
    }

    /// Reaches the processes that `shoal log-level` cannot: adopted ones, and starting or replaced
    /// ones, which are not at the control socket.
    async fn share_log_filter(&mut self) -> io::Result<()> {
        let filter = log::filter();
        if filter != self.sent_log_filter {
            self.ask(&Request::LogFilter(filter.clone())).await?;
            self.sent_log_filter = filter;
        }
        Ok(())
    }

    pub(super) fn understands(&self) -> io::Result<()> {
        let refused =
            |(_, why): &(_, String)| io::Error::other(format!("it rejects its routes: {why}"));
        self.refusal.as_ref().map(refused).map_or(Ok(()), Err)
    }

    pub(super) async fn ask(&mut self, request: &Request) -> io::Result<Reply> {
        self.ask_with(request, &[]).await
    }

    /// The process gets copies of `files`.
    pub(super) async fn ask_with(
        &mut self,
        request: &Request,
        files: &[OwnedFd],
    ) -> io::Result<Reply> {
        if std::mem::replace(&mut self.is_broken, true) {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let patience = match request {
            Request::Apply { entries: Some(_), .. } => Some(Patience::Working(CHANGE_LIMIT)),
            // This response is always late, and looking at the process would cost an idle node CPU
            // time. The wait ends when the process is killed.
            Request::Traffic => None,
            _ => Some(Patience::Working(ANSWER_LIMIT)),
        };
        let channel = &mut self.channel;
        let reply = async {
            channel.send(request).await?;
            // One message for each file, as released versions expect.
            for file in files {
                descriptors::send(channel.stream(), &[file.as_fd()]).await?;
            }
            io::Result::Ok(channel.receive::<Reply>().await??)
        };
        let reply = match patience {
            Some(patience) => unless_hung(self.process.pid(), patience, reply)
                .await
                .map_err(|hang| io::Error::new(io::ErrorKind::TimedOut, hang))?,
            None => reply.await,
        };
        self.is_broken = reply.is_err();
        reply
    }

    /// Makes the process listen at `socket` again, after the file was deleted.
    pub(super) async fn restore_socket(&mut self, socket: &Path) -> io::Result<()> {
        let new = NewSocket::bind(socket)?;
        let Reply::SendSocket = self.ask(&Request::Listen).await? else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        self.is_broken = true;
        new.send(self.channel.stream()).await?;
        self.is_broken = false;
        // The process listens before it reads the next request.
        self.ask(&Request::LogFilter(None)).await.map(drop)
    }

    /// The process accepts no more connections after this.
    pub(super) async fn finish(&mut self) {
        if self.ask(&Request::Finish).await.is_err() {
            self.process.kill().await;
        }
    }

    /// Whether it is what `launch` starts. `true` if that cannot be told.
    pub(super) fn is_of(&self, launch: &Launch) -> bool {
        let arguments = self.process.arguments().zip(launch.all_arguments().ok());
        arguments.is_none_or(|(theirs, ours)| theirs.ends_with(&ours))
            && self.process.runs(&launch.program).unwrap_or(true)
    }

    /// Whether it is in this network namespace. `true` if that cannot be told.
    pub(super) fn is_in(&self, netns: Option<&Path>) -> bool {
        netns.and_then(|netns| self.process.is_in(netns)).unwrap_or(true)
    }
}

//! The daemon's handle on the process. [`Proxy::run`] alone starts processes and changes their state.
mod link;

use crate::{
    BanEnds,
    protocol::{Config, Reply, Request, first_socket},
};
use link::Link;
use parking_lot::Mutex;
use shoal_common::{
    Backoff, boxed,
    repairs::{self, Repaired},
    tick,
};
use shoal_judge::{Report, Verdicts};
use shoal_processes::{Hang, RepairPace, deleted};
use shoal_routes::{Backends, Caller, Entries, Mesh, MeshService, ServiceTasks, Traffic};
use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs, io,
    net::SocketAddr,
    os::fd::OwnedFd,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::{broadcast, watch},
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

/// Time between two questions whether the process works.
const PING: Duration = Duration::from_secs(1);
/// Longest wait for a change to be in force.
const IN_FORCE: Duration = Duration::from_secs(5);
/// First and longest pause before another attempt to start a process.
const RESTART: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));
/// Pause before another attempt to replace a process that works.
const REPLACE_AGAIN: Duration = Duration::from_secs(30);
/// Longest wait for outcomes. The judge has other sources, which a hanging process must not delay.
const OUTCOMES: Duration = Duration::from_millis(200);

/// How the process is started.
#[derive(Clone, Debug)]
pub struct Launch {
    /// The program.
    pub program: PathBuf,
    /// Its arguments, after which come `--config` and the text for [`crate::serve`].
    pub arguments: Vec<OsString>,
    /// The network namespace that it enters. `None`: it stays in the daemon's.
    pub netns: Option<PathBuf>,
    /// Its control socket. A new process first has the one with the extension `new`.
    pub socket: PathBuf,
    /// The file for its messages.
    pub log: PathBuf,
    /// The access log. When it is full, its content is copied to the file with `.1` added.
    pub access_log: PathBuf,
    /// The directory for long bodies that the middleware `buffering` reads. Without one they get 507.
    pub spool: Option<PathBuf>,
    /// Resolves the names of servers outside the cluster.
    pub name_server: SocketAddr,
    /// Whether it serves the requests between services, and no routes. It then makes an empty network
    /// namespace for itself, and writes no access log.
    pub is_mesh: bool,
    /// Whether its reports have spans.
    pub wants_spans: bool,
    /// Whether its distant connections switch to BBR.
    pub uses_bbr: bool,
    /// Gets what it counts, while [`Proxy::run`] runs.
    pub traffic: Option<broadcast::Sender<Arc<Traffic>>>,
}

/// How the process is.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Status {
    /// `None` while none runs.
    pub pid: Option<u32>,
    /// It listens at these, and has routes.
    pub ports: Vec<u16>,
    /// What does not work.
    pub error: Option<String>,
    /// Sentences about fronts that it has seen lately, and that do not fit the settings.
    pub notices: Vec<String>,
}

/// Successive states share the services that are the same.
type ByService<T> = Arc<BTreeMap<String, Arc<T>>>;

fn extend<T>(all: &mut ByService<T>, some: BTreeMap<String, T>) {
    Arc::make_mut(all).extend(some.into_iter().map(|(id, value)| (id, Arc::new(value))));
}

/// What the process is to have. `None` has not been given yet.
#[derive(Clone, Default)]
struct State {
    version: u64,
    entries: Option<Arc<Entries>>,
    backends: Option<ByService<ServiceTasks>>,
    mesh: Option<ByService<MeshService>>,
    callers: Option<Arc<BTreeSet<String>>>,
    bans: Option<Arc<BanEnds>>,
}

/// The daemon's handle on the process of the proxy.
pub struct Proxy {
    launch: Launch,
    wanted: watch::Sender<State>,
    /// The version that is in force. `None` while there is no process to wait for.
    applied: watch::Sender<Option<u64>>,
    status: watch::Sender<Status>,
    /// Replaced processes that finish their connections. They are still told of tasks.
    former: Mutex<Vec<Link>>,
    /// The connection of [`Proxy::judge`], between two calls.
    judging: Mutex<Option<Link>>,
}

impl Launch {
    fn record_loss(&self, error: &io::Error) {
        let name = if self.is_mesh { "the mesh proxy" } else { "the ingress proxy" };
        let cause = match error.get_ref().and_then(|cause| cause.downcast_ref::<Hang>()) {
            Some(hang) => hang.to_string(),
            None => "it had exited".to_owned(),
        };
        repairs::record(Repaired::Process, name, &cause);
    }

    fn all_arguments(&self) -> io::Result<Vec<OsString>> {
        let config = serde_json::to_string(&Config {
            netns: self.netns.clone(),
            socket: self.socket.clone(),
            access_log: self.access_log.clone(),
            spool: self.spool.clone().filter(|_| !self.is_mesh),
            name_server: self.name_server,
            is_mesh: self.is_mesh,
            wants_spans: self.wants_spans,
            uses_bbr: self.uses_bbr,
        })?;
        Ok([&self.arguments[..], &["--config".into(), config.into()]].concat())
    }
}

/// Says that nobody is left to wait for, when [`Proxy::run`] is cancelled.
struct Running<'a>(&'a Proxy);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.applied.send_replace(None);
    }
}

impl Proxy {
    /// Starts nothing yet.
    pub fn new(launch: Launch) -> Arc<Proxy> {
        Arc::new(Proxy {
            launch,
            wanted: watch::Sender::default(),
            applied: watch::Sender::default(),
            status: watch::Sender::default(),
            former: Mutex::default(),
            judging: Mutex::default(),
        })
    }

    /// Keeps a process of the launch's program running, with the present state. Never returns.
    /// Cancelling it leaves the process running.
    ///
    /// A process of an earlier daemon keeps its entries and its backends until new ones are set. If
    /// it is of another program file, it is replaced as soon as both have been set, or the mesh.
    #[boxed]
    pub async fn run(self: Arc<Self>) {
        let _running = Running(&self);
        let mut backoff = Backoff::new(RESTART.0, RESTART.1);
        let mut collectors = JoinSet::new();
        loop {
            self.applied.send_replace(Some(0));
            let started = Instant::now();
            let Err(error) = self.keep(&mut collectors).await;
            tracing::warn!(%error, "the HTTP proxy does not run");
            self.applied.send_replace(None);
            self.status
                .send_replace(Status { error: Some(error.to_string()), ..Status::default() });
            if started.elapsed() > RESTART.1 {
                backoff.reset();
            } else {
                backoff.advance();
            }
            sleep(backoff.delay()).await;
        }
    }

    /// Replaces the routes, certificates and challenges. Returns when they are in force, when no
    /// process runs, or after 5 s.
    #[boxed]
    pub async fn set_entries(&self, entries: Entries) {
        self.set(|state| state.entries = Some(Arc::new(entries))).await;
    }

    /// Replaces the tasks, and returns like [`Proxy::set_entries`]. In force means that no new
    /// request goes to a removed task, idle connections to it are closed, and busy ones close after
    /// their responses.
    #[boxed]
    pub async fn set_backends(&self, backends: Backends) {
        self.set(|state| extend(state.backends.insert(Arc::default()), backends)).await;
    }

    /// Replaces the bans of visitors whom fronts name, and returns like [`Proxy::set_entries`].
    #[boxed]
    pub async fn set_bans(&self, bans: BanEnds) {
        self.set(|state| state.bans = Some(Arc::new(bans))).await;
    }

    /// Replaces the services with HTTP ports, and returns like [`Proxy::set_backends`].
    #[boxed]
    pub async fn set_mesh(&self, mesh: Mesh) {
        self.set(|state| extend(state.mesh.insert(Arc::default()), mesh)).await;
    }

    /// Replaces the tasks of only these services, after [`Proxy::set_backends`].
    #[boxed]
    pub async fn change_backends(&self, some: Backends) {
        if !some.is_empty() {
            self.set(|state| extend(state.backends.get_or_insert_default(), some)).await;
        }
    }

    /// Replaces only these services, after [`Proxy::set_mesh`].
    #[boxed]
    pub async fn change_mesh(&self, some: Mesh) {
        if !some.is_empty() {
            self.set(|state| extend(state.mesh.get_or_insert_default(), some)).await;
        }
    }

    /// Gives the present process a caller's listener and network namespace. No copy stays here, so
    /// call it again whenever [`Status::pid`] changes.
    ///
    /// An earlier listener of the same caller is closed after a second. Its connections stay.
    ///
    /// # Errors
    ///
    /// If no process runs, or it cannot take the caller.
    #[boxed]
    pub async fn add_caller(
        &self,
        caller: Caller,
        listener: OwnedFd,
        netns: OwnedFd,
    ) -> io::Result<()> {
        // Otherwise the last list, which a new process is sent too, would drop it again.
        if self.wanted.borrow().callers.as_ref().is_some_and(|ids| !ids.contains(&caller.id)) {
            self.set(|state| {
                if let Some(ids) = &mut state.callers {
                    Arc::make_mut(ids).insert(caller.id.clone());
                }
            })
            .await;
        }
        let link = Link::connect(&self.launch.socket).await;
        let mut link = link.ok_or_else(|| io::Error::other("the proxy does not run"))?;
        match link.ask_with(&Request::AddCaller(caller), &[listener, netns]).await? {
            Reply::Added => Ok(()),
            Reply::Refused(why) => Err(io::Error::other(why)),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    /// Drops all other callers with their listeners, connections and namespaces, also in replaced
    /// processes. Returns like [`Proxy::set_entries`].
    #[boxed]
    pub async fn keep_callers(&self, ids: BTreeSet<String>) {
        if self.wanted.borrow().callers.as_deref() != Some(&ids) {
            self.set(|state| state.callers = Some(Arc::new(ids))).await;
        }
    }

    /// Lets the process end with its last connection, also one that an earlier daemon has started.
    /// Cancel [`Proxy::run`] first, or it starts another. A later run tells this one of changes, too.
    #[boxed]
    pub async fn finish(&self) {
        for socket in [&self.launch.socket, &first_socket(&self.launch.socket)] {
            if let Some(mut link) = Link::find(socket).await {
                link.finish().await;
                self.former.lock().push(link);
            }
            let _ = fs::remove_file(socket);
        }
        self.status.send_replace(Status::default());
    }

    /// Follows the process.
    pub fn status(&self) -> watch::Receiver<Status> {
        self.status.subscribe()
    }

    /// The process's metrics in Prometheus's text format, if it answers.
    #[boxed]
    pub async fn metrics(&self) -> Option<String> {
        let mut link = Link::connect(&self.launch.socket).await?;
        match timeout(IN_FORCE, link.ask(&Request::Metrics)).await {
            Ok(Ok(Reply::Metrics(text))) => Some(text),
            _ => None,
        }
    }

    /// Replaces the verdicts, which expire after [`shoal_judge::VERDICT_LIFETIME`], and returns the
    /// outcomes since the last call. Returns none if the process is absent or does not respond within
    /// 200 ms.
    #[boxed]
    pub async fn judge(&self, verdicts: &Verdicts) -> Vec<Report> {
        let kept = self.judging.lock().take();
        let Some(pid) = self.status.borrow().pid else { return Vec::new() };
        let exchange = async {
            let mut link = match kept.filter(|link| link.process.pid() == pid) {
                Some(link) => link,
                None => Link::connect(&self.launch.socket).await?,
            };
            let reply = link.ask(&Request::Judge(verdicts.clone())).await.ok()?;
            *self.judging.lock() = Some(link);
            Some(reply)
        };
        match timeout(OUTCOMES, exchange).await {
            Ok(Some(Reply::Outcomes(reports))) => reports,
            _ => {
                tracing::debug!(pid, "the HTTP proxy has not reported its outcomes");
                Vec::new()
            }
        }
    }

    /// Ends the process, also one that an earlier daemon has started. Cancel [`Proxy::run`] first,
    /// or it starts another.
    #[boxed]
    pub async fn stop(&self) {
        let mut all = std::mem::take(&mut *self.former.lock());
        for socket in [&self.launch.socket, &first_socket(&self.launch.socket)] {
            all.extend(Link::find(socket).await);
            let _ = fs::remove_file(socket);
        }
        let exits: Vec<_> = all.iter().map(|link| link.process.terminate()).collect();
        futures_util::future::join_all(exits).await;
        self.status.send_replace(Status::default());
    }

    async fn set(&self, change: impl FnOnce(&mut State)) {
        let mut version = 0;
        self.wanted.send_modify(|state| {
            change(state);
            state.version += 1;
            version = state.version;
        });
        let mut applied = self.applied.subscribe();
        let _ = timeout(IN_FORCE, applied.wait_for(|at| at.is_none_or(|at| at >= version))).await;
    }

    /// Finds or starts a process, and keeps it up to date until it fails.
    async fn keep(&self, collectors: &mut JoinSet<()>) -> io::Result<std::convert::Infallible> {
        let mut wanted = self.wanted.subscribe();
        let mut link = match self.find().await {
            Some(link) => link,
            None => {
                let link = Link::start(&self.launch).await?;
                fs::rename(first_socket(&self.launch.socket), &self.launch.socket)?;
                link
            }
        };
        let (mut not_before, mut outdated) = (Instant::now(), None);
        let mut pace = RepairPace::default();
        self.restore_socket(&mut link, &mut pace).await;
        self.collect(collectors).await;
        loop {
            if !link.is_in(self.launch.netns.as_deref()) {
                link.process.terminate().await;
                return Err(io::Error::other("its network namespace has been replaced"));
            }
            self.restore_socket(&mut link, &mut pace).await;
            let state = wanted.borrow_and_update().clone();
            let is_whole =
                state.mesh.is_some() || (state.entries.is_some() && state.backends.is_some());
            if is_whole && Instant::now() >= not_before && !link.is_of(&self.launch) {
                outdated = self.replace(&mut link, &state).await.err().map(|error| {
                    tracing::error!(%error, "cannot replace the HTTP proxy; the old one keeps running");
                    format!("the process of another version keeps running: {error}")
                });
                not_before = Instant::now() + REPLACE_AGAIN;
                if outdated.is_none() {
                    self.collect(collectors).await;
                }
            }
            let (status, ()) = tokio::join!(link.apply(&state), self.tell_former(&state));
            let mut status = match status {
                Ok(status) => status,
                Err(error) => {
                    self.launch.record_loss(&error);
                    link.process.kill().await;
                    return Err(io::Error::other(format!("its process was lost: {error}")));
                }
            };
            status.error = status.error.or(outdated.clone());
            self.status.send_if_modified(|old| std::mem::replace(old, status.clone()) != status);
            self.applied.send_replace(Some(state.version));
            tokio::select! {
                _ = wanted.changed() => {}
                () = tick(PING) => {}
                () = link.process.ended() => {}
            }
        }
    }

    /// Gives the process a new control socket if the file was deleted. Metrics, callers and a
    /// successor need it.
    async fn restore_socket(&self, link: &mut Link, pace: &mut RepairPace) {
        let socket = &self.launch.socket;
        if !deleted::is_missing(socket) || !pace.admits(Instant::now().into_std()) {
            return;
        }
        match link.restore_socket(socket).await {
            Ok(()) => repairs::record(Repaired::File, &socket.to_string_lossy(), "it was deleted"),
            Err(error) => tracing::warn!(%error, "cannot restore the HTTP proxy's socket"),
        }
    }

    /// Passes the reports of the present process on until it ends, also after it has been replaced.
    async fn collect(&self, collectors: &mut JoinSet<()>) {
        while collectors.try_join_next().is_some() {}
        let Some(reports) = self.launch.traffic.clone() else { return };
        let Some(mut link) = Link::connect(&self.launch.socket).await else { return };
        collectors.spawn(async move {
            while let Ok(Reply::Traffic(traffic)) = link.ask(&Request::Traffic).await {
                if traffic.has_counts() || !traffic.spans.is_empty() {
                    let _ = reports.send(Arc::new(traffic));
                }
            }
        });
    }

    /// The process that is in charge. An earlier daemon may have ended in the middle of a start.
    async fn find(&self) -> Option<Link> {
        let (socket, first) = (&self.launch.socket, &first_socket(&self.launch.socket));
        match (Link::connect(socket).await, Link::connect(first).await) {
            (Some(old), Some(mut new)) => {
                new.finish().await;
                Some(old)
            }
            (None, Some(new)) => fs::rename(first, socket).ok().map(|()| new),
            (Some(found), None) => Some(found),
            (None, None) => {
                let found = Link::connect_deleted(socket).await?;
                // A daemon that ended while it restored the socket has left an unused file.
                let _ = fs::remove_file(socket);
                Some(found)
            }
        }
    }

    /// Both processes accept at the same sockets until the new one is known to work.
    async fn replace(&self, link: &mut Link, state: &State) -> io::Result<()> {
        let mut new = Link::start(&self.launch).await?;
        if let Err(error) = new.apply(state).await.and_then(|_| new.understands()) {
            new.process.kill().await;
            return Err(error);
        }
        let mut old = std::mem::replace(link, new);
        old.finish().await;
        tracing::info!(
            old = old.process.pid(),
            new = link.process.pid(),
            "the HTTP proxy is replaced"
        );
        self.former.lock().push(old);
        fs::rename(first_socket(&self.launch.socket), &self.launch.socket)
    }

    async fn tell_former(&self, state: &State) {
        let former = std::mem::take(&mut *self.former.lock());
        let mut told = Former(self, former);
        let mut index = 0;
        while let Some(link) = told.1.get_mut(index) {
            if link.apply(state).await.is_ok() {
                index += 1;
            } else {
                told.1.remove(index).process.kill().await;
            }
        }
    }
}

/// Gives the links back also when [`Proxy::run`] is cancelled, so that [`Proxy::stop`] finds them.
struct Former<'a>(&'a Proxy, Vec<Link>);

impl Drop for Former<'_> {
    fn drop(&mut self) {
        self.0.former.lock().append(&mut self.1);
    }
}

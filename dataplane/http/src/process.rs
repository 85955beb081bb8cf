//! The process: its start, and what its main thread does for the daemon.
pub(crate) mod access_log;
mod callers;
pub(crate) mod certificates;
mod ciphers;
mod confinement;
pub(crate) mod destinations;
pub(crate) mod health;
pub(crate) mod keeper;
mod limiters;
mod listeners;
mod reports;
pub(crate) mod snapshot;
pub(crate) mod system;
mod targets;
mod verdicts;

use crate::{
    Tuning,
    cores::{admission::Admission, idleness::Idleness},
    meters::Counts,
    protocol::{self, Config, Reply, Request},
    spool::Spool,
    worker::{Order, Shared, Worker},
};
use access_log::AccessLog;
use callers::Callers;
use health::Checks;
use keeper::Keeper;
use listeners::Listeners;
use shoal_processes::{Channel, ControlSocket, deleted, descriptors, log::remote};
use snapshot::{Builder, Snapshot};
use std::{
    cell::{Cell, RefCell},
    fs, io,
    os::fd::AsFd,
    process::ExitCode,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    io::AsyncReadExt,
    net::{UnixStream, unix::pipe},
    runtime::{self, LocalOptions},
    signal::unix::{SignalKind, signal},
    sync::{Mutex, Notify, Semaphore, mpsc, oneshot},
    task::{spawn_blocking, spawn_local},
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

/// For requests to end after SIGTERM.
const TERMINATION: Duration = Duration::from_secs(1);
/// A process ends if no daemon has connected to it after this time.
const UNWANTED: Duration = Duration::from_secs(60);
/// Time between two looks whether connections are left, and between attempts to accept.
const PAUSE: Duration = Duration::from_millis(50);
/// For so long a replaced process accepts from its callers, while the daemon gives them other listeners.
const HAND_OVER: Duration = Duration::from_secs(5);
/// Between two requests of a caller's connection. Its pool expects no earlier end than the task's own.
const CALLERS_KEEP_ALIVE: Duration = Duration::from_secs(3600);
/// Open files that are not connections.
const OTHER_FILES: u64 = 128;

/// What could not be done at the start.
#[derive(Debug, thiserror::Error)]
#[error("cannot {0}")]
struct StartError(&'static str, #[source] io::Error);

fn to<E: Into<io::Error>>(action: &'static str) -> impl Fn(E) -> StartError {
    move |error| StartError(action, error.into())
}

/// Is the process of the proxy, with the value of `--config` that [`crate::Proxy`] has given it.
/// There must be no other thread yet, since namespace and user are changed for this one alone.
pub fn serve(config: &str) -> ExitCode {
    serve_with(config, Tuning::default())
}

/// The same as [`serve`], for tests and benchmarks.
pub fn serve_with(config: &str, tuning: Tuning) -> ExitCode {
    match run(config, tuning) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // The daemon reports the last line of the log.
            eprintln!("{error}: {}", error.1);
            ExitCode::FAILURE
        }
    }
}

fn run(config: &str, mut tuning: Tuning) -> Result<(), StartError> {
    let config: Config = serde_json::from_str(config).map_err(to("read --config"))?;
    if config.uses_bbr {
        shoal_common::congestion::enable();
    }
    let root = shoal_confine::empty_directory(config.socket.parent().unwrap_or(&config.socket));
    let mut root = root.map_err(to("make an empty directory"))?;
    let mut keeper: Option<&'static Keeper> = None;
    if config.is_mesh {
        system::leave_network().map_err(to("make a network namespace"))?;
        keeper = Some(Box::leak(Box::new(Keeper::start(&root).map_err(to("start the keeper"))?)));
        tuning.keep_alive = CALLERS_KEEP_ALIVE;
        // A stream may watch for what seldom happens, and a caller cannot vanish unnoticed.
        tuning.silence = tuning.tunnel_silence;
    } else if let Some(netns) = &config.netns {
        confinement::enter(netns).map_err(to("enter the proxy's network namespace"))?;
    }
    let files = confinement::raise_open_files();
    let runtime =
        runtime::Builder::new_current_thread().enable_all().build_local(LocalOptions::default());
    let runtime = runtime.map_err(to("start a runtime"))?;
    let inherited = runtime.block_on(listeners::inherit(&config.socket));
    let inherited = inherited.map_err(to("take the listeners over"))?;
    let control = {
        let _context = runtime.enter();
        let path = protocol::first_socket(&config.socket);
        confinement::listen_for_root(&path)
            .and_then(|listener| ControlSocket::listen(listener, deleted::hold(&path)?))
            .map_err(to("open the control socket"))?
    };
    let (mut log, mut roots) = (None, rustls::RootCertStore::empty());
    if !config.is_mesh {
        log = Some(AccessLog::open(&config.access_log).map_err(to("open the access log"))?);
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    // A full disk must not keep the proxy from serving all else.
    let spool = config.spool.as_ref().and_then(|path| {
        let warn =
            |error: &io::Error| tracing::warn!(?path, %error, "long bodies cannot be buffered");
        confinement::own_directory(path).inspect_err(warn).ok()
    });
    if let Some(spool) = &spool {
        root = spool.try_clone().map_err(to("open the directory for long bodies"))?;
    }
    let hostname = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    confinement::confine(&shoal_confine::PROXY, root).map_err(to("give up root's privileges"))?;

    // Each client may need a connection to a task.
    let connections = tuning.connections.min((files.saturating_sub(OTHER_FILES) / 2) as usize);
    let shared: &Shared = Box::leak(Box::new(Shared {
        started: Instant::now(),
        hostname: hostname.trim().to_owned(),
        name_server: config.name_server,
        roots: Arc::new(roots),
        admission: Admission::new(connections, tuning.workers).into(),
        access_log: log.map(AccessLog::start).transpose().map_err(to("start the access log"))?,
        spool: spool.map(Spool::new),
        hashing: Semaphore::new(tuning.workers.div_ceil(2)),
        finishing: CancellationToken::new(),
        wants_spans: config.wants_spans,
        report_now: Notify::new(),
        has_outcomes: Default::default(),
        tuning,
    }));
    let builder = Builder::new().map_err(io::Error::other).map_err(to("make a certificate"))?;
    let snapshot = builder.snapshot();
    let workers = (0..shared.tuning.workers).map(|_| Worker::start(shared, snapshot.clone()));
    let workers: Rc<[_]> = workers.collect::<io::Result<_>>().map_err(to("start a worker"))?;
    tracing::info!(workers = workers.len(), connections, "the proxy has started");
    let process = Rc::new(Process {
        shared,
        listeners: RefCell::new(Listeners::new(shared, workers.clone(), inherited)),
        callers: keeper.map(|keeper| Callers::new(shared, workers.clone(), keeper).into()),
        reported: Cell::new(tokio::time::Instant::now()),
        idle_reports: Idleness::default(),
        idle_pings: Idleness::default(),
        has_verdicts: Cell::new(false),
        new_control: Cell::new(None),
        has_new_control: Notify::new(),
        workers,
        builder: Mutex::new(Some(builder)),
        snapshot: RefCell::new(snapshot),
        checks: RefCell::new(Checks::new(shared)),
    });
    let result = runtime.block_on(process.run(control, keeper)).map_err(to("serve"));
    runtime.shutdown_background();
    result
}

type Workers = Rc<[mpsc::UnboundedSender<Order>]>;

struct Process {
    shared: &'static Shared,
    workers: Workers,
    /// Locked during a change, for which another thread has it.
    builder: Mutex<Option<Builder>>,
    snapshot: RefCell<Arc<Snapshot>>,
    listeners: RefCell<Listeners>,
    checks: RefCell<Checks>,
    /// Only in the proxy between services.
    callers: Option<RefCell<Callers>>,
    /// The time of the last report.
    reported: Cell<tokio::time::Instant>,
    idle_reports: Idleness,
    /// The daemon pings with an empty change, which also shows that no worker hangs.
    idle_pings: Idleness,
    /// Whether the judge's last request had any.
    has_verdicts: Cell<bool>,
    /// The replacement for a control socket whose file was deleted.
    new_control: Cell<Option<ControlSocket>>,
    has_new_control: Notify,
}

impl Process {
    async fn run(
        self: Rc<Self>,
        mut control: ControlSocket,
        keeper: Option<&Keeper>,
    ) -> io::Result<()> {
        if let Some(keeper) = keeper {
            let process = pipe::Receiver::from_owned_fd_unchecked(keeper.process.try_clone()?)?;
            spawn_local(async move {
                let _ = process.readable().await;
                // Callers then connect past the proxy, until the daemon has started another.
                fatal("the proxy's namespace helper has exited")
            });
        }
        let this = self.clone();
        spawn_local(async move { this.tidy().await });
        let mut terminated = signal(SignalKind::terminate())?;
        let obey = async {
            // Its daemon may have ended, or given it up, before it had a socket.
            let Ok(Ok(first)) = timeout(UNWANTED, control.accept()).await else { return };
            spawn_local(self.clone().obey(first));
            loop {
                tokio::select! {
                    accepted = control.accept() => match accepted {
                        Ok(stream) => drop(spawn_local(self.clone().obey(stream))),
                        Err(_) => sleep(PAUSE).await,
                    },
                    () = self.has_new_control.notified() => {
                        if let Some(new) = self.new_control.take() {
                            control = new;
                        }
                    }
                }
            }
        };
        let is_terminated = tokio::select! {
            () = obey => false,
            () = self.shared.finishing.cancelled() => false,
            _ = terminated.recv() => true,
        };
        // The daemon's connection stays, by which it goes on telling of tasks.
        drop(control);
        self.finish();
        let ended = || async {
            while self.shared.admission.lock().all() > 0 {
                sleep(PAUSE).await;
            }
        };
        if !is_terminated {
            let handed_over = async {
                if let Some(callers) = self.callers.as_ref().filter(|all| !all.borrow().is_empty())
                {
                    callers.borrow_mut().close_after(HAND_OVER);
                    sleep(HAND_OVER + PAUSE).await;
                }
                ended().await;
            };
            tokio::select! {
                _ = timeout(self.shared.tuning.finish, handed_over) => {}
                _ = terminated.recv() => {}
            }
        }
        if let Some(callers) = &self.callers {
            callers.borrow_mut().close_after(Duration::ZERO);
        }
        let _ = timeout(TERMINATION, ended()).await;
        self.send_last_report().await;
        if self.snapshot.borrow().routes.has_access_log {
            sleep(2 * access_log::DELAY).await;
        }
        tracing::info!(connections = self.shared.admission.lock().all(), "the proxy ends");
        Ok(())
    }

    fn finish(&self) {
        self.listeners.borrow_mut().close();
        self.workers.iter().for_each(|worker| drop(worker.send(Order::Finish)));
        self.shared.finishing.cancel();
    }

    async fn obey(self: Rc<Self>, stream: UnixStream) -> io::Result<()> {
        let mut channel = Channel::new(stream, protocol::MAX_MESSAGE);
        loop {
            let mut sockets = Vec::new();
            let reply = match channel.receive::<Request>().await? {
                Ok(Request::Apply { entries, backends, mesh, callers, bans }) => {
                    if let (Some(all), Some(ids)) = (&self.callers, callers) {
                        all.borrow_mut().keep(&ids);
                        self.handle_change();
                    }
                    let is_empty =
                        entries.is_none() && backends.is_none() && mesh.is_none() && bans.is_none();
                    let change =
                        |builder: &mut Builder| builder.apply(entries, backends, mesh, bans);
                    self.apply((!is_empty).then_some(change)).await
                }
                Ok(Request::AddCaller(caller)) => {
                    let listener = descriptors::receive_one(channel.stream()).await?;
                    let netns = descriptors::receive_one(channel.stream()).await?;
                    let callers =
                        self.callers.as_ref().filter(|_| !self.shared.finishing.is_cancelled());
                    match callers.map(|all| all.borrow_mut().add(caller, listener, netns)) {
                        Some(Ok(())) => Reply::Added,
                        Some(Err(error)) => Reply::Refused(error.to_string()),
                        None => Reply::Refused("the process takes no callers".to_owned()),
                    }
                }
                Ok(Request::Traffic) => tokio::select! {
                    traffic = self.next_report() => Reply::Traffic(traffic),
                    // The daemon has ended, and the next one is to get the report.
                    _ = channel.stream().read_u8() => return Ok(()),
                },
                Ok(Request::LogFilter(new)) => Reply::LogFilter(remote::respond(new.as_deref())),
                Ok(Request::Judge(verdicts)) => Reply::Outcomes(self.judge(&verdicts).await),
                Ok(Request::Metrics) => Reply::Metrics(self.metrics().await),
                Ok(Request::Listeners) => {
                    let ports;
                    (ports, sockets) = self.listeners.borrow().sockets().into_iter().unzip();
                    Reply::Listeners(ports)
                }
                Ok(Request::Listen) => {
                    channel.send(&Reply::SendSocket).await?;
                    self.new_control.set(Some(ControlSocket::receive(channel.stream()).await?));
                    self.has_new_control.notify_one();
                    continue;
                }
                Ok(Request::Finish) => {
                    self.finish();
                    Reply::Finishing
                }
                // The error's own text might repeat a secret.
                Err(error) => Reply::Refused(format!("byte {} is not understood", error.column())),
            };
            channel.send(&reply).await?;
            for socket in sockets {
                descriptors::send(channel.stream(), &[socket.as_fd()]).await?;
            }
        }
    }

    fn handle_change(&self) {
        self.idle_pings.handle_activity();
        self.idle_reports.handle_activity();
    }

    async fn apply(&self, change: Option<impl FnOnce(&mut Builder) + Send + 'static>) -> Reply {
        let mut slot = self.builder.lock().await;
        let mut builder = slot.take().unwrap_or_else(|| fatal("the tables are lost"));
        if let Some(change) = change {
            // Thousands of keys take a second to parse, and this thread also accepts connections.
            let changed = spawn_blocking(move || {
                change(&mut builder);
                builder
            });
            builder = changed.await.unwrap_or_else(|_| fatal("cannot build the tables"));
            self.snapshot.replace(builder.snapshot());
            self.shared.admission.lock().handle_fronts(builder.snapshot().routes.fronts.clone());
            self.checks.borrow_mut().follow(&builder.snapshot());
            self.handle_change();
        }
        let snapshot = builder.snapshot();
        let is_idle = self.idle_pings.poll_skip(&self.shared.admission.lock());
        if !is_idle {
            self.ask_workers(|done| Order::Use(snapshot.clone(), done)).await;
        }
        let (ports, error) = if builder.has_settings() && !self.shared.finishing.is_cancelled() {
            self.listeners.borrow_mut().follow(snapshot.routes.entry_points.keys().copied())
        } else {
            Default::default()
        };
        *slot = Some(builder);
        let notices = snapshot.routes.notices.lock().poll_sentences(self.shared.started.elapsed());
        Reply::Applied { ports, error, notices }
    }

    async fn metrics(&self) -> String {
        let mut all = Counts { refused: self.listeners.borrow().refused(), ..Counts::default() };
        self.ask_workers(Order::Count).await.into_iter().for_each(|counts| all.add(counts));
        if let Some(callers) = &self.callers {
            return all.mesh_text(&callers.borrow().counts());
        }
        let routes = self.snapshot.borrow().routes.clone();
        let open = |port| self.shared.admission.lock().at(port);
        let connections =
            routes.entry_points.iter().map(|(port, entry)| (&*entry.name, open(*port)));
        let snapshot = self.snapshot.borrow();
        let pools = snapshot.pools.iter().filter(|pool| !pool.is_canary);
        let services = pools.filter_map(|pool| Some((&*pool.name, &*pool.service.as_ref()?.name)));
        all.text(&connections.collect::<Vec<_>>(), &services.collect())
    }

    async fn ask_workers<T>(&self, order: impl Fn(oneshot::Sender<T>) -> Order) -> Vec<T> {
        let asked = self.workers.iter().map(|worker| {
            let (sender, answer) = oneshot::channel();
            let _ = worker.send(order(sender));
            answer
        });
        let answers = futures_util::future::try_join_all(asked).await;
        answers.unwrap_or_else(|_| fatal("a proxy worker has exited"))
    }
}

/// Ends the process, so that the daemon starts a sound one.
fn fatal(reason: &str) -> ! {
    eprintln!("{reason}");
    std::process::exit(1)
}

//! The process: its start, and what its main thread does for the daemon.
pub(crate) mod access_log;
pub(crate) mod certificates;
mod ciphers;
mod confinement;
pub(crate) mod health;
mod listeners;
pub(crate) mod snapshot;

use crate::{
    Tuning,
    cores::admission::Admission,
    meters::Counts,
    protocol::{self, Config, Reply, Request},
    worker::{Order, Shared, Worker},
};
use access_log::AccessLog;
use health::Checks;
use listeners::Listeners;
use snapshot::{Builder, Snapshot};
use std::{
    cell::RefCell,
    fs, io,
    os::fd::AsFd,
    process::ExitCode,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    net::{UnixListener, UnixStream},
    runtime::{self, LocalOptions},
    signal::unix::{SignalKind, signal},
    sync::{Mutex, Semaphore, mpsc, oneshot},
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
            eprintln!("{}", shoal_common::chain(&error));
            ExitCode::FAILURE
        }
    }
}

fn run(config: &str, tuning: Tuning) -> Result<(), StartError> {
    let config: Config = serde_json::from_str(config).map_err(to("read --config"))?;
    if let Some(netns) = &config.netns {
        confinement::enter(netns).map_err(to("enter the proxy's network namespace"))?;
    }
    let files = confinement::raise_open_files();
    let runtime =
        runtime::Builder::new_current_thread().enable_all().build_local(LocalOptions::default());
    let runtime = runtime.map_err(to("start a runtime"))?;
    let inherited = runtime.block_on(listeners::inherit(&config.socket));
    let inherited = inherited.map_err(to("take the listeners over"))?;
    let control = confinement::listen_for_root(&protocol::first_socket(&config.socket));
    let control = control.map_err(to("open the control socket"))?;
    let log = AccessLog::open(&config.access_log).map_err(to("open the access log"))?;
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let hostname = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    confinement::drop_privileges().map_err(to("give up root's privileges"))?;

    // Each client may need a connection to a task.
    let connections = tuning.connections.min((files.saturating_sub(OTHER_FILES) / 2) as usize);
    let shared: &Shared = Box::leak(Box::new(Shared {
        started: Instant::now(),
        hostname: hostname.trim().to_owned(),
        name_server: config.name_server,
        roots: Arc::new(roots),
        admission: Admission::new(connections, tuning.workers).into(),
        access_log: log.start().map_err(to("start the access log"))?,
        hashing: Semaphore::new(tuning.workers.div_ceil(2)),
        finishing: CancellationToken::new(),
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
        workers,
        builder: Mutex::new(Some(builder)),
        snapshot: RefCell::new(snapshot),
        checks: RefCell::new(Checks::new(shared)),
    });
    let result = runtime.block_on(process.run(control)).map_err(to("serve"));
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
}

impl Process {
    async fn run(self: Rc<Self>, control: std::os::unix::net::UnixListener) -> io::Result<()> {
        let control = UnixListener::from_std(control)?;
        let mut terminated = signal(SignalKind::terminate())?;
        let obey = async {
            // Its daemon may have ended, or given it up, before it had a socket.
            let Ok(Ok((first, _))) = timeout(UNWANTED, control.accept()).await else { return };
            spawn_local(self.clone().obey(first));
            loop {
                match control.accept().await {
                    Ok((stream, _)) => drop(spawn_local(self.clone().obey(stream))),
                    Err(_) => sleep(PAUSE).await,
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
            tokio::select! {
                _ = timeout(self.shared.tuning.finish, ended()) => {}
                _ = terminated.recv() => {}
            }
        }
        let _ = timeout(TERMINATION, ended()).await;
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

    async fn obey(self: Rc<Self>, mut stream: UnixStream) -> io::Result<()> {
        loop {
            let mut sockets = Vec::new();
            let reply = match protocol::read(&mut stream).await? {
                Ok(Request::Apply { entries, backends, .. }) => {
                    let is_empty = entries.is_none() && backends.is_none();
                    self.apply((!is_empty).then_some(|b: &mut Builder| b.apply(entries, backends)))
                        .await
                }
                Ok(Request::AddCaller(_) | Request::Traffic) => {
                    return Err(io::ErrorKind::Unsupported.into());
                }
                Ok(Request::Metrics) => Reply::Metrics(self.metrics().await),
                Ok(Request::Listeners) => {
                    let ports;
                    (ports, sockets) = self.listeners.borrow().sockets().into_iter().unzip();
                    Reply::Listeners(ports)
                }
                Ok(Request::Finish) => {
                    self.finish();
                    Reply::Finishing
                }
                // The error's own text might repeat a secret.
                Err(error) => Reply::Refused(format!("byte {} is not understood", error.column())),
            };
            protocol::write(&mut stream, &reply).await?;
            for socket in sockets {
                protocol::send_descriptor(&stream, socket.as_fd()).await?;
            }
        }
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
            self.checks.borrow_mut().follow(&builder.snapshot());
        }
        let snapshot = builder.snapshot();
        self.ask_workers(|done| Order::Use(snapshot.clone(), done)).await;
        let (ports, error) = if builder.has_settings() && !self.shared.finishing.is_cancelled() {
            self.listeners.borrow_mut().follow(snapshot.routes.entry_points.keys().copied())
        } else {
            Default::default()
        };
        *slot = Some(builder);
        Reply::Applied { ports, error }
    }

    async fn metrics(&self) -> String {
        let mut all = Counts { refused: self.listeners.borrow().refused(), ..Counts::default() };
        self.ask_workers(Order::Count).await.into_iter().for_each(|counts| all.add(counts));
        let routes = self.snapshot.borrow().routes.clone();
        let open = |port| self.shared.admission.lock().at(port);
        let connections =
            routes.entry_points.iter().map(|(port, entry)| (&*entry.name, open(*port)));
        all.text(&connections.collect::<Vec<_>>())
    }

    async fn ask_workers<T>(&self, order: impl Fn(oneshot::Sender<T>) -> Order) -> Vec<T> {
        let asked = self.workers.iter().map(|worker| {
            let (sender, answer) = oneshot::channel();
            let _ = worker.send(order(sender));
            answer
        });
        let answers = futures_util::future::try_join_all(asked).await;
        answers.unwrap_or_else(|_| fatal("a worker has ended"))
    }
}

/// Ends the process, so that the daemon starts a sound one.
fn fatal(reason: &str) -> ! {
    eprintln!("{reason}");
    std::process::exit(1)
}

//! A proxy and its tasks. Each test has loopback addresses of its own, so ports are fixed.
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{Request, Response};
use http_body_util::{BodyExt, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    body::{Frame, Incoming},
    service::service_fn,
};
use hyper_util::{
    rt::{TokioExecutor, TokioIo},
    server::conn::auto,
};
use rustix::process::{Pid, Signal, kill_process};
use shoal_http::{Launch, Proxy};
use shoal_routes::*;
pub(crate) use shoal_test_support::{PATIENCE, eventually_async as until};
use std::{
    net::{IpAddr, SocketAddr},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpListener,
    sync::broadcast,
    task::{JoinHandle, JoinSet},
    time::{sleep, timeout},
};

pub(crate) const PORT: u16 = 18080;
pub(crate) const TASK_PORT: u16 = 18081;
pub(crate) const MS: Duration = Duration::from_millis(1);

pub(crate) type AnyBody = UnsyncBoxBody<Bytes, hyper::Error>;

pub(crate) fn whole(bytes: impl Into<Bytes>) -> AnyBody {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

pub(crate) fn address() -> IpAddr {
    static NEXT: AtomicU32 = AtomicU32::new(1);
    let number = (1 + std::process::id() % 60_000) * 256 + NEXT.fetch_add(1, SeqCst);
    ((127 << 24) + (1 << 16) + number).to_be_bytes().into()
}

pub(crate) fn launch(directory: &Path, address: IpAddr) -> Launch {
    Launch {
        program: env!("CARGO_BIN_EXE_shoal-http-under-test").into(),
        arguments: vec![address.to_string().into()],
        netns: None,
        socket: directory.join("http.sock"),
        log: directory.join("http.log"),
        access_log: directory.join("access.log"),
        spool: Some(directory.join("bodies")),
        name_server: SocketAddr::new(address, 18053),
        is_mesh: false,
        wants_spans: false,
        uses_bbr: true,
        traffic: None,
    }
}

/// Makes the proxy cut off slow clients after two seconds. Only tests of that limit use it, because
/// on a busy machine any client can be that slow.
pub(crate) fn impatient(launch: &mut Launch) {
    launch.arguments.push("--impatient".into());
}

/// Adds reports up until they have exactly so many requests to the service.
pub(crate) async fn counted(
    reports: &mut broadcast::Receiver<Arc<Traffic>>,
    service: &str,
    requests: u64,
) -> (ServiceTraffic, Vec<Span>) {
    let (mut sum, mut spans) = (ServiceTraffic::default(), Vec::new());
    let count = |sum: &ServiceTraffic| sum.callers.values().map(|tally| tally.count).sum::<u64>();
    let add_up = async {
        while count(&sum) < requests {
            let report = reports.recv().await.unwrap();
            spans.extend_from_slice(&report.spans);
            let Some(own) = report.services.get(service) else { continue };
            sum.name.clone_from(&own.name);
            sum.busy_micros += own.busy_micros;
            sum.shed += own.shed;
            for (ours, theirs) in [(&mut sum.callers, &own.callers), (&mut sum.tasks, &own.tasks)] {
                theirs
                    .iter()
                    .for_each(|(key, tally)| ours.entry(key.clone()).or_default().add(tally));
            }
        }
    };
    let _ = timeout(PATIENCE, add_up).await;
    assert_eq!(count(&sum), requests, "{sum:?}");
    (sum, spans)
}

pub(crate) struct Fixture {
    pub(crate) proxy: Arc<Proxy>,
    pub(crate) at: SocketAddr,
    pub(crate) launch: Launch,
    pub(crate) settings: Settings,
    pub(crate) table: RouteTable,
    pub(crate) others: Entries,
    pub(crate) backends: Backends,
    pub(crate) running: JoinHandle<()>,
    pub(crate) directory: tempfile::TempDir,
}

impl Fixture {
    /// With the router `app` for `app.test`, and these tasks.
    pub(crate) async fn new(tasks: &[&Task]) -> Fixture {
        Fixture::launched(tasks, |_| {}).await
    }

    pub(crate) async fn launched(tasks: &[&Task], change: impl FnOnce(&mut Launch)) -> Fixture {
        let (directory, at) = (tempfile::tempdir().unwrap(), SocketAddr::new(address(), PORT));
        let mut launch = launch(directory.path(), at.ip());
        change(&mut launch);
        let proxy = Proxy::new(launch.clone());
        let web = EntryPoint { port: PORT, ..EntryPoint::default() };
        let mut fixture = Fixture {
            running: tokio::spawn(proxy.clone().run()),
            proxy,
            at,
            launch,
            settings: Settings {
                entry_points: [("web".into(), web)].into(),
                ..Settings::default()
            },
            table: RouteTable::default(),
            others: Entries::new(),
            backends: Backends::new(),
            directory,
        };
        fixture.serve("app", tasks).await;
        fixture.route("app", "app", Vec::new()).await;
        fixture.listening().await;
        fixture
    }

    pub(crate) async fn listening(&self) -> u32 {
        let mut status = self.proxy.status();
        let is_ready =
            timeout(PATIENCE, status.wait_for(|s| s.ports.contains(&PORT))).await.is_ok();
        let status = status.borrow();
        assert!(is_ready, "{status:?}");
        status.pid.unwrap()
    }

    /// Sets the routers for `NAME.test`, with and without TLS.
    pub(crate) async fn route(&mut self, name: &str, pool: &str, middlewares: Vec<Middleware>) {
        self.table.routers.retain(|router| router.name != name);
        self.table.routers.extend([false, true].map(|tls| Router {
            name: name.into(),
            rule: format!("Host(`{name}.test`)"),
            entry_points: vec!["web".into()],
            tls,
            middlewares: middlewares.iter().map(|one| ("m".into(), one.clone())).collect(),
            pool: Some(pool.into()),
            ..Router::default()
        }));
        self.send().await;
    }

    /// Sets the tasks of a service, which gets a pool of its name.
    pub(crate) async fn serve(&mut self, service: &str, tasks: &[&Task]) {
        self.pool(service);
        let serving = tasks.iter().map(|task| (task.address.to_string(), task.address)).collect();
        self.backends.entry(service.into()).or_default().serving = serving;
        self.proxy.set_backends(self.backends.clone()).await;
    }

    pub(crate) fn pool(&mut self, name: &str) -> &mut Pool {
        let servers = vec![Server::Tasks { service: name.into(), port: TASK_PORT }];
        self.table.pools.entry(name.into()).or_insert(Pool { servers, ..Pool::default() })
    }

    pub(crate) async fn send(&self) {
        let mut entries = self.others.clone();
        let routes = Entry::Routes(Box::new((self.settings.clone(), self.table.clone())));
        entries.insert("routes".into(), Arc::new(routes));
        self.proxy.set_entries(entries).await;
    }

    /// Plays the start of another daemon, which has set nothing yet.
    pub(crate) async fn restart_daemon(&mut self) {
        self.running.abort();
        let _ = (&mut self.running).await;
        self.proxy = Proxy::new(self.launch.clone());
        self.running = tokio::spawn(self.proxy.clone().run());
    }

    /// The value of the metric's row that begins so.
    pub(crate) async fn metric(&self, row: &str) -> f64 {
        let (text, row) = (self.proxy.metrics().await.unwrap(), format!("shoal_http_{row} "));
        text.lines().find_map(|line| line.strip_prefix(&row)).map_or(0.0, |n| n.parse().unwrap())
    }

    pub(crate) async fn refused(&self, reason: &str) -> f64 {
        self.metric(&format!("refused_total{{reason=\"{reason}\"}}")).await
    }
}

pub(crate) fn signal(pid: u32, signal: Signal) {
    let _ = kill_process(Pid::from_raw(pid as i32).unwrap(), signal);
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.running.abort();
        if let Some(pid) = self.proxy.status().borrow().pid {
            signal(pid, Signal::KILL);
        }
        let log = std::fs::read_to_string(&self.launch.log).unwrap_or_default();
        assert!(std::thread::panicking() || !log.contains("panicked"), "{log}");
        eprint!("{log}");
    }
}

/// A server of HTTP/1.1 and HTTP/2. Dropping it closes all its sockets at once.
pub(crate) struct Task {
    pub(crate) address: IpAddr,
    pub(crate) counts: Arc<Counts>,
    server: JoinSet<()>,
}

#[derive(Default)]
pub(crate) struct Counts {
    pub(crate) requests: AtomicUsize,
    pub(crate) accepted: AtomicUsize,
    pub(crate) open: AtomicUsize,
    /// If not 0, the status of all answers.
    pub(crate) status: AtomicUsize,
    /// Before each answer.
    pub(crate) delay_ms: AtomicU32,
}

impl Task {
    pub(crate) async fn new() -> Task {
        let mut task = Task::deaf();
        task.listen(None).await;
        task
    }

    pub(crate) fn deaf() -> Task {
        Task { address: address(), counts: Arc::default(), server: JoinSet::new() }
    }

    pub(crate) fn id(&self) -> String {
        self.address.to_string()
    }

    pub(crate) async fn bind(&self) -> TcpListener {
        TcpListener::bind((self.address, TASK_PORT)).await.unwrap()
    }

    pub(crate) async fn listen(&mut self, tls: Option<tokio_rustls::TlsAcceptor>) {
        let (listener, counts, address) = (self.bind().await, self.counts.clone(), self.address);
        self.server.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                stream.set_nodelay(true).unwrap();
                counts.accepted.fetch_add(1, SeqCst);
                let (counts, tls) = (counts.clone(), tls.clone());
                connections.spawn(async move {
                    match tls {
                        None => converse(stream, address, counts).await,
                        Some(tls) => {
                            let Ok(stream) = tls.accept(stream).await else { return };
                            converse(stream, address, counts).await;
                        }
                    }
                });
            }
        });
    }

    pub(crate) fn requests(&self) -> usize {
        self.counts.requests.load(SeqCst)
    }

    pub(crate) fn open(&self) -> usize {
        self.counts.open.load(SeqCst)
    }
}

async fn converse(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    address: IpAddr,
    counts: Arc<Counts>,
) {
    counts.open.fetch_add(1, SeqCst);
    let service = service_fn(|request| answer(request, address, counts.clone()));
    let builder = auto::Builder::new(TokioExecutor::new());
    let _ = builder.serve_connection_with_upgrades(TokioIo::new(stream), service).await;
    counts.open.fetch_sub(1, SeqCst);
}

/// Answers with the request as text, unless its path is one of those below. The headers
/// `give-NAME` become headers of the response, and `status` its status.
async fn answer(
    mut request: Request<Incoming>,
    address: IpAddr,
    counts: Arc<Counts>,
) -> hyper::Result<Response<AnyBody>> {
    counts.requests.fetch_add(1, SeqCst);
    if let ms @ 1.. = counts.delay_ms.load(SeqCst) {
        sleep(ms * MS).await;
    }
    let mut response = Response::builder().header("task", address.to_string());
    for (name, value) in request.headers() {
        if let Some(name) = name.as_str().strip_prefix("give-") {
            response = response.header(name, value);
        } else if name == "status" {
            response = response.status(value.as_bytes());
        }
    }
    if let status @ 1.. = counts.status.load(SeqCst) {
        response = response.status(status as u16);
    }
    let chunks = |count| {
        stream::repeat(Bytes::from(vec![b'x'; 1000])).take(count).map(|b| Ok(Frame::data(b)))
    };
    let body = match request.uri().path() {
        "/echo" => request.into_body().boxed_unsync(),
        "/endless" => StreamBody::new(chunks(usize::MAX)).boxed_unsync(),
        "/long" => StreamBody::new(chunks(100)).boxed_unsync(),
        "/silent" => StreamBody::new(chunks(1).chain(stream::pending())).boxed_unsync(),
        "/never" => std::future::pending().await,
        "/socket" => {
            let upgrade = hyper::upgrade::on(&mut request);
            tokio::spawn(async move {
                let (mut from, mut to) = tokio::io::split(TokioIo::new(upgrade.await.unwrap()));
                tokio::io::copy(&mut from, &mut to).await
            });
            response =
                response.status(101).header("connection", "upgrade").header("upgrade", "websocket");
            whole("")
        }
        _ => {
            let (head, body) = request.into_parts();
            let body = body.collect().await?.to_bytes();
            let headers =
                head.headers.iter().map(|(n, v)| format!("{n}: {}\n", v.to_str().unwrap()));
            let headers: String = headers.collect();
            whole(format!(
                "{} {}\n{headers}\n{}",
                head.method,
                head.uri,
                String::from_utf8_lossy(&body)
            ))
        }
    };
    Ok(response.body(body).unwrap())
}

//! A thread that serves connections. What it needs for a request is its own or never changes, so
//! it takes no lock. It runs until the process ends.
use crate::{
    Tuning,
    caller::Permit,
    cores::{
        admission::{Admission, Place},
        standing::Standing,
    },
    journal::{Journal, Page},
    ledger::Ledger,
    mesh::Visitors,
    meters::{Counts, Refusal, Refused, Requests},
    process::{
        access_log::Lines,
        snapshot::{Member, PoolPlan, Snapshot},
    },
    serving,
    spool::Spool,
    upstream::{Departure, Departures, Dialer, Entrance, Peers, Pool, Server, Target},
};
use http::HeaderValue;
use parking_lot::Mutex;
use shoal_judge::Report;
use shoal_routes::{OUTSIDE_CALLER, Tally, Traffic};
use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::HashMap,
    io,
    net::{IpAddr, SocketAddr, TcpStream},
    rc::Rc,
    sync::{Arc, atomic::AtomicBool, mpsc::SyncSender},
    time::{Duration, Instant},
};
use tokio::{
    runtime::{Builder, LocalOptions},
    sync::{Notify, Semaphore, mpsc, oneshot},
    task::{spawn_local, yield_now},
};
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

/// Time between two searches for connections to tasks that have been idle too long.
const SWEEP: Duration = Duration::from_secs(10);

/// What all threads of the process have in common.
pub(crate) struct Shared {
    pub(crate) tuning: Tuning,
    pub(crate) started: Instant,
    pub(crate) hostname: String,
    pub(crate) name_server: SocketAddr,
    pub(crate) roots: Arc<rustls::RootCertStore>,
    pub(crate) admission: Mutex<Admission>,
    pub(crate) access_log: Option<SyncSender<Vec<u8>>>,
    pub(crate) spool: Option<Spool>,
    /// A permit for each password that is being hashed.
    pub(crate) hashing: Semaphore,
    /// Cancelled when the process accepts no more connections.
    pub(crate) finishing: CancellationToken,
    pub(crate) wants_spans: bool,
    /// Makes the next report due.
    pub(crate) report_now: Notify,
    /// Whether a worker's journal has counts.
    pub(crate) has_outcomes: AtomicBool,
}

/// A connection's place among those that are admitted, until it is dropped.
pub(crate) struct Seat(pub(crate) &'static Shared, pub(crate) Place);

impl Drop for Seat {
    fn drop(&mut self) {
        self.0.admission.lock().handle_end(self.1);
    }
}

/// The queue of these is bounded by the admission of connections.
pub(crate) enum Order {
    Serve(TcpStream, IpAddr, Seat),
    /// With the number of its destination.
    ServeCaller(TcpStream, u32, Permit, Seat),
    /// Ends all connections of the caller with this serial number.
    Forget(u32),
    Report(oneshot::Sender<Traffic>),
    /// Answered when it is in force.
    Use(Arc<Snapshot>, oneshot::Sender<()>),
    Count(oneshot::Sender<Counts>),
    /// There are new verdicts, and the judge wants the outcomes.
    Judge(oneshot::Sender<Vec<Report>>),
    Finish,
}

pub(crate) struct Worker {
    pub(crate) shared: &'static Shared,
    pub(crate) node: HeaderValue,
    pub(crate) dialer: Dialer,
    pub(crate) lines: Lines,
    pub(crate) is_finishing: Cell<bool>,
    /// Each has a reference for every request that waits for a task, or is being compressed.
    pub(crate) held: Rc<()>,
    pub(crate) compressing: Rc<()>,
    /// Streams of HTTP/2 that clients have open.
    pub(crate) streams: Cell<usize>,
    /// Uploads of HTTP/2 that nobody wants, and whose streams are about to be reset.
    pub(crate) unwanted_uploads: Cell<usize>,
    /// For requests without a router.
    pub(crate) no_router: Rc<Meter>,
    pub(crate) ledger: Ledger,
    pub(crate) journal: Journal,
    /// Wakes the requests that wait: there is a new view, or a server accepts connections again.
    pub(crate) changed: Notify,
    /// Wakes the connections of fronts.
    pub(crate) bans_changed: Notify,
    pub(crate) departures: Departures,
    view: RefCell<Rc<View>>,
    generation: Cell<u64>,
    servers: RefCell<HashMap<Arc<Target>, Rc<Server>>>,
    /// Those for routes.
    peers: Peers,
    visitors: Visitors,
    meters: RefCell<HashMap<(String, String), Rc<Meter>>>,
    refused: RefCell<Refused>,
}

/// The counters of one router.
#[derive(Default)]
pub(crate) struct Meter {
    /// Of router and service.
    pub(crate) names: (String, String),
    pub(crate) requests: RefCell<Requests>,
    /// Since the last report.
    outcomes: RefCell<Tally>,
}

impl Meter {
    /// Counts a request when its status is known. Its body may go on for hours.
    pub(crate) fn handle_outcome(&self, is_error: bool) {
        let mut outcomes = self.outcomes.borrow_mut();
        outcomes.count += 1;
        outcomes.errors += u64::from(is_error);
    }

    /// Counts a request whose client has left before the response.
    pub(crate) fn handle_abandoned(&self, waited: Duration) {
        let micros = waited.as_micros() as u64;
        self.outcomes.borrow_mut().add(&Tally {
            count: 1,
            abandoned: 1,
            micros,
            ..Tally::default()
        });
    }
}

/// A snapshot, with this worker's objects for those of its parts that have been used.
pub(crate) struct View {
    pub(crate) snapshot: Arc<Snapshot>,
    pools: Vec<OnceCell<Rc<Pool>>>,
    meters: Vec<OnceCell<Rc<Meter>>>,
}

impl View {
    fn new(snapshot: Arc<Snapshot>) -> Rc<View> {
        let pools = vec![OnceCell::new(); snapshot.pools.len()];
        let meters = vec![OnceCell::new(); snapshot.routes.routers.len()];
        Rc::new(View { snapshot, pools, meters })
    }
}

impl Worker {
    pub(crate) fn new(shared: &'static Shared, snapshot: Arc<Snapshot>) -> &'static Worker {
        Box::leak(Box::new(Worker {
            shared,
            node: crate::cores::headers::value(&shared.hostname)
                .unwrap_or(HeaderValue::from_static("localhost")),
            dialer: Dialer::new(shared),
            lines: Lines::new(shared.access_log.clone()),
            is_finishing: Cell::new(false),
            held: Rc::default(),
            compressing: Rc::default(),
            streams: Cell::new(0),
            unwanted_uploads: Cell::new(0),
            no_router: Rc::default(),
            view: RefCell::new(View::new(snapshot)),
            generation: Cell::new(0),
            ledger: Ledger::default(),
            journal: Journal::default(),
            changed: Notify::new(),
            bans_changed: Notify::new(),
            servers: RefCell::default(),
            departures: Departures::default(),
            peers: Peers::default(),
            visitors: Visitors::default(),
            meters: RefCell::default(),
            refused: RefCell::default(),
        }))
    }

    pub(crate) fn start(
        shared: &'static Shared,
        snapshot: Arc<Snapshot>,
    ) -> io::Result<mpsc::UnboundedSender<Order>> {
        let (sender, orders) = mpsc::unbounded_channel();
        std::thread::Builder::new().name("http-worker".into()).spawn(move || {
            let runtime =
                Builder::new_current_thread().enable_all().build_local(LocalOptions::default());
            let worker = Worker::new(shared, snapshot);
            match runtime {
                Ok(runtime) => runtime.block_on(worker.obey(orders)),
                Err(error) => tracing::error!(%error, "cannot start a worker"),
            }
        })?;
        Ok(sender)
    }

    async fn obey(&'static self, mut orders: mpsc::UnboundedReceiver<Order>) {
        spawn_local(async {
            loop {
                tokio::time::sleep(SWEEP).await;
                self.peers.close_idle(self.now());
                self.visitors.sweep(self.now());
                self.journal.sweep();
            }
        });
        while let Some(order) = orders.recv().await {
            match order {
                Order::Serve(stream, client, seat) => {
                    let span = tracing::debug_span!("connection", %client, port = seat.1.port);
                    spawn_local(serving::serve(self, stream, client, seat).instrument(span));
                }
                Order::ServeCaller(stream, number, permit, seat) => {
                    self.visitors.serve(self, stream, number, permit, seat);
                }
                Order::Forget(serial) => self.visitors.forget(serial),
                Order::Report(answer) => {
                    let _ = answer.send(self.report());
                }
                Order::Use(snapshot, done) => {
                    self.replace(snapshot);
                    // The tasks of idle connections that have been dropped close them now.
                    yield_now().await;
                    let _ = done.send(());
                }
                Order::Count(answer) => drop(answer.send(self.counts())),
                Order::Judge(answer) => {
                    self.wake_stranded_requests();
                    let _ = answer.send(self.journal.take());
                }
                Order::Finish => self.is_finishing.set(true),
            }
        }
        // The process is ending. Connections that are dropped without a runtime would panic.
        std::future::pending().await
    }

    fn replace(&self, snapshot: Arc<Snapshot>) {
        let old = self.view();
        if Arc::ptr_eq(&old.snapshot, &snapshot) {
            return;
        }
        self.departures.follow(&mut self.servers.borrow_mut(), &snapshot);
        self.peers.retain(|target| snapshot.targets.contains(target));
        if !Arc::ptr_eq(&old.snapshot.routes, &snapshot.routes) {
            self.meters.borrow_mut().retain(|names, _| snapshot.routes.names.contains(names));
        }
        self.generation.set(self.generation.get() + 1);
        self.view.replace(View::new(snapshot.clone()));
        self.visitors.follow(self, &snapshot);
        self.changed.notify_waiters();
        if !Arc::ptr_eq(&old.snapshot.bans, &snapshot.bans) {
            self.bans_changed.notify_waiters();
        }
    }

    fn wake_stranded_requests(&self) {
        let now = self.now();
        let servers = self.servers.borrow();
        let given_up = servers.values().filter(|own| own.standing.borrow().common.is_given_up(now));
        given_up.for_each(|server| server.departure.wake());
    }

    fn report(&self) -> Traffic {
        let mut traffic = self.ledger.report(&self.view().snapshot, self.now());
        for meter in self.meters.borrow().values().filter(|one| one.outcomes.borrow().count > 0) {
            traffic.routes.entry(meter.names.0.clone()).or_default().add(&meter.outcomes.take());
        }
        traffic
    }

    fn counts(&self) -> Counts {
        let meters = self.meters.borrow();
        let all = meters.values().chain([&self.no_router]);
        Counts {
            requests: all.map(|m| (m.names.clone(), m.requests.borrow().clone())).collect(),
            refused: *self.refused.borrow(),
            lost_lines: self.lines.lost(),
            services: self.ledger.counts(),
        }
    }

    /// It is not to be held while waiting, or long requests would keep many old tables alive.
    pub(crate) fn view(&self) -> Rc<View> {
        self.view.borrow().clone()
    }

    /// Grows with every new view.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.get()
    }

    /// The pool with this index in the present view.
    pub(crate) fn pool(&self, index: usize) -> Rc<Pool> {
        let view = self.view.borrow();
        let make = || self.new_pool(view.snapshot.pools[index].clone(), &self.peers);
        view.pools[index].get_or_init(make).clone()
    }

    pub(crate) fn new_pool(&self, plan: Arc<PoolPlan>, peers: &Peers) -> Rc<Pool> {
        let (now, caller) = (self.now(), peers.caller.as_deref());
        let server = |Member { target, service, .. }: &Member| {
            let new = || {
                let attempts = service.as_ref().map(|own| self.ledger.attempts(own, target.name()));
                // The target of a destination that has left is no longer in the snapshot.
                let common = self.view().snapshot.targets.common(target).unwrap_or_default();
                Rc::new(Server {
                    standing: Standing::new(common, now).into(),
                    page: target.is_task().then(|| Page::new(target.name(), target.port)),
                    attempts,
                    is_reported: Cell::new(false),
                    rejection_logged: Cell::new(None),
                    departure: Departure::new(target.clone(), service.clone()),
                })
            };
            self.servers.borrow_mut().entry(target.clone()).or_insert_with(new).clone()
        };
        let own = plan.members.iter().map(|member| peers.get(&member.target, || server(member)));
        let own = own.collect();
        let name = caller.map_or(OUTSIDE_CALLER, |caller| &caller.about.name);
        let account = plan.service.as_ref().map(|service| self.ledger.account(service, name));
        let entrance = plan.service.clone().and_then(|service| {
            let limiter = self.view().snapshot.limiters.get(&service)?;
            Some(Rc::new(Entrance { limiter, service }))
        });
        Rc::new(Pool::new(plan, own, account, entrance, caller, self.generation()))
    }

    pub(crate) fn pool_named(&self, name: &str) -> Option<Rc<Pool>> {
        self.view().snapshot.routes.pools.get(name).map(|index| self.pool(*index))
    }

    /// The counters of the router with this index in the present view.
    pub(crate) fn meter(&self, router: usize) -> Rc<Meter> {
        let view = self.view.borrow();
        let find = || {
            let names = &view.snapshot.routes.routers[router].names;
            let new = || Rc::new(Meter { names: names.clone(), ..Meter::default() });
            self.meters.borrow_mut().entry(names.clone()).or_insert_with(new).clone()
        };
        view.meters[router].get_or_init(find).clone()
    }

    pub(crate) fn refuse(&self, refusal: Refusal) {
        tracing::debug!(reason = ?refusal, "rejected a request or connection");
        self.refused.borrow_mut().count(refusal);
    }

    /// The time that cores are given.
    pub(crate) fn now(&self) -> Duration {
        self.shared.started.elapsed()
    }
}

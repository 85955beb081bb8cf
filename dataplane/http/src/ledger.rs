//! What one worker counts for the reports of [`Traffic`]. Pools and servers hold their counters, so a
//! request looks nothing up. A counter that nobody holds goes with the next report.
use crate::{
    cores::{
        retries::Budget,
        trace::{Sampled, TRACEPARENT},
    },
    meters::ServiceCounts,
    process::snapshot::{Service, Snapshot},
    worker::Worker,
};
use http::{StatusCode, request::Parts};
use shoal_routes::{ServiceTraffic, Span, Tally, Traffic};
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    num::NonZero,
    rc::Rc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// Spans that a worker begins between two reports. Further requests keep their callers' parents.
const MAX_SPANS: usize = 1000;
/// Bytes of the method and of the path in a span.
const MAX_TEXT: usize = 256;
/// The status of a request whose client has left before the response, as in nginx and Traefik.
pub(crate) const CLIENT_LEFT: u16 = 499;

#[derive(Default)]
pub(crate) struct Ledger {
    /// By their ids.
    services: RefCell<BTreeMap<String, Entry>>,
    /// Connections of routers for TCP, as in [`Traffic::routes`].
    tunnels: RefCell<BTreeMap<String, Tally>>,
    spans: RefCell<Vec<Span>>,
    begun_spans: Cell<usize>,
}

#[derive(Default)]
struct Entry {
    usage: Rc<Usage>,
    callers: BTreeMap<String, Rc<Account>>,
    tasks: BTreeMap<String, Rc<RefCell<Tally>>>,
}

/// Of one service.
#[derive(Default)]
pub(crate) struct Usage {
    name: RefCell<String>,
    /// Requests in progress, the time since when they are so many, and the sum of their times.
    open: Cell<(u32, Duration, Duration)>,
    pub(crate) waiting: Cell<u32>,
    /// Requests rejected for overload since the last report.
    pub(crate) shed: Cell<u64>,
    pub(crate) counts: RefCell<ServiceCounts>,
}

impl Usage {
    fn add_open(&self, more: i32, now: Duration) {
        self.open.update(|(open, since, busy)| {
            let busy = busy + now.saturating_sub(since) * open;
            (open.saturating_add_signed(more), now.max(since), busy)
        });
    }
}

/// The requests of the callers of one name to one service.
pub(crate) struct Account {
    pub(crate) usage: Rc<Usage>,
    pub(crate) budget: RefCell<Budget>,
    caller: String,
    tally: RefCell<Tally>,
}

impl Ledger {
    pub(crate) fn account(&self, service: &Service, caller: &str) -> Rc<Account> {
        let mut services = self.services.borrow_mut();
        let Entry { usage, callers, .. } = Entry::of(&mut services, service);
        let account = callers.entry(caller.to_owned()).or_insert_with_key(|caller| {
            let (budget, tally) = Default::default();
            Rc::new(Account { usage: usage.clone(), budget, caller: caller.clone(), tally })
        });
        account.clone()
    }

    pub(crate) fn attempts(&self, service: &Service, task: &str) -> Rc<RefCell<Tally>> {
        let mut services = self.services.borrow_mut();
        Entry::of(&mut services, service).tasks.entry(task.to_owned()).or_default().clone()
    }

    /// Counts whether a connection of a router for TCP has reached a server of this pool.
    pub(crate) fn handle_tunnel(&self, pool: &str, is_error: bool) {
        let one = Tally { count: 1, errors: is_error.into(), ..Tally::default() };
        self.tunnels.borrow_mut().entry(Traffic::tcp_route(pool)).or_default().add(&one);
    }

    /// The counters for Prometheus, by the services' names.
    pub(crate) fn counts(&self) -> Vec<(String, ServiceCounts)> {
        let services = self.services.borrow();
        services
            .values()
            .map(|e| (e.usage.name.borrow().clone(), *e.usage.counts.borrow()))
            .collect()
    }

    /// What has been counted since the last report.
    pub(crate) fn report(&self, snapshot: &Snapshot, now: Duration) -> Traffic {
        let mut traffic =
            Traffic { routes: self.tunnels.take(), spans: self.spans.take(), ..Traffic::default() };
        self.begun_spans.set(0);
        self.services.borrow_mut().retain(|id, Entry { usage, callers, tasks }| {
            usage.add_open(0, now);
            let (open, since, busy) = usage.open.get();
            usage.open.set((open, since, Duration::ZERO));
            let own = ServiceTraffic {
                callers: take(callers, |account| &account.tally),
                tasks: take(tasks, |tally| tally),
                busy_micros: busy.as_micros() as u64,
                waiting: usage.waiting.get(),
                shed: usage.shed.take(),
                ..ServiceTraffic::default()
            };
            if own != ServiceTraffic::default() {
                let name = usage.name.borrow().clone();
                traffic.services.insert(id.clone(), ServiceTraffic { name, ..own });
            }
            !callers.is_empty() || !tasks.is_empty() || snapshot.services.contains(id)
        });
        traffic
    }
}

impl Entry {
    fn of<'a>(all: &'a mut BTreeMap<String, Entry>, service: &Service) -> &'a mut Entry {
        let entry = all.entry(service.id.clone()).or_default();
        if !service.name.is_empty() {
            entry.usage.name.borrow_mut().clone_from(&service.name);
        }
        entry
    }
}

fn take<T>(
    all: &mut BTreeMap<String, Rc<T>>,
    tally: impl Fn(&T) -> &RefCell<Tally>,
) -> BTreeMap<String, Tally> {
    let used = all.iter().filter(|(_, own)| tally(own).borrow().count > 0);
    let taken = used.map(|(key, own)| (key.clone(), tally(own).take())).collect();
    all.retain(|_, own| Rc::strong_count(own) > 1);
    taken
}

/// Adds one worker's report to that of the process.
pub(crate) fn add(all: &mut Traffic, more: Traffic) {
    all.spans.extend(more.spans);
    more.routes
        .into_iter()
        .for_each(|(name, tally)| all.routes.entry(name).or_default().add(&tally));
    for (id, theirs) in more.services {
        let ours = all.services.entry(id).or_default();
        ours.name = theirs.name;
        ours.busy_micros += theirs.busy_micros;
        ours.waiting += theirs.waiting;
        ours.shed += theirs.shed;
        for (ours, theirs) in [(&mut ours.callers, theirs.callers), (&mut ours.tasks, theirs.tasks)]
        {
            theirs.into_iter().for_each(|(key, tally)| ours.entry(key).or_default().add(&tally));
        }
    }
}

/// A request to a service, with all its attempts. It is in progress until it is dropped.
pub(crate) struct Call {
    worker: &'static Worker,
    pub(crate) account: Rc<Account>,
    pub(crate) started: Duration,
    /// To the head of the response.
    took: Option<Duration>,
    is_counted: bool,
    span: Option<Box<Span>>,
}

impl Call {
    pub(crate) fn new(worker: &'static Worker, account: Rc<Account>, now: Duration) -> Call {
        account.usage.add_open(1, now);
        account.budget.borrow_mut().handle_request();
        Call { worker, account, started: now, took: None, is_counted: false, span: None }
    }

    /// If the request belongs to a sampled trace, it gets a span, which becomes the task's parent.
    pub(crate) fn trace(&mut self, head: &mut Parts) {
        let begun = &self.worker.ledger.begun_spans;
        let Some(sampled) = Sampled::read(&head.headers).filter(|_| begun.get() < MAX_SPANS) else {
            return;
        };
        let id = format!("{:016x}", rand::random::<NonZero<u64>>());
        let Some(header) = sampled.with_parent(&id) else { return };
        let cut = |text: &str| text[..text.floor_char_boundary(MAX_TEXT)].to_owned();
        begun.update(|count| count + 1);
        self.span = Some(Box::new(Span {
            trace: sampled.trace.to_owned(),
            id,
            parent: sampled.parent.to_owned(),
            start: SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos()
                as u64,
            method: cut(head.method.as_str()),
            path: cut(head.uri.path()),
            status: CLIENT_LEFT,
            ..Span::default()
        }));
        head.headers.insert(TRACEPARENT, header);
    }

    /// It goes to another service after all.
    pub(crate) fn move_to(&mut self, account: &Rc<Account>, now: Duration) {
        self.account.usage.add_open(-1, now);
        account.usage.add_open(1, now);
        self.account = account.clone();
    }

    pub(crate) fn handle_attempt(&mut self, task: &str) {
        if let Some(span) = &mut self.span {
            span.attempts += 1;
            task.clone_into(&mut span.task);
        }
    }

    pub(crate) fn handle_head(&mut self, status: StatusCode, now: Duration) {
        self.took = Some(now.saturating_sub(self.started));
        if let Some(span) = &mut self.span {
            span.status = status.as_u16();
        }
    }

    /// It is a connection of TCP, which keeps its service busy but is no request.
    pub(crate) fn uncounted(mut self) -> Call {
        self.is_counted = true;
        self
    }

    /// Counts it, unless that has been done.
    pub(crate) fn handle_outcome(&mut self, is_error: bool) {
        if std::mem::replace(&mut self.is_counted, true) {
            return;
        }
        let took = self.took.unwrap_or_else(|| self.worker.now().saturating_sub(self.started));
        self.account.tally.borrow_mut().record(took, is_error);
        if let Some(span) = &mut self.span {
            span.is_error = is_error;
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if !self.is_counted && self.took.is_none() {
            self.account.tally.borrow_mut().abandoned += 1;
        }
        self.handle_outcome(false);
        let now = self.worker.now();
        self.account.usage.add_open(-1, now);
        if let Some(mut span) = self.span.take() {
            span.end = span.start + now.saturating_sub(self.started).as_nanos() as u64;
            span.caller.clone_from(&self.account.caller);
            span.service.clone_from(&self.account.usage.name.borrow());
            self.worker.ledger.spans.borrow_mut().push(*span);
        }
    }
}

//! Clients, proxies with several threads, and replicas that have a queue, in simulated time.
use crate::cores::{
    choice::Choice,
    common::{self, Common},
    overload::{Decision, Ending, Limiter, Pass, QUEUE_TIME, Ticket},
    standing::Standing,
};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use shoal_routes::MaxRequests;
use std::{
    cell::{Cell, RefCell},
    cmp::Reverse,
    collections::{BinaryHeap, VecDeque},
    sync::Arc,
    task::{Poll, Waker},
    time::Duration,
};

/// A request that a client makes. Times are in seconds.
#[derive(Clone, Copy)]
pub(super) struct Wish {
    pub(super) client: u32,
    /// How long it occupies one of a replica's workers.
    pub(super) work: f64,
    /// How long the replica then waits for something else, such as an event or a database.
    pub(super) idle: f64,
    pub(super) patience: f64,
    /// Before the replica has the whole request.
    pub(super) upload: f64,
    /// How long the response goes on after its head.
    pub(super) stream: f64,
}

#[derive(Clone, Copy)]
pub(super) struct Shape {
    pub(super) proxies: usize,
    pub(super) threads: usize,
    pub(super) replicas: usize,
    /// Of each replica.
    pub(super) workers: usize,
    /// Whether replicas drop the queued requests of clients that have left.
    pub(super) cancels: bool,
    pub(super) rule: MaxRequests,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Fate {
    Open,
    /// After so many seconds.
    Answered(f64),
    Abandoned,
    Rejected,
}

pub(super) struct Request {
    pub(super) wish: Wish,
    pub(super) began: Duration,
    pub(super) fate: Fate,
    pub(super) is_deferred: bool,
    proxy: usize,
    thread: usize,
    replica: usize,
    pass: Option<Pass>,
    /// When the replica has all of it.
    sent: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Arrives,
    DelayEnds,
    LeavesDeferred,
    QueueTimeEnds,
    Uploaded,
    Worked,
    Answered,
    GivesUp,
    LoadEnds,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Due {
    at: Duration,
    request: usize,
    event: Event,
}

struct Proxy {
    limiter: Limiter,
    threads: Vec<Thread>,
    queued: Vec<Queued>,
}

struct Queued {
    request: usize,
    ticket: Ticket,
}

struct Thread {
    standings: Vec<RefCell<Standing>>,
    turn: Cell<usize>,
}

pub(super) struct Replica {
    /// Multiplies the work of its requests.
    pub(super) slowness: f64,
    idle_workers: usize,
    queue: VecDeque<usize>,
}

pub(super) struct World {
    pub(super) replicas: Vec<Replica>,
    pub(super) requests: Vec<Request>,
    /// Work that begins in this time waits for its end.
    pub(super) stall: std::ops::Range<Duration>,
    shape: Shape,
    proxies: Vec<Proxy>,
    random: SmallRng,
    events: BinaryHeap<Reverse<Due>>,
    now: Duration,
    /// The end of the load that has been offered so far.
    offered_until: Duration,
}

/// An exponentially distributed number.
pub(super) fn exponential(random: &mut SmallRng, mean: f64) -> f64 {
    -mean * (1.0 - random.random::<f64>()).ln()
}

impl Proxy {
    fn new(shape: &Shape, random: &mut SmallRng) -> Proxy {
        let shared = Vec::from_iter((0..shape.replicas).map(|_| Arc::<Common>::default()));
        let standing = |common: &Arc<Common>| Standing::new(common.clone(), Duration::ZERO).into();
        let threads = (0..shape.threads).map(|_| Thread {
            standings: shared.iter().map(standing).collect(),
            turn: Cell::new(random.random_range(0..shape.replicas)),
        });
        Proxy { limiter: Limiter::new(shape.rule), threads: threads.collect(), queued: Vec::new() }
    }
}

impl World {
    pub(super) fn new(shape: Shape, seed: u64) -> World {
        let mut random = SmallRng::seed_from_u64(seed);
        let replica =
            |_| Replica { slowness: 1.0, idle_workers: shape.workers, queue: VecDeque::new() };
        World {
            replicas: (0..shape.replicas).map(replica).collect(),
            requests: Vec::new(),
            stall: Duration::ZERO..Duration::ZERO,
            proxies: (0..shape.proxies).map(|_| Proxy::new(&shape, &mut random)).collect(),
            shape,
            random,
            events: BinaryHeap::new(),
            now: Duration::ZERO,
            offered_until: Duration::ZERO,
        }
    }

    /// Adds a period in which requests arrive at random, `rate` in a second. Returns their indices.
    pub(super) fn offer(
        &mut self,
        seconds: f64,
        rate: f64,
        mut wish: impl FnMut(&mut SmallRng) -> Wish,
    ) -> std::ops::Range<usize> {
        let first = self.requests.len();
        self.offered_until = self.offered_until.max(self.now);
        let mut began = self.offered_until;
        self.offered_until += Duration::from_secs_f64(seconds);
        loop {
            began += Duration::from_secs_f64(exponential(&mut self.random, 1.0 / rate));
            if began >= self.offered_until {
                return first..self.requests.len();
            }
            self.events.push(Reverse(Due {
                at: began,
                request: self.requests.len(),
                event: Event::Arrives,
            }));
            self.requests.push(Request {
                wish: wish(&mut self.random),
                began,
                fate: Fate::Open,
                is_deferred: false,
                proxy: self.random.random_range(0..self.shape.proxies),
                thread: self.random.random_range(0..self.shape.threads),
                replica: 0,
                pass: None,
                sent: Duration::MAX,
            });
        }
    }

    /// Runs until every request has ended, and checks that none is still counted as load.
    pub(super) fn run(&mut self) {
        while let Some(Reverse(Due { at, request, event })) = self.events.pop() {
            self.now = at;
            self.handle(request, event);
            self.call_queued(self.requests[request].proxy);
        }
        let mut standings = self.proxies.iter().flat_map(|proxy| &proxy.threads[0].standings);
        assert!(standings.all(|standing| standing.borrow().common.load() == 0));
        assert!(self.requests.iter().all(|request| request.fate != Fate::Open));
    }

    pub(super) fn is_limited(&self) -> bool {
        self.proxies.iter().any(|proxy| proxy.limiter.is_limited())
    }

    fn after(&mut self, seconds: f64, request: usize, event: Event) {
        self.events.push(Reverse(Due {
            at: self.now + Duration::from_secs_f64(seconds),
            request,
            event,
        }));
    }

    fn standing(&self, index: usize) -> &RefCell<Standing> {
        let request = &self.requests[index];
        &self.proxies[request.proxy].threads[request.thread].standings[request.replica]
    }

    fn handle(&mut self, index: usize, event: Event) {
        let request = &mut self.requests[index];
        let proxy = &mut self.proxies[request.proxy];
        let Request { wish, replica, fate, .. } = *request;
        match event {
            Event::Arrives => {
                let decision = proxy.limiter.handle_request(wish.client, self.now);
                self.obey(index, decision);
            }
            Event::DelayEnds => {
                let pass = request.pass.take().expect("it has been deferred");
                let decision = proxy.limiter.handle_deferred(pass, self.now);
                self.obey(index, decision);
            }
            Event::LeavesDeferred => self.end(index, Ending::Other, Fate::Abandoned),
            Event::QueueTimeEnds => {
                for queued in proxy.queued.extract_if(.., |queued| queued.request == index) {
                    assert!(proxy.limiter.handle_left_queue(queued.ticket).is_none());
                    request.fate = Fate::Rejected;
                }
            }
            Event::Uploaded => {
                self.replicas[replica].queue.push_back(index);
                self.work(replica);
            }
            Event::Worked => {
                self.replicas[replica].idle_workers += 1;
                self.after(wish.idle, index, Event::Answered);
                self.work(replica);
            }
            Event::Answered if fate == Fate::Open => self.answer(index),
            Event::GivesUp if fate == Fate::Open => self.give_up(index),
            Event::Answered | Event::GivesUp => {}
            Event::LoadEnds => self.standing(index).borrow().common.handle_end(),
        }
    }

    fn obey(&mut self, index: usize, decision: Decision) {
        let request = &mut self.requests[index];
        match decision {
            Decision::Admit(pass) => self.send(index, pass),
            Decision::Defer { pass, delay } => {
                request.pass = Some(pass);
                request.is_deferred = true;
                let patience = request.wish.patience;
                if delay.as_secs_f64() < patience {
                    self.after(delay.as_secs_f64(), index, Event::DelayEnds);
                } else {
                    self.after(patience, index, Event::LeavesDeferred);
                }
            }
            Decision::Queue(ticket) => {
                self.proxies[request.proxy].queued.push(Queued { request: index, ticket });
                self.after(QUEUE_TIME.as_secs_f64(), index, Event::QueueTimeEnds);
            }
            Decision::Reject => request.fate = Fate::Rejected,
        }
    }

    fn call_queued(&mut self, proxy: usize) {
        for queued in std::mem::take(&mut self.proxies[proxy].queued) {
            match self.proxies[proxy].limiter.poll_turn(queued.ticket, Waker::noop()) {
                Poll::Pending => self.proxies[proxy].queued.push(queued),
                Poll::Ready(Some(pass)) => self.send(queued.request, pass),
                Poll::Ready(None) => self.requests[queued.request].fate = Fate::Rejected,
            }
        }
    }

    fn send(&mut self, index: usize, pass: Pass) {
        let request = &mut self.requests[index];
        let thread = &self.proxies[request.proxy].threads[request.thread];
        let choice = Choice::new(self.shape.replicas, |at| &thread.standings[at], self.now);
        let chosen = choice.by_turn(&thread.turn, || self.random.random(), |at| choice.is_fit(at));
        request.replica = chosen.expect("no replica fails");
        request.pass = Some(pass);
        request.sent = self.now + Duration::from_secs_f64(request.wish.upload);
        thread.standings[request.replica].borrow_mut().handle_chosen(self.now);
        let wish = request.wish;
        let queued = (self.now - request.began).as_secs_f64();
        self.after(wish.upload, index, Event::Uploaded);
        self.after((wish.patience - queued).max(0.0), index, Event::GivesUp);
    }

    fn work(&mut self, replica: usize) {
        while self.replicas[replica].idle_workers > 0
            && let Some(index) = self.replicas[replica].queue.pop_front()
        {
            let Request { wish, fate, .. } = self.requests[index];
            if fate == Fate::Open || !self.shape.cancels {
                self.replicas[replica].idle_workers -= 1;
                let start = if self.stall.contains(&self.now) { self.stall.end } else { self.now };
                let work = wish.work * self.replicas[replica].slowness;
                self.after((start - self.now).as_secs_f64() + work, index, Event::Worked);
            }
        }
    }

    fn answer(&mut self, index: usize) {
        let took = self.now.saturating_sub(self.requests[index].sent);
        self.standing(index).borrow_mut().handle_answer(took);
        self.standing(index).borrow_mut().handle_outcome(false);
        self.after(self.requests[index].wish.stream, index, Event::LoadEnds);
        let fate = Fate::Answered((self.now - self.requests[index].began).as_secs_f64());
        self.end(index, Ending::Answer(took), fate);
    }

    fn give_up(&mut self, index: usize) {
        let waited = self.now.checked_sub(self.requests[index].sent);
        self.standing(index).borrow_mut().handle_abandoned(waited.unwrap_or_default());
        let linger = waited.and_then(common::linger).unwrap_or_default();
        self.after(linger.as_secs_f64(), index, Event::LoadEnds);
        self.end(index, waited.map_or(Ending::Other, Ending::GiveUp), Fate::Abandoned);
    }

    fn end(&mut self, index: usize, ending: Ending, fate: Fate) {
        let request = &mut self.requests[index];
        request.fate = fate;
        let pass = request.pass.take().expect("it has been admitted");
        self.proxies[request.proxy].limiter.handle_end(pass, ending, self.now);
    }
}

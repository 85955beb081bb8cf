//! One worker's side of the requests between services: who may call, and which service gets a request.
use crate::{
    caller::{Caller, Permit},
    meters::Refusal,
    process::{
        destinations::{Branch, DestinationPlan, NoRequest},
        snapshot::{PoolPlan, Snapshot},
    },
    serving,
    upstream::{Peers, Pool, stable_hash},
    worker::{Seat, Worker},
};
use http::request::Parts;
use shoal_routes::Access;
use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    net::TcpStream,
    rc::Rc,
    sync::Arc,
    time::Duration,
};
use tokio::task::JoinSet;
use tracing::Instrument as _;

/// Steps of this size visit all numbers below 100, and those of any range about evenly.
const STRIDE: u8 = 61;

/// The callers whose connections the worker has got, by their serial numbers.
#[derive(Default)]
pub(crate) struct Visitors(RefCell<HashMap<u32, Visitor>>);

struct Visitor {
    peers: Peers,
    /// By the destinations' numbers.
    links: HashMap<u32, Rc<Link>>,
    /// Dropping it ends them.
    connections: JoinSet<()>,
}

impl Visitors {
    pub(crate) fn serve(
        &self,
        worker: &'static Worker,
        stream: TcpStream,
        number: u32,
        permit: Permit,
        seat: Seat,
    ) {
        let caller = &permit.0;
        let Some(plan) = worker.view().snapshot.destinations.get(&number).cloned() else {
            return caller.refused.count(Refusal::Destination);
        };
        let mut all = self.0.borrow_mut();
        let Visitor { peers, links, connections } = all.entry(caller.serial).or_insert_with(|| {
            let (links, connections) = Default::default();
            Visitor { peers: Peers::of(caller.clone()), links, connections }
        });
        let link = links.entry(number).or_insert_with(|| {
            let ways = ways(worker, caller, &plan, peers).into();
            let lot = Cell::new(rand::random_range(0..100));
            let has_left = Cell::new(plan.left.is_some());
            Rc::new(Link { caller: caller.clone(), plan: plan.into(), ways, lot, has_left })
        });
        while connections.try_join_next().is_some() {}
        let span = tracing::debug_span!("connection", caller = caller.about.id);
        let connection = serving::serve_caller(worker, stream, link.clone(), (permit, seat));
        connections.spawn_local(connection.instrument(span));
    }

    pub(crate) fn forget(&self, serial: u32) {
        let visitor = self.0.borrow_mut().remove(&serial);
        visitor.inspect(|visitor| visitor.peers.retain(|_| false));
    }

    /// The worker has this snapshot already.
    pub(crate) fn follow(&self, worker: &Worker, snapshot: &Snapshot) {
        for Visitor { peers, links, .. } in self.0.borrow_mut().values_mut() {
            peers.retain(|target| snapshot.targets.contains(target));
            links.retain(|number, link| {
                let present = snapshot.destinations.get(number);
                let present = present.filter(|plan| plan.is_same_place(&link.plan.borrow()));
                link.has_left.set(present.is_none_or(|plan| plan.left.is_some()));
                let Some(plan) = present else { return false };
                if !Arc::ptr_eq(plan, &link.plan.replace(plan.clone())) && plan.left.is_none() {
                    link.ways.replace(ways(worker, &link.caller, plan, peers));
                }
                true
            });
        }
    }

    pub(crate) fn sweep(&self, now: Duration) {
        for visitor in self.0.borrow_mut().values_mut() {
            while visitor.connections.try_join_next().is_some() {}
            visitor.peers.close_idle(now);
        }
    }
}

/// The way of one caller to one destination. It always has the last plan that there was.
pub(crate) struct Link {
    pub(crate) caller: Arc<Caller>,
    plan: RefCell<Arc<DestinationPlan>>,
    /// One for each of the plan's branches.
    ways: RefCell<Vec<Way>>,
    /// Below 100. It decides which canary gets a request.
    lot: Cell<u8>,
    has_left: Cell<bool>,
}

struct Way {
    pool: Rc<Pool>,
    /// What this caller may ask for. `None`: everything.
    access: Option<Vec<Access>>,
    /// Only the caller, if it is one of the tasks and there is a policy.
    itself: Option<Rc<Pool>>,
}

fn ways(worker: &Worker, caller: &Caller, plan: &DestinationPlan, peers: &Peers) -> Vec<Way> {
    let way = |Branch { pool, access, .. }: &Branch| {
        let mut members = pool.members.iter().filter(|_| access.is_some());
        let itself = members.find(|member| member.target.name() == caller.about.id).map(|own| {
            let (name, service) = (pool.name.clone(), pool.service.clone());
            let plan =
                PoolPlan { name, service, members: vec![own.clone()], ..PoolPlan::default() };
            worker.new_pool(Arc::new(plan), peers)
        });
        let is_own = |rule: &&Access| rule.from == caller.about.service;
        let access = access.as_ref().map(|all| all.iter().filter(is_own).cloned().collect());
        Way { pool: worker.new_pool(pool.clone(), peers), access, itself }
    };
    plan.branches.iter().map(way).collect()
}

impl Way {
    fn allows(&self, head: &Parts) -> bool {
        let (method, path) = (head.method.as_str(), head.uri.path());
        self.access.as_ref().is_none_or(|rules| rules.iter().any(|rule| rule.allows(method, path)))
    }
}

impl Link {
    /// Whether its service no longer has this HTTP port.
    pub(crate) fn has_left(&self) -> bool {
        self.has_left.get()
    }

    pub(crate) fn handle_response(&self) {
        self.plan.borrow().handle_response();
    }

    pub(crate) fn handle_no_request(&self, sign: NoRequest) {
        self.plan.borrow().handle_no_request(&self.caller.about.name, sign);
    }

    pub(crate) fn handle_proxy_request(&self) {
        self.plan.borrow().handle_proxy_request(&self.caller.about.name);
    }

    /// The pool that gets a request. `None`: a policy forbids it.
    pub(crate) fn pool(&self, worker: &Worker, head: &Parts) -> Option<Rc<Pool>> {
        let ways = self.ways.borrow();
        if !ways[0].allows(head) {
            return ways[0].itself.clone();
        }
        let Some(canary) = self.canary(worker, &ways, head) else {
            return Some(ways[0].pool.clone());
        };
        if canary.allows(head) { Some(canary.pool.clone()) } else { canary.itself.clone() }
    }

    fn canary<'a>(&self, worker: &Worker, ways: &'a [Way], head: &Parts) -> Option<&'a Way> {
        if ways.len() == 1 {
            return None;
        }
        let (plan, now) = (self.plan.borrow(), worker.now());
        let canaries = || plan.branches.iter().zip(ways).skip(1);
        let is_named = |branch: &Branch| {
            let sent =
                |(name, value): &(_, String)| head.headers.get_all(name).iter().any(|v| v == value);
            branch.header.as_ref().is_some_and(sent)
        };
        let named = canaries().find(|(branch, way)| is_named(branch) && way.pool.is_usable(now));
        let by_weight = || {
            self.lot.update(|lot| (lot + STRIDE) % 100);
            let mut rest = if plan.branches[0].pool.has_affinity {
                (stable_hash(&self.caller.about.id) % 100) as i32
            } else {
                self.lot.get().into()
            };
            let drawn = canaries().find(|(branch, _)| {
                rest -= i32::from(branch.weight);
                rest < 0
            });
            // The caller has not asked for this canary, so its policy must not fail the request.
            drawn.filter(|(_, way)| way.pool.is_usable(now) && way.allows(head))
        };
        named.or_else(by_weight).map(|(_, way)| way)
    }

    /// The pool for a request that a canary cannot take. `None` if `pool` is no canary's.
    pub(crate) fn in_place_of(&self, pool: &Pool, head: &Parts) -> Option<Rc<Pool>> {
        let own = &self.ways.borrow()[0];
        (!own.pool.is_of_same_service(pool) && own.allows(head)).then(|| own.pool.clone())
    }

    /// The present pool for a request that has been given `pool`. The policies may have changed, too.
    pub(crate) fn renewed(&self, pool: &Pool, head: &Parts) -> Option<Rc<Pool>> {
        let ways = self.ways.borrow();
        let way = ways.iter().find(|way| way.pool.is_of_same_service(pool)).unwrap_or(&ways[0]);
        match (ways[0].allows(head), way.allows(head)) {
            (false, _) => ways[0].itself.clone(),
            (true, false) => way.itself.clone(),
            (true, true) => Some(way.pool.clone()),
        }
    }
}

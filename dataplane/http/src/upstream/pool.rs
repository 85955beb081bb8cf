//! The servers that share requests, as one worker knows them for the outside or for one caller.
use super::{Departure, Entrance, Peer, Target};
use crate::{
    caller::Caller,
    cores::{choice::Choice, standing::Standing},
    journal::Page,
    ledger::Account,
    process::snapshot::PoolPlan,
};
use shoal_routes::Tally;
use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash},
    net::IpAddr,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

/// What a worker knows of a server, from the requests of all callers.
pub(crate) struct Server {
    pub(crate) standing: RefCell<Standing>,
    /// `None` if it is no task.
    pub(crate) attempts: Option<Rc<RefCell<Tally>>>,
    /// `None` if it is no task.
    pub(crate) page: Option<Rc<Page>>,
    /// Whether the log says already that it cannot be reached.
    pub(crate) is_reported: Cell<bool>,
    /// When the log last said that one of its responses was rejected.
    pub(crate) rejection_logged: Cell<Option<Duration>>,
    pub(crate) departure: Departure,
}

/// The connections to all servers, from the proxy's own namespace or from a caller's.
#[derive(Default)]
pub(crate) struct Peers {
    pub(crate) caller: Option<Arc<Caller>>,
    all: RefCell<HashMap<Arc<Target>, Rc<Peer>>>,
}

impl Peers {
    pub(crate) fn of(caller: Arc<Caller>) -> Peers {
        Peers { caller: Some(caller), all: RefCell::default() }
    }

    pub(crate) fn get(
        &self,
        target: &Arc<Target>,
        server: impl FnOnce() -> Rc<Server>,
    ) -> Rc<Peer> {
        let new = || Rc::new(Peer::new(target.clone(), server(), self.caller.clone()));
        self.all.borrow_mut().entry(target.clone()).or_insert_with(new).clone()
    }

    /// Retires the others.
    pub(crate) fn retain(&self, stays: impl Fn(&Arc<Target>) -> bool) {
        self.all.borrow_mut().extract_if(|target, _| !stays(target)).for_each(|p| p.1.retire());
    }

    pub(crate) fn close_idle(&self, now: Duration) {
        self.all.borrow().values().for_each(|peer| peer.close_idle(now));
    }
}

/// The same on all workers and nodes.
pub(crate) fn stable_hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value)
}

pub(crate) struct Pool {
    pub(crate) plan: Arc<PoolPlan>,
    pub(super) peers: Vec<Rc<Peer>>,
    /// `None` if its servers are no tasks.
    pub(super) account: Option<Rc<Account>>,
    /// `None` if its requests are never limited.
    pub(super) entrance: Option<Rc<Entrance>>,
    pub(super) generation: u64,
    turn: Cell<usize>,
    has_preferred: bool,
    /// With affinity: the members in the order in which the caller likes them.
    order: Option<Vec<usize>>,
}

impl Pool {
    pub(crate) fn new(
        plan: Arc<PoolPlan>,
        peers: Vec<Rc<Peer>>,
        account: Option<Rc<Account>>,
        entrance: Option<Rc<Entrance>>,
        caller: Option<&Caller>,
        generation: u64,
    ) -> Pool {
        // Rendezvous hashing: all workers agree, and a caller moves only when it must.
        let order = caller.filter(|_| plan.has_affinity).map(|caller| {
            let mut order: Vec<_> = (0..peers.len()).collect();
            order
                .sort_by_cached_key(|at| stable_hash((&caller.about.id, peers[*at].target.name())));
            order
        });
        let has_preferred = plan.members.iter().any(|member| member.preferred_below > 0);
        let turn = Cell::new(rand::random::<u16>().into());
        Pool { plan, peers, account, entrance, generation, turn, has_preferred, order }
    }

    /// Whether it has a server that is not known to refuse connections.
    pub(crate) fn is_usable(&self, now: Duration) -> bool {
        self.peers.iter().any(|peer| !peer.server.standing.borrow().is_resting(now))
    }

    pub(crate) fn is_of_same_service(&self, other: &Pool) -> bool {
        let [ours, theirs] =
            [self, other].map(|pool| pool.plan.service.as_ref().map(|own| &own.id));
        ours == theirs
    }

    fn is_preferred(&self, at: usize) -> bool {
        self.peers[at].server.standing.borrow().common.load()
            < self.plan.members[at].preferred_below
    }

    /// Whether [`Pool::choose`] always gives this client the same member.
    pub(super) fn binds(&self, visitor: Option<IpAddr>) -> bool {
        self.order.is_some() || (self.plan.has_affinity && visitor.is_some())
    }

    /// One of the usable members: a preferred one that is fit, else any that is fit, else any.
    /// `visitor` is the client of a route.
    pub(super) fn choose(
        &self,
        now: Duration,
        visitor: Option<IpAddr>,
        is_usable: impl Fn(usize) -> bool,
    ) -> Option<usize> {
        let visitor = visitor.filter(|_| self.plan.has_affinity);
        let choice = Choice::new(self.peers.len(), |at| &self.peers[at].server.standing, now);
        let lot = (!self.binds(visitor)).then(rand::random);
        let mut rounds = [(true, true), (false, true), (false, false)]
            .into_iter()
            .skip((!self.has_preferred).into());
        let chosen = rounds.find_map(|(only_preferred, only_fit)| {
            let is_candidate = |at: usize| {
                (!only_preferred || self.is_preferred(at))
                    && is_usable(at)
                    && (!only_fit || (choice.is_fit(at) && choice.is_admitted(at, lot)))
            };
            match (&self.order, visitor) {
                (Some(order), _) => order.iter().copied().find(|at| is_candidate(*at)),
                (None, Some(visitor)) => (0..self.peers.len())
                    .filter(|at| is_candidate(*at))
                    .min_by_key(|at| stable_hash((visitor, self.peers[*at].target.name()))),
                (None, None) => choice.by_turn(&self.turn, rand::random, is_candidate),
            }
        });
        if let (ejections @ 1.., Some(account)) = (choice.ejections.get(), &self.account) {
            account.usage.counts.borrow_mut().ejections += ejections;
        }
        chosen
    }
}

//! State that all hosts and the simulation's driver share. There is one thread, so nothing is
//! locked.

use crate::{
    disk::Disk,
    history::{History, Rule},
    wire::Order,
};
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};
use redb::{StorageBackend, backends::FileBackend};
use shoal_store::{
    Store,
    bugs::Bug,
    environment::{Content, Persisted, World},
};
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    path::Path,
    sync::Arc,
    time::Duration,
};
use tokio::runtime::{Handle, Id};

/// Time of day at the start of the simulation, since 1970. The value does not matter.
const EPOCH: Duration = Duration::from_secs(1_700_000_000);

pub(crate) struct Shared {
    pub(crate) bug: Option<Bug>,
    pub(crate) disks: Vec<Arc<Disk>>,
    /// Log entries between two snapshots, and kept behind one.
    pub(crate) snapshots: (u64, u64),
    /// The mean round trip between managers, if they are far apart.
    pub(crate) round_trip: Option<Duration>,
    pub(crate) history: RefCell<History>,
    /// Stores of the running managers.
    pub(crate) stores: RefCell<BTreeMap<usize, Store>>,
    /// Managers whose store has failed, with the reason.
    pub(crate) failed: RefCell<BTreeMap<usize, String>>,
    /// Managers whose removal was confirmed.
    pub(crate) removed: RefCell<BTreeSet<usize>>,
    /// Changes of the cluster to be made.
    pub(crate) orders: RefCell<VecDeque<Order>>,
    /// An order is being executed.
    pub(crate) order_in_progress: Cell<bool>,
    /// The cluster was created.
    pub(crate) bootstrapped: Cell<bool>,
    /// Clients shall finish their present request and stop.
    pub(crate) stop: Cell<bool>,
    /// Clients that have stopped.
    pub(crate) finished: Cell<usize>,
    /// Rounds each client has finished.
    pub(crate) rounds: RefCell<BTreeMap<String, u64>>,
    random: RefCell<SmallRng>,
    /// The manager of each runtime.
    runtimes: RefCell<HashMap<Id, usize>>,
}

impl Shared {
    pub(crate) fn new(
        seed: u64,
        bug: Option<Bug>,
        disks: Vec<Arc<Disk>>,
        snapshots: (u64, u64),
        round_trip: Option<Duration>,
    ) -> Shared {
        Shared {
            bug,
            disks,
            snapshots,
            round_trip,
            history: RefCell::default(),
            stores: RefCell::default(),
            failed: RefCell::default(),
            removed: RefCell::default(),
            orders: RefCell::default(),
            order_in_progress: Cell::new(false),
            bootstrapped: Cell::new(false),
            stop: Cell::new(false),
            finished: Cell::new(0),
            rounds: RefCell::default(),
            random: RefCell::new(SmallRng::seed_from_u64(seed)),
            runtimes: RefCell::default(),
        }
    }

    /// Records that a manager's process runs in the present runtime.
    pub(crate) fn register_runtime(&self, manager: usize) {
        self.runtimes.borrow_mut().insert(Handle::current().id(), manager);
        self.history.borrow_mut().started(manager);
        self.failed.borrow_mut().remove(&manager);
    }

    /// A random number below `end`.
    pub(crate) fn below(&self, end: u64) -> u64 {
        self.random.borrow_mut().random_range(0..end)
    }

    pub(crate) fn note(&self, what: impl Into<String>) {
        self.history.borrow_mut().note(what.into());
    }

    pub(crate) fn violate(&self, rule: Rule, what: String) {
        self.history.borrow_mut().violate(rule, what);
    }

    fn manager_of(&self, path: &Path) -> usize {
        let found = self.disks.iter().position(|disk| path.starts_with(disk.dir()));
        found.expect("a store is in a disk's directory")
    }
}

impl World for Shared {
    fn now(&self) -> Duration {
        EPOCH + turmoil::sim_elapsed().unwrap_or_default()
    }

    fn random(&self) -> f64 {
        self.random.borrow_mut().random()
    }

    fn disk_takes(&self) -> Duration {
        match self.runtimes.borrow().get(&Handle::current().id()) {
            Some(manager) => self.disks[*manager].write_time(&mut self.random.borrow_mut()),
            None => Duration::ZERO,
        }
    }

    fn file(&self, dir: &Path, file: FileBackend) -> Box<dyn StorageBackend> {
        self.disks[self.manager_of(dir)].file(file)
    }

    fn applying(&self, path: &Path, index: u64, content: Content) {
        self.history.borrow_mut().applying(self.manager_of(path), index, content);
    }

    fn installed(&self, path: &Path, index: u64) {
        self.history.borrow_mut().installed(self.manager_of(path), index);
    }

    fn confirmed(&self, path: &Path, persisted: Persisted) {
        self.history.borrow_mut().confirmed(self.manager_of(path), persisted);
    }

    fn truncating(&self, path: &Path, persisted: Persisted) {
        self.history.borrow_mut().truncating(self.manager_of(path), persisted);
    }

    fn opened(&self, path: &Path, persisted: Persisted) {
        self.history.borrow_mut().opened(self.manager_of(path), persisted);
    }

    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }
}

pub(crate) fn manager_name(number: usize) -> String {
    format!("m{number}")
}

pub(crate) fn client_name(number: usize) -> String {
    format!("c{number}")
}

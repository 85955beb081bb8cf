//! Shares the node's state between the executor and the tasks that bring it input, and tells waiting
//! tasks of its progress.
use crate::{checks::CheckingNodes, state::NodeState};
use parking_lot::Mutex;
use shoal_model::checks::ResultReport;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Deref,
};
use tokio::sync::watch;

pub(super) struct Core {
    shared: Mutex<Shared>,
    requested: watch::Sender<u64>,
    completed: watch::Sender<u64>,
    applied: watch::Sender<u64>,
    checking_nodes: watch::Sender<CheckingNodes>,
    unserved: watch::Sender<BTreeSet<String>>,
    cut_off: watch::Sender<BTreeMap<String, String>>,
    silent_peers: watch::Sender<BTreeSet<String>>,
}

struct Shared {
    state: NodeState,
    own_results: watch::Sender<ResultReport>,
    /// The changes of the checks that have been passed on.
    published_checks: u64,
}

/// Read access to the state. It holds the lock.
pub(super) struct View<'a>(parking_lot::MutexGuard<'a, Shared>);

impl Deref for View<'_> {
    type Target = NodeState;

    fn deref(&self) -> &NodeState {
        &self.0.state
    }
}

impl Core {
    pub(super) fn new(state: NodeState) -> Core {
        Core {
            requested: watch::Sender::new(state.version),
            completed: watch::Sender::default(),
            applied: watch::Sender::default(),
            checking_nodes: watch::Sender::default(),
            unserved: watch::Sender::default(),
            cut_off: watch::Sender::default(),
            silent_peers: watch::Sender::default(),
            shared: Mutex::new(Shared {
                own_results: watch::Sender::new(state.checks.own.clone()),
                published_checks: state.checks.changes,
                state,
            }),
        }
    }

    pub(super) fn read(&self) -> View<'_> {
        View(self.shared.lock())
    }

    /// Gives the state some input, and wakes the tasks that wait for what has changed.
    pub(super) fn change<T>(&self, handle: impl FnOnce(&mut NodeState) -> T) -> T {
        let Shared { state, own_results, published_checks } = &mut *self.shared.lock();
        let result = handle(state);
        publish(&self.requested, &state.version);
        publish(&self.applied, &state.applied_generation);
        publish(&self.completed, &state.completed);
        if std::mem::replace(published_checks, state.checks.changes) != state.checks.changes {
            publish(own_results, &state.checks.own);
            publish(&self.checking_nodes, &state.checks.nodes);
            publish(&self.unserved, &state.checks.unserved);
        }
        result
    }

    /// Wakes the tasks whose interfaces are beyond repair. That changes only with a round.
    pub(super) fn publish_cut_off(&self) {
        let cut_off = self.read().cut_off();
        publish(&self.cut_off, &cut_off);
    }

    /// Call it after [`NodeState::handle_silent_peers`].
    pub(super) fn publish_silent_peers(&self) {
        let silent = self.read().silent_peers();
        publish(&self.silent_peers, &silent);
    }

    /// Follows [`NodeState::silent_peers`].
    pub(super) fn silent_peers(&self) -> watch::Receiver<BTreeSet<String>> {
        self.silent_peers.subscribe()
    }

    /// Follows [`NodeState::version`].
    pub(super) fn requested(&self) -> watch::Receiver<u64> {
        self.requested.subscribe()
    }

    /// Follows [`NodeState::completed`].
    pub(super) fn completed(&self) -> watch::Receiver<u64> {
        self.completed.subscribe()
    }

    /// Follows [`NodeState::applied_generation`].
    pub(super) fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    pub(super) fn own_results(&self) -> watch::Receiver<ResultReport> {
        self.shared.lock().own_results.subscribe()
    }

    /// Ends the streams to other nodes, so that they no longer take the results for current.
    pub(super) fn end_own_results(&self) {
        self.shared.lock().own_results = watch::Sender::default();
    }

    pub(super) fn checking_nodes(&self) -> watch::Receiver<CheckingNodes> {
        self.checking_nodes.subscribe()
    }

    pub(super) fn unserved(&self) -> watch::Receiver<BTreeSet<String>> {
        self.unserved.subscribe()
    }

    /// Follows [`NodeState::cut_off`].
    pub(super) fn cut_off(&self) -> watch::Receiver<BTreeMap<String, String>> {
        self.cut_off.subscribe()
    }
}

fn publish<T: Clone + PartialEq>(sender: &watch::Sender<T>, value: &T) {
    if *sender.borrow() != *value {
        sender.send_replace(value.clone());
    }
}

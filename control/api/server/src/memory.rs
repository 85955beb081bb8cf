//! A cluster in memory behind the [`Swarm`] trait, for tests of the server and of the command line.
//! Objects and the decisions of the cores are real, and nodes are simulated in the process.
//!
//! A task runs as soon as it is assigned. A job's task completes a short time later. A task whose
//! image begins with `fail` fails at its start. The cluster advances whenever its state is read.

mod balancing;
mod diagnosis;
mod metrics;
mod nodes;
mod objects;
mod swarm;
mod tunnel;

use crate::{
    backend::{LocalState, SwarmInfo},
    events::now,
};
use objects::node;
use parking_lot::{Mutex, MutexGuard};
use shoal_model::{
    Availability, Change, ControlError, ErrorCode, ErrorKind, Object, Role, State, docker,
};
use tokio::sync::watch;

/// Docker's error on a node that is in no cluster.
const NO_SWARM: &str = "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" to connect this node to swarm and try again.";
/// Docker's error on a worker.
const WORKER: &str = "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. Please run this command on a manager node or promote the current node to a manager.";

/// The cluster. Ids are numbered, so that tests can predict them.
#[derive(Debug, Default)]
pub struct MemorySwarm(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    state: State,
    info: SwarmInfo,
    next: u64,
    versions: watch::Sender<u64>,
}

impl MemorySwarm {
    /// A node in no cluster.
    pub fn new() -> MemorySwarm {
        MemorySwarm::default()
    }

    /// A manager, host name `alpha`, with two workers, `beta` and `gamma`.
    pub fn three_nodes() -> MemorySwarm {
        let swarm = MemorySwarm::new();
        let mut inner = swarm.inner();
        inner.create(docker::SwarmSpec::default(), Availability::Active).expect("an empty state");
        for hostname in ["beta", "gamma"] {
            let id = inner.id("node");
            let node = node(&id, hostname, Role::Worker, Availability::Active);
            inner.apply(vec![Change::Put(Object::Node(Box::new(node)))]).expect("a new id");
        }
        drop(inner);
        swarm
    }

    /// Changes the state without the API.
    pub fn edit(&self, change: impl FnOnce(&State) -> Vec<Change>) -> Result<(), ControlError> {
        let mut inner = self.inner();
        let changes = change(&inner.state);
        inner.apply(changes)
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock()
    }

    fn manager(&self) -> Result<MutexGuard<'_, Inner>, ControlError> {
        let mut inner = self.inner();
        match (inner.info.local_state, inner.info.control_available) {
            (LocalState::Active, true) => {
                inner.settle()?;
                Ok(inner)
            }
            (LocalState::Active, false) => Err(not_a_manager(WORKER)),
            _ => Err(not_a_manager(NO_SWARM)),
        }
    }
}

impl Inner {
    fn apply(&mut self, changes: Vec<Change>) -> Result<(), ControlError> {
        if changes.is_empty() {
            return Ok(());
        }
        let index = self.state.version + 1;
        self.state.apply(index, now(), changes).map_err(shoal_decisions::calls::apply_error)?;
        self.versions.send_replace(index);
        Ok(())
    }
}

fn not_a_manager(message: &str) -> ControlError {
    ControlError::new(ErrorKind::Unavailable, message).with_code(ErrorCode::NotAManager)
}

//! Sessions with the nodes' agents, on the leader. Each node has one session: a new session
//! replaces the old one. While a node has no daemon, its supervisor may have the session. That one only
//! gets assignments, and is no sign of life.
//!
//! | module | content |
//! |---|---|
//! | `dispatcher` | the gRPC service, and the task of each session |
//! | `publisher` | what each node is sent: computed once for all sessions |
//! | `pace` | how often nodes are updated |
//! | `update_limiter`, `registrations` | how many nodes are updated, and register, at a time |
//! | `messages`, `generations` | assignments as messages, and their numbers |
//! | `follower` | whether a supervisor keeps up with its tables |
//! | `broker` | logs of tasks, from nodes to readers |
//! | `call_backs` | connections to nodes that accept none |
//! | `paths` | what nodes report of their paths to other nodes |
//! | `silent_peers` | which nodes are told that they do not answer a peer |
//! | `health` | what nodes report of their own health |
//! | `images` | which node gets an image from which other |
//! | `attachments` | single containers on networks of the cluster |
//! | `bans` | clients that all nodes keep from published ports |

mod attachments;
pub(crate) mod bans;
pub(crate) mod broker;
mod call_backs;
pub(crate) mod dispatcher;
mod follower;
mod generations;
pub(crate) mod health;
pub(crate) mod images;
mod messages;
mod pace;
pub(crate) mod paths;
pub(crate) mod publisher;
pub(crate) mod registrations;
mod silent_peers;
mod unneeded;
pub(crate) mod update_limiter;

use parking_lot::{Mutex, MutexGuard};
use shoal_rpc::{ManagerMessage, manager_message::Kind};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::{Notify, mpsc},
    time::Instant,
};
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// Maximum number of messages that wait for a slow node. Assignments have a channel of their own.
pub(crate) const QUEUE: usize = 64;

pub(crate) type Outgoing = Result<ManagerMessage, Status>;

/// How other tasks reach a node's session.
#[derive(Clone)]
pub(crate) struct SessionHandle {
    pub(crate) messages: mpsc::Sender<Outgoing>,
    pub(crate) closed: CancellationToken,
    /// Version of the state that the node has applied.
    pub(crate) applied: Arc<AtomicU64>,
    /// Wakes the session's task when the node's assignment or settings may have changed.
    pub(crate) changed: Arc<Notify>,
    /// Whether a change concerns the node's own tasks or networks. Other changes are for all nodes.
    pub(crate) affected: Arc<AtomicBool>,
    /// `None` in a daemon's session.
    follower: Option<Arc<Mutex<follower::Progress>>>,
}

impl SessionHandle {
    pub(crate) fn new(messages: mpsc::Sender<Outgoing>) -> SessionHandle {
        let (closed, applied) = (CancellationToken::new(), Arc::default());
        SessionHandle {
            messages,
            closed,
            applied,
            changed: Arc::default(),
            affected: Arc::default(),
            follower: None,
        }
    }

    /// Queues a message. Returns `false` if the node has disconnected or reads too slowly.
    pub(crate) fn send(&self, kind: Kind) -> bool {
        self.messages.try_send(Ok(ManagerMessage { kind: Some(kind) })).is_ok()
    }

    fn is(&self, other: &SessionHandle) -> bool {
        Arc::ptr_eq(&self.applied, &other.applied)
    }
}

/// All sessions by node.
#[derive(Default)]
pub(crate) struct Sessions(Mutex<BTreeMap<String, SessionHandle>>);

impl Sessions {
    fn all(&self) -> MutexGuard<'_, BTreeMap<String, SessionHandle>> {
        self.0.lock()
    }

    /// Adds the node's session and closes its earlier one.
    pub(crate) fn insert(&self, node: &str, session: SessionHandle) {
        if let Some(old) = self.all().insert(node.to_owned(), session) {
            old.closed.cancel();
        }
    }

    /// Removes a session, unless the node has a newer one.
    pub(crate) fn remove(&self, node: &str, session: &SessionHandle) {
        let mut all = self.all();
        if all.get(node).is_some_and(|present| present.is(session)) {
            all.remove(node);
        }
    }

    /// Closes the session of the node's daemon, if it has one.
    pub(crate) fn close(&self, node: &str) {
        if let Some(session) = self.get(node) {
            self.remove(node, &session);
            session.closed.cancel();
        }
    }

    /// Closes all sessions.
    pub(crate) fn close_all(&self) {
        std::mem::take(&mut *self.all()).into_values().for_each(|s| s.closed.cancel());
    }

    /// The session of the node's daemon.
    pub(crate) fn get(&self, node: &str) -> Option<SessionHandle> {
        self.all().get(node).filter(|session| session.follower.is_none()).cloned()
    }

    /// Whether the node's supervisor has kept up with its tables within this time.
    pub(crate) fn follows(&self, node: &str, patience: Duration) -> bool {
        let progress = self.all().get(node).and_then(|session| session.follower.clone());
        progress.is_some_and(|progress| progress.lock().keeps_up(patience, Instant::now()))
    }

    /// Wakes the sessions of nodes whose own tasks or networks have changed.
    pub(crate) fn notify<'a>(&self, nodes: impl IntoIterator<Item = &'a String>) {
        let all = self.all();
        for session in nodes.into_iter().filter_map(|node| all.get(node)) {
            session.affected.store(true, Ordering::Relaxed);
            session.changed.notify_one();
        }
    }

    /// Wakes all sessions.
    pub(crate) fn notify_all(&self) {
        self.all().values().for_each(|session| session.changed.notify_one());
    }

    /// Number of sessions.
    pub(crate) fn count(&self) -> usize {
        self.all().len()
    }

    /// Version of the state that each connected node has applied.
    pub(crate) fn applied(&self) -> BTreeMap<String, u64> {
        let applied = |s: &SessionHandle| s.applied.load(Ordering::Relaxed);
        self.all().iter().map(|(id, s)| (id.clone(), applied(s))).collect()
    }
}

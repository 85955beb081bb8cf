//! Computes the assignments of all nodes, once for all sessions. It also drains tasks that have to
//! stop.
//!
//! One tokio task ([`AssignmentPublisher::run`]) follows the changes of the state. Each session
//! reads from the publisher what has changed for its node, and reports what the node has applied.
use super::pace::{self, CommonUpdates};
use crate::{ca::authority::AuthorityCache, raft::managers::managers_info, sessions::Sessions};
use parking_lot::{Mutex, MutexGuard};
use shoal_common::spawn_blocking;
use shoal_decisions::{Clocks, Drains, EncodedDifference, HEARTBEAT, Subscriber, Tables, Touched};
use shoal_model::{State, max_reconnect_interval};
use shoal_rpc::{ManagersInfo, Release, manager_message::Kind};
use shoal_store::Store;
use std::{
    collections::BTreeMap,
    panic::resume_unwind,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;

/// Objects read in one step of a full pass. A step holds the state's lock for one or two
/// milliseconds.
const STEP: usize = 50;

/// Interval at which the common settings are updated during a full pass.
const COMMON_INTERVAL: Duration = Duration::from_millis(200);

/// Maximum number of tasks released in one message.
const MAX_RELEASED: usize = 1_000;

pub(crate) struct AssignmentPublisher {
    /// Id of this manager's node.
    node_id: String,
    store: Store,
    sessions: Arc<Sessions>,
    authorities: Arc<AuthorityCache>,
    started: AtomicBool,
    core: Mutex<Core>,
    version: watch::Sender<u64>,
    common: Mutex<Arc<CommonSettings>>,
}

/// The settings that are the same for all nodes.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct CommonSettings {
    /// The list of managers. Each session adds its node's role.
    pub(crate) managers_info: ManagersInfo,
    /// Time between a node's heartbeats.
    pub(crate) heartbeat_period: Duration,
    /// Maximum pause between a node's attempts to find a manager.
    pub(crate) max_reconnect_interval: Duration,
    /// The roots that nodes have to trust, PEM. Empty if they cannot be read.
    pub(crate) roots: String,
}

#[derive(Default)]
struct Core {
    tables: Tables,
    drains: Drains,
}

impl AssignmentPublisher {
    pub(crate) fn new(
        node_id: String,
        store: Store,
        sessions: Arc<Sessions>,
        authorities: Arc<AuthorityCache>,
    ) -> AssignmentPublisher {
        let common = CommonSettings {
            managers_info: ManagersInfo::default(),
            heartbeat_period: HEARTBEAT,
            max_reconnect_interval: max_reconnect_interval(0),
            roots: String::new(),
        };
        AssignmentPublisher {
            node_id,
            store,
            sessions,
            authorities,
            started: AtomicBool::default(),
            core: Mutex::default(),
            version: watch::Sender::new(0),
            common: Mutex::new(Arc::new(common)),
        }
    }

    /// The settings that are the same for all nodes. A changed setting has a new reference.
    pub(crate) fn common(&self) -> Arc<CommonSettings> {
        self.common.lock().clone()
    }

    /// Reads the common settings from the state. This is necessary only when a node or the cluster
    /// object has changed.
    pub(crate) fn update_common(&self, state: &State) {
        let managers_info = managers_info(state, None, self.node_id.clone());
        let cluster = state.cluster.as_ref();
        let roots = match cluster.map(|cluster| self.authorities.of(cluster)) {
            Some(Ok(authority)) => authority.trust.pem(),
            Some(Err(error)) => {
                tracing::error!(%error, "cannot determine the root CAs that nodes should trust");
                String::new()
            }
            None => String::new(),
        };
        let newest = CommonSettings {
            managers_info,
            heartbeat_period: Clocks::of(state).heartbeat,
            max_reconnect_interval: max_reconnect_interval(state.nodes.len()),
            roots,
        };
        let mut common = self.common.lock();
        if **common != newest {
            *common = Arc::new(newest);
        }
    }

    fn core(&self) -> MutexGuard<'_, Core> {
        self.core.lock()
    }

    /// At most `most` nodes that are up and have this node as a peer.
    pub(crate) fn peers_of(&self, node: &str, most: usize) -> Vec<String> {
        self.core().tables.peers_of(node).take(most).cloned().collect()
    }

    /// The version of the state that the tables correspond to.
    pub(crate) fn versions(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }

    /// The rows that have changed for a node since its last difference.
    pub(crate) fn difference(
        &self,
        state: &State,
        to: &mut Subscriber,
    ) -> Option<EncodedDifference> {
        self.core().tables.difference(state, to)
    }

    /// Updates the tables with the changes of the state. Returns the state's version and what has
    /// changed, or `None` if a full pass is necessary first.
    fn update(&self, state: &State) -> Option<(u64, Touched)> {
        let mut core = self.core();
        let Core { tables, drains } = &mut *core;
        let touched = tables.follow(state, 1);
        if !tables.is_complete() {
            return None;
        }
        drains.follow(state, tables, &touched);
        if touched.affects_all_nodes || !touched.nodes.is_empty() {
            self.update_common(state);
        }
        Some((tables.version(), touched))
    }

    /// Replaces the tables by complete ones from a full pass, and updates these.
    fn replace(&self, mut tables: Tables, state: &State) -> (u64, Touched) {
        let mut touched = tables.update(state);
        (touched.all, touched.affects_all_nodes, touched.only_subnets) = (true, true, false);
        let mut core = self.core();
        core.tables = tables;
        let Core { tables, drains } = &mut *core;
        drains.follow(state, tables, &touched);
        self.update_common(state);
        (tables.version(), touched)
    }

    /// Follows the state until `stop`.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        if self.started.swap(true, Ordering::Relaxed) {
            // An earlier run has panicked. Its tables may be incomplete, and sessions have used
            // them.
            *self.core() = Core::default();
            self.sessions.close_all();
        }
        let mut versions = self.store.watch();
        let mut for_all = CommonUpdates::default();
        let mut settings = self.common();
        loop {
            let began = Instant::now();
            versions.borrow_and_update();
            let Some((version, touched)) = self.follow(&stop).await else { return };
            self.send_released();
            self.version.send_replace(version);
            self.sessions.notify(&touched.affected_nodes);
            // A new manager changes no row of a node that shares no network with it.
            let before = std::mem::replace(&mut settings, self.common());
            let has_same_settings = Arc::ptr_eq(&before, &settings);
            if touched.affects_all_nodes || !has_same_settings {
                let only_subnets = touched.only_subnets && has_same_settings;
                for_all.handle_change(only_subnets, self.sessions.count(), began);
            }
            if for_all.poll(Instant::now()) {
                self.sessions.notify_all();
            }
            tokio::select! {
                () = stop.cancelled() => return,
                () = sleep_until(began + pace::interval(touched.affected_nodes.len())) => {}
            }
            tokio::select! {
                () = stop.cancelled() => return,
                () = sleep_until(for_all.due.unwrap_or(began)), if for_all.due.is_some() => {}
                changed = versions.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Updates the tables to the present state. At the beginning of a term this needs a full pass.
    /// A separate thread makes it in small steps, so that other tasks can use the state meanwhile.
    /// Returns `None` if the manager stops.
    async fn follow(&self, stop: &CancellationToken) -> Option<(u64, Touched)> {
        let updated = self.store.read(|state| self.update(state));
        if updated.is_some() {
            return updated;
        }
        let mut tables = std::mem::take(&mut self.core().tables);
        let (store, stopped) = (self.store.clone(), stop.clone());
        let read = spawn_blocking(move || {
            while !tables.is_complete() && !stopped.is_cancelled() {
                store.read(|state| tables.follow(state, STEP));
            }
            tables
        });
        let mut read = pin!(read);
        let tables = loop {
            match timeout(COMMON_INTERVAL, read.as_mut()).await {
                Ok(Ok(tables)) => break tables,
                Ok(Err(error)) if error.is_panic() => resume_unwind(error.into_panic()),
                Ok(Err(_)) => return None,
                Err(_) => self.store.read(|state| self.update_common(state)),
            }
        };
        match stop.is_cancelled() {
            true => None,
            false => Some(self.store.read(|state| self.replace(tables, state))),
        }
    }

    /// Handles a node's new session: sends it all its released tasks again.
    pub(crate) fn session_started(&self, node: &str) {
        let mut released = self.core().drains.handle_reconnect(node);
        // The tables may not show yet that the registration has let some of them continue.
        self.store.read(|state| {
            released.retain(|id| state.tasks.get(id).is_none_or(|task| !task.is_wanted()));
        });
        self.release(node, &released);
    }

    /// Records that a node has applied an assignment, which may release tasks.
    pub(crate) fn applied(&self, node: &str, generation: u64) {
        self.core().drains.handle_applied(node, generation);
        self.send_released();
    }

    fn send_released(&self) {
        let released: BTreeMap<String, Vec<String>> = self.core().drains.poll_released();
        for (node, tasks) in released {
            self.release(&node, &tasks);
        }
    }

    fn release(&self, node: &str, tasks: &[String]) {
        // A node without a session gets the message when it has one.
        let Some(session) = self.sessions.get(node) else { return };
        for tasks in tasks.chunks(MAX_RELEASED) {
            if !session.send(Kind::Release(Release { tasks: tasks.to_vec() })) {
                tracing::warn!(
                    node,
                    "the node does not receive what the manager sends; closing its session"
                );
                self.sessions.close(node);
                return;
            }
        }
    }
}

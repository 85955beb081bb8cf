//! Starts and ends a manager.
use crate::{
    InitRequest, ManagerError,
    api::forward::ControlService,
    ca::certificates::CertificatesService,
    clock, cluster, disk_space,
    error::chain,
    feature::{self, Installed, ManagerFeature},
    leader::{self, FirstTerm, Term},
    raft::{
        RaftService,
        managers::ManagersService,
        peers::{MAX_RAFT_MESSAGE, Peers},
        threads::RaftThreads,
    },
    sessions::{dispatcher::DispatcherService, images::ImagesService},
    supervise::Supervisor,
};
use parking_lot::Mutex;
use shoal_common::{boxed, has_panicked, unless_missing};
use shoal_identity::{
    ControlListener, Dialer, NodeCertificate, RaftListener, RelayHandler, Switchboard,
    server_config,
};
use shoal_model::{Role, Timestamp};
use shoal_rpc::{
    certificates_server::CertificatesServer, control_server::ControlServer,
    dispatcher_server::DispatcherServer, images_server::ImagesServer,
    managers_server::ManagersServer, raft_server::RaftServer,
};
use shoal_store::{Store, StoreConfig, StoreError, UnlockKey};
use std::{
    fs,
    future::pending,
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    net::TcpListener,
    runtime::Handle,
    sync::watch,
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::service::Routes;

/// How long the tasks may take to end.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the only manager of a cluster may take to become the leader.
const LEADERSHIP_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a new manager waits for its vote while nothing more of the cluster's state arrives.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a new manager waits for the port and the store of an earlier manager in this process.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause between two attempts to open them.
const TAKEOVER_RETRY: Duration = Duration::from_millis(100);

/// Paths and addresses of a manager.
#[derive(Clone, Debug)]
pub struct ManagerConfig {
    /// Directory of the cluster's state (`DATA_ROOT/swarm`); the store is in `raft` below it.
    pub state_dir: PathBuf,
    /// Address to listen on for nodes (Docker: `0.0.0.0:2377`).
    pub listen: SocketAddr,
    /// Address at which other nodes reach this manager.
    pub advertise: SocketAddr,
    /// The cluster's unlock key, if the store is locked.
    pub unlock_key: Option<String>,
    /// gRPC services that this node offers at the same address whether it is a manager or not.
    pub routes: Routes,
    /// Connects to other nodes.
    pub dialer: Dialer,
    /// Takes the connections to the same address that are for the overlay's relay.
    pub relay: RelayHandler,
    /// A unix socket of this node's API, as for `--host`. Scheduled backups use it.
    pub api_host: String,
    /// The features that the manager runs, in the order of their findings.
    pub features: Vec<ManagerFeature>,
}

impl ManagerConfig {
    pub(crate) fn store_dir(&self) -> PathBuf {
        self.state_dir.join("raft")
    }
}

/// A running manager. Clones refer to the same one.
#[derive(Clone)]
pub struct Manager(pub(crate) Arc<Shared>);

/// The parts of a manager that exist whether it is the leader or not.
pub(crate) struct Shared {
    pub(crate) store: Store,
    pub(crate) node_id: String,
    pub(crate) cluster_id: String,
    pub(crate) advertise: SocketAddr,
    pub(crate) peers: Arc<Peers>,
    pub(crate) dialer: Dialer,
    pub(crate) switchboard: Switchboard,
    /// Directory of the store.
    pub(crate) dir: PathBuf,
    pub(crate) api_host: String,
    pub(crate) features: Vec<Installed>,
    /// The present term while this manager is the leader.
    pub(crate) term: watch::Sender<Option<Arc<Term>>>,
    /// Held while it is checked whether a manager may be demoted, until the state has its new role.
    /// Two managers that are demoted at once might otherwise each count on the other one.
    pub(crate) demoting: tokio::sync::Mutex<()>,
    /// What the services need of the nodes' maps. It is locked only while the state is read.
    pub(crate) budget: Mutex<shoal_decisions::TableBudget>,
    /// Since when this manager knows no leader.
    leaderless_since: Mutex<Option<Timestamp>>,
    pub(crate) stop: CancellationToken,
    pub(crate) tasks: TaskTracker,
    /// Why the manager has failed. A failure of the store is reported by the store itself.
    failure: watch::Sender<Option<&'static str>>,
    pub(crate) credentials: watch::Sender<Arc<NodeCertificate>>,
    tls: watch::Sender<Arc<rustls::ServerConfig>>,
    listening: SocketAddr,
    /// Runtime of the store and of the server for Raft.
    raft: Handle,
    _threads: RaftThreads,
}

impl Manager {
    /// Creates a cluster and its first manager. The caller has to save [`Manager::certificate`],
    /// which [`Manager::restart`] needs.
    #[boxed]
    pub async fn init(
        config: ManagerConfig,
        request: InitRequest,
    ) -> Result<Manager, ManagerError> {
        let listener = listen(config.listen).await?;
        let spec = request.request.spec.clone().unwrap_or_default();
        let first = cluster::FirstCertificate::of(&spec).await?;
        let new = cluster::create_with(&config, request, first)?;
        let start = Start::new(&config, &listener, new.certificate)?;
        let dir = config.store_dir();
        let own = config.advertise.to_string();
        let store = Store::bootstrap(start.store_config()?, &own, start.transport()).await?;
        let made = match store.propose(new.changes).await {
            Ok(_) => start.run(listener, store, FirstTerm::default()).wait_for_leadership().await,
            Err(error) => {
                store.shutdown().await;
                Err(error.into())
            }
        };
        if made.is_err() {
            // The remains of an incomplete cluster would make the next attempt fail.
            if let Err(error) = fs::remove_dir_all(&dir) {
                tracing::error!(dir = %dir.display(), %error, "cannot remove the store");
            }
        }
        made
    }

    /// Starts a manager that already has a store. The only manager of a cluster is its leader when
    /// this returns. After the start all nodes are `Unknown`. A node that does not connect within
    /// some seconds is marked as down.
    #[boxed]
    pub async fn restart(
        config: ManagerConfig,
        certificate: NodeCertificate,
    ) -> Result<Manager, ManagerError> {
        let listener = retry_while_in_use(|| listen(config.listen)).await?;
        let start = Start::new(&config, &listener, certificate)?;
        let from = &start;
        let open = || async { Ok(Store::open(from.store_config()?, from.transport()).await?) };
        let store = retry_while_in_use(open).await?;
        let alone = store.members().len() == 1;
        let manager =
            start.run(listener, store, FirstTerm { nodes_unknown: true, only_manager: false });
        if alone { manager.wait_for_leadership().await } else { Ok(manager) }
    }

    /// Like [`Manager::restart`], but first checks that the disk has room.
    ///
    /// # Errors
    /// When the disk is full.
    #[boxed]
    pub async fn restart_with_room(
        config: ManagerConfig,
        certificate: NodeCertificate,
    ) -> Result<Manager, ManagerError> {
        Manager::check_free_space(&config.state_dir).await?;
        Manager::restart(config, certificate).await
    }

    /// Checks that a manager with this state directory could write.
    ///
    /// # Errors
    /// The reason why it could not, for example a full disk.
    #[boxed]
    pub async fn check_free_space(state_dir: &Path) -> Result<(), ManagerError> {
        Ok(disk_space::check_room(&state_dir.join("raft")).await?)
    }

    /// Makes this manager the only one of its cluster, and keeps the state it has. This recovers a
    /// cluster that has lost most of its managers for good. The nodes of the others become workers
    /// if they return.
    #[boxed]
    pub async fn force_new_cluster(
        config: ManagerConfig,
        certificate: NodeCertificate,
    ) -> Result<Manager, ManagerError> {
        let listener = retry_while_in_use(|| listen(config.listen)).await?;
        let start = Start::new(&config, &listener, certificate)?;
        let (from, own) = (&start, &config.advertise.to_string());
        let open = || async {
            let config = from.store_config()?;
            Ok(Store::force_new_cluster(config, own, from.transport()).await?)
        };
        let store = retry_while_in_use(open).await?;
        let first = FirstTerm { nodes_unknown: true, only_manager: true };
        start.run(listener, store, first).wait_for_leadership().await
    }

    /// Restarts a manager that has failed ([`Manager::failed`]).
    ///
    /// # Errors
    /// When the disk is full. The failed manager then still answers reads, and this can be called
    /// again.
    #[boxed]
    pub async fn restart_failed(self, config: ManagerConfig) -> Result<Manager, ManagerError> {
        let certificate = self.certificate();
        Manager::check_free_space(&config.state_dir).await?;
        self.shutdown().await;
        Manager::restart(config, certificate).await
    }

    /// Why this manager has failed: its store or its server.
    pub fn failure(&self) -> Option<String> {
        let store = self.store().failed().borrow().clone();
        let store = store.map(|reason| format!("the manager's store has failed: {reason}"));
        store.or_else(|| self.0.failure.borrow().map(str::to_owned))
    }

    /// Returns when the manager has failed and has to be restarted.
    #[boxed]
    pub async fn failed(&self) {
        let (mut store, mut server) = (self.store().failed(), self.0.failure.subscribe());
        // Both channels also close when the manager is shut down, which is no failure.
        let store = async {
            if store.wait_for(Option::is_some).await.is_err() {
                pending::<()>().await;
            }
        };
        let server = async {
            if server.wait_for(Option::is_some).await.is_err() {
                pending::<()>().await;
            }
        };
        tokio::select! {
            () = store => {}
            () = server => {}
        }
    }

    /// Makes this node a manager of an existing cluster, whose managers are at the addresses in
    /// `managers`. Returns when the new manager has a vote and the cluster's state. Continues an
    /// attempt that was interrupted.
    #[boxed]
    pub async fn join(
        config: ManagerConfig,
        certificate: NodeCertificate,
        managers: &[SocketAddr],
    ) -> Result<Manager, ManagerError> {
        let listener = listen(config.listen).await?;
        let start = Start::new(&config, &listener, certificate)?;
        let (store, new_store) = start.store_to_join().await?;
        let manager = start.run(listener, store, FirstTerm::default());
        // If this future is dropped, the manager has to stop, so that it releases its port and its
        // store.
        let stop_if_dropped = manager.0.stop.clone().drop_guard();
        let joining = async {
            tokio::select! {
                joined = manager.become_voter(managers, new_store) => joined,
                // The leader would wait in vain for this store to catch up.
                () = manager.failed() => Err(ManagerError::NotAdmitted(manager.failure().unwrap_or_default())),
            }
        };
        let received = || manager.store().snapshot_received();
        let joined = crate::raft::while_advancing(JOIN_TIMEOUT, received, joining).await;
        match joined.unwrap_or_else(|| Err(ManagerError::NotAdmitted("no response in time".into())))
        {
            Ok(()) => {
                stop_if_dropped.disarm();
                Ok(manager)
            }
            Err(error) => {
                let own = manager.node_id().to_owned();
                let is_member = manager.store().members().iter().any(|m| m.node_id == own);
                manager.shutdown().await;
                Err(if is_member { ManagerError::Unfinished(chain(&error)) } else { error })
            }
        }
    }

    /// The cluster's state and changes.
    pub fn store(&self) -> &Store {
        &self.0.store
    }

    /// Certificate and key of the manager's node, with the cluster's root.
    pub fn certificate(&self) -> NodeCertificate {
        NodeCertificate::clone(&self.0.credentials.borrow())
    }

    /// Replaces the certificate for all new connections.
    pub fn set_certificate(&self, certificate: NodeCertificate) -> Result<(), ManagerError> {
        self.0.tls.send_replace(server_config(&certificate)?);
        self.0.credentials.send_replace(Arc::new(certificate));
        Ok(())
    }

    /// The key that locks the managers' stores, according to this manager's state. `None` means
    /// that the state has not arrived yet, and `Some(None)` that the stores are not locked.
    pub fn unlock_key(&self) -> Option<Option<String>> {
        self.store().read(|state| state.cluster.as_ref().map(|c| c.unlock_key.clone()))
    }

    /// The unlock key that has to replace `present`, if the cluster's has changed.
    ///
    /// # Errors
    /// When there is no leader. A manager that has just started applies old log entries, and with
    /// them earlier keys. To use none of these, it first waits until its state is current.
    #[boxed]
    pub async fn changed_unlock_key(
        &self,
        present: Option<&str>,
    ) -> Result<Option<Option<String>>, ManagerError> {
        let other = |wanted: &Option<String>| wanted.as_deref() != present;
        if self.unlock_key().is_none_or(|known| !other(&known)) {
            return Ok(None);
        }
        self.control().catch_up().await?;
        Ok(self.unlock_key().filter(other))
    }

    /// Locks the store with this key; `None` unlocks it.
    #[boxed]
    pub async fn set_unlock_key(&self, unlock_key: Option<&str>) -> Result<(), ManagerError> {
        let key = unlock_key.map(UnlockKey::parse).transpose().map_err(StoreError::from)?;
        Ok(self.store().set_unlock_key(key).await?)
    }

    /// Id of the manager's node.
    pub fn node_id(&self) -> &str {
        &self.0.node_id
    }

    /// Address this manager listens on, with the actual port if 0 was configured.
    pub fn listening(&self) -> SocketAddr {
        self.0.listening
    }

    /// Node id of the leader, as far as this manager knows.
    pub fn leader(&self) -> Option<String> {
        self.0.leader()
    }

    /// Version of the state that each node has applied, by node. Empty on a manager that is not the
    /// leader.
    pub fn applied(&self) -> std::collections::BTreeMap<String, u64> {
        self.0.term.borrow().as_ref().map(|term| term.sessions.applied()).unwrap_or_default()
    }

    /// If this manager is the leader and not the only voter, makes another one the leader.
    pub(crate) async fn transfer_leadership(&self) {
        if self.0.store.is_leader()
            && self.0.store.members().iter().filter(|m| m.voter).count() > 1
            && let Err(error) = self.0.store.transfer_leadership().await
        {
            tracing::warn!(error = %chain(&error), "cannot transfer leadership to another manager");
        }
    }

    /// Ends the manager's tasks and closes the store. A leader first transfers its leadership, so
    /// that the other managers need not detect its loss. Nodes keep running their tasks.
    #[boxed]
    pub async fn shutdown(self) {
        self.transfer_leadership().await;
        self.0.stop.cancel();
        self.0.tasks.close();
        if timeout(SHUTDOWN_TIMEOUT, self.0.tasks.wait()).await.is_err() {
            tracing::warn!("some of the manager's tasks did not finish");
        }
        self.0.store.clone().shutdown().await;
    }

    /// Waits until this manager is the leader. Shuts it down if that takes too long.
    async fn wait_for_leadership(self) -> Result<Manager, ManagerError> {
        let mut term = self.0.term.subscribe();
        let started = timeout(LEADERSHIP_TIMEOUT, term.wait_for(Option::is_some)).await;
        if started.is_ok_and(|started| started.is_ok()) {
            return Ok(self);
        }
        let empty = self.store().read(|state| state.cluster.is_none());
        let dir = self.0.dir.display().to_string();
        self.shutdown().await;
        Err(if empty { ManagerError::NoCluster(dir) } else { ManagerError::NoLead })
    }
}

/// The parts of a manager that exist before its store is opened.
struct Start {
    config: ManagerConfig,
    listening: SocketAddr,
    credentials: watch::Sender<Arc<NodeCertificate>>,
    tls: watch::Sender<Arc<rustls::ServerConfig>>,
    peers: Arc<Peers>,
    raft: Handle,
    threads: RaftThreads,
}

impl Start {
    fn new(
        config: &ManagerConfig,
        listener: &TcpListener,
        certificate: NodeCertificate,
    ) -> Result<Start, ManagerError> {
        if certificate.identity().role != Role::Manager {
            return Err(ManagerError::WrongCertificate);
        }
        let listening = listener
            .local_addr()
            .map_err(|source| ManagerError::Listen { addr: config.listen, source })?;
        let tls = watch::Sender::new(server_config(&certificate)?);
        let credentials = watch::Sender::new(Arc::new(certificate));
        let threads = RaftThreads::start()?;
        let raft = threads.handle();
        let peers = Arc::new(Peers::new(credentials.subscribe(), raft.clone()));
        Ok(Start { config: config.clone(), listening, credentials, tls, peers, raft, threads })
    }

    fn store_config(&self) -> Result<StoreConfig, StoreError> {
        let node_id = self.credentials.borrow().identity().node_id.clone();
        let mut config = StoreConfig::new(self.config.store_dir(), node_id);
        config.runtime = Some(self.raft.clone());
        if let Some(key) = &self.config.unlock_key {
            config.keys = config.keys.with_unlock_key(UnlockKey::parse(key)?);
        }
        Ok(config)
    }

    fn transport(&self) -> Arc<dyn shoal_store::Transport> {
        Arc::clone(&self.peers) as _
    }

    /// Opens or creates the store with which this manager joins, and returns whether it is new. An
    /// existing store is that of an interrupted attempt. A store from which the other managers have
    /// removed this one is replaced.
    async fn store_to_join(&self) -> Result<(Store, bool), StoreError> {
        let new = async || {
            let store = Store::join(self.store_config()?, self.transport()).await?;
            Ok((store, true))
        };
        match new().await {
            Err(StoreError::Exists { .. }) => {}
            result => return result,
        }
        match Store::open(self.store_config()?, self.transport()).await {
            Err(StoreError::Removed { dir, .. }) => {
                remove(&dir).map_err(|source| StoreError::File {
                    action: "remove",
                    path: dir,
                    source,
                })?;
                new().await
            }
            store => Ok((store?, false)),
        }
    }

    /// Starts the tasks. `first` applies to the first term, unless another manager leads before.
    fn run(self, listener: TcpListener, store: Store, first: FirstTerm) -> Manager {
        let identity = self.credentials.borrow().identity().clone();
        let shared = Arc::new(Shared {
            store,
            node_id: identity.node_id,
            cluster_id: identity.cluster_id,
            advertise: self.config.advertise,
            peers: self.peers,
            dir: self.config.store_dir(),
            dialer: self.config.dialer,
            switchboard: Switchboard::default(),
            api_host: self.config.api_host,
            features: self.config.features.into_iter().filter_map(Installed::new).collect(),
            term: watch::Sender::new(None),
            demoting: tokio::sync::Mutex::default(),
            budget: Mutex::default(),
            leaderless_since: Mutex::new(None),
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
            failure: watch::Sender::default(),
            credentials: self.credentials,
            tls: self.tls,
            listening: self.listening,
            raft: self.raft,
            _threads: self.threads,
        });
        let listener = ControlListener::from(listener)
            .with_tunnel(shared.dialer.inbox())
            .with_relay(self.config.relay)
            .with_switchboard(shared.switchboard.clone());
        shared.serve(listener, self.config.routes);
        let connecting = shared.clone();
        shared.tasks.spawn(boxed(async move {
            let Shared { stop, peers, store, .. } = &*connecting;
            stop.run_until_cancelled(peers.keep_open(store)).await;
        }));
        let leading = shared.clone();
        shared.tasks.spawn(boxed(async move {
            if has_panicked(leader::run(leading.clone(), first)).await {
                leading.failure.send_replace(Some("the manager's leader task has panicked"));
            }
        }));
        let supervisor = Supervisor { tasks: &shared.tasks, stop: &shared.stop };
        supervisor.start("the disk reserve", shared.dir.clone(), disk_space::keep_reserve);
        feature::start_with_manager(&Manager(shared.clone()), &supervisor);
        Manager(shared)
    }
}

impl Shared {
    fn serve(self: &Arc<Shared>, listener: ControlListener, routes: Routes) {
        let raft = RaftServer::new(RaftService(self.clone()));
        let raft = raft
            .max_decoding_message_size(MAX_RAFT_MESSAGE)
            .max_encoding_message_size(MAX_RAFT_MESSAGE);
        let routes = routes
            .add_service(CertificatesServer::new(CertificatesService(self.clone())))
            .add_service(DispatcherServer::new(DispatcherService(self.clone())))
            .add_service(ControlServer::new(ControlService(self.clone())))
            .add_service(ManagersServer::new(ManagersService(self.clone())))
            .add_service(ImagesServer::new(ImagesService(self.clone())));
        let raft = RaftListener { runtime: self.raft.clone(), routes: Routes::new(raft) };
        let (stop, tls) = (self.stop.clone(), self.tls.subscribe());
        let (members, shared): (Arc<dyn shoal_identity::Members>, _) = (self.clone(), self.clone());
        self.tasks.spawn(boxed(async move {
            let ended = stop.cancelled();
            let serve = async {
                let served =
                    shoal_identity::serve(listener, tls, routes, Some(raft), members, ended);
                if let Err(error) = served.await {
                    tracing::error!(error = %chain(&error), "the nodes' server ended");
                }
            };
            let panicked = has_panicked(serve).await;
            if panicked || !stop.is_cancelled() {
                shared.failure.send_replace(Some("the manager's server for nodes has ended"));
            }
        }));
    }

    /// Node id of the leader, as far as this manager knows.
    pub(crate) fn leader(&self) -> Option<String> {
        self.store.leadership().borrow().leader.clone()
    }

    /// Records whether there is a leader.
    pub(crate) fn record_leader(&self, present: bool) {
        let mut since = self.leaderless_since.lock();
        *since = if present { None } else { Some(since.unwrap_or_else(clock::now)) };
    }

    /// Since when this manager knows no leader. `None`: there is one.
    pub(crate) fn leaderless_since(&self) -> Option<Timestamp> {
        *self.leaderless_since.lock()
    }

    /// The node's present certificate.
    pub(crate) fn certificate(&self) -> Arc<NodeCertificate> {
        self.credentials.borrow().clone()
    }
}

/// Opens a port or a store that an earlier manager in this process may still use. Repeats the
/// attempt while that manager ends.
async fn retry_while_in_use<T, F>(open: impl Fn() -> F) -> Result<T, ManagerError>
where
    F: Future<Output = Result<T, ManagerError>>,
{
    let started = Instant::now();
    loop {
        match open().await {
            Err(error) if error.is_in_use() && started.elapsed() < TAKEOVER_TIMEOUT => {
                sleep(TAKEOVER_RETRY).await;
            }
            result => return result,
        }
    }
}

/// Removes a store. It is renamed first, because a store with missing files would look damaged.
fn remove(dir: &Path) -> io::Result<()> {
    let aside = dir.with_extension("removed");
    unless_missing(fs::remove_dir_all(&aside))?;
    unless_missing(fs::rename(dir, &aside))?;
    unless_missing(fs::remove_dir_all(&aside)).map(drop)
}

async fn listen(addr: SocketAddr) -> Result<TcpListener, ManagerError> {
    TcpListener::bind(addr).await.map_err(|source| ManagerError::Listen { addr, source })
}

//! The agent of a node. It owns the data plane, the session with the manager, and one runner for
//! each task.
//!
//! Tokio tasks: the loops of the cluster's data plane, the session, the dispatcher, the
//! server for other nodes, the health monitor, and the runners. One that panics is started again.
//! [`Agent::shutdown`] ends them all. Containers, traffic and DNS continue without them.
use crate::{
    bans,
    checks::{ResultFetcher, ResultRelay},
    dispatch::dispatch,
    follower,
    health::{HealthMonitor, HealthSources},
    http::HttpCopy,
    images::Images,
    inventory, leaving,
    managers::{MANAGERS_FILE, ManagerSelector, load_managers},
    node::Node,
    pulse::Pulse,
    reports::Reports,
    runner::RunnerContext,
    saved::ASSIGNMENT_FILE,
    saved_secrets,
    scrapes::Scraper,
    session::{
        DesiredTls, Farewell, NameFollower, Session, SessionConfig, SessionState, notify_leave,
    },
};
use anyhow::{Context, Result, bail};
use futures_util::Stream;
use parking_lot::Mutex;
use shoal_common::{boxed, supervised};
use shoal_containers::Runtime;
use shoal_identity::{CallBackBroker, Dialer, NodeCertificate};
use shoal_image_sharing::Exchange;
use shoal_images::ImageStore;
use shoal_lb::{Counters, FlowUsage};
use shoal_links::{Links, LinksError};
use shoal_model::{
    AssignedTask, Balancer, BanOutcome, BanRequest, ControlError, FlowLine, FlowTrace, Holdings,
    NodeAssignment, NodeDescription, NodeHealth, Overlay, Role, TaskState, TraceRequest,
};
use shoal_net::NetStatus;
use shoal_network::{
    BackendCounts, ClusterSettings, Ends, FIRST_MTU, NodePlane, OpenConnections, PortBinding,
};
use shoal_node_server::PeerServer;
use shoal_registry::Puller;
use std::{
    collections::BTreeMap,
    fs,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};
use tokio::{sync::watch, task::JoinSet, time::timeout};

/// How long a daemon that ends tries to tell the leader, and how long if it has no session. Then a
/// leader is unlikely to be found.
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(5);
const FAREWELL_TIMEOUT_WITHOUT_SESSION: Duration = Duration::from_secs(1);

/// Configuration of an agent.
pub struct AgentConfig {
    /// Directory for cluster state.
    pub state_dir: PathBuf,
    /// The node's data plane.
    pub plane: Arc<NodePlane>,
    /// The node's certificate. It is replaced at each renewal.
    pub certificate: watch::Receiver<Arc<NodeCertificate>>,
    /// Reads [`NodeHealth::api_certificate_ends`]. It may block.
    pub api_certificate_ends: Arc<dyn Fn() -> Option<shoal_model::Timestamp> + Send + Sync>,
    /// Control addresses of managers to try first.
    pub managers: Vec<SocketAddr>,
    /// The DNS names among the addresses that the node was given when it joined, as `NAME:PORT`.
    pub manager_names: Vec<String>,
    /// What the node reports about itself to the managers.
    pub description: NodeDescription,
    /// Images of this node.
    pub images: Arc<ImageStore>,
    /// Pulls images from registries.
    pub puller: Arc<Puller>,
    /// Exchanges images with other nodes.
    pub exchange: Arc<Exchange>,
    /// The node's server for other nodes.
    pub server: Arc<PeerServer>,
    /// Connects to other nodes. The agent provides its tunnel and requests its call-backs.
    pub dialer: Dialer,
    /// Address on which a worker serves other nodes. On a manager, the manager's server does that.
    pub listen: SocketAddr,
    /// Address and port at which other nodes reach this node's control port.
    pub control_addr: SocketAddr,
    /// Address at which this node reaches its own manager, if it has one.
    pub own_manager: SocketAddr,
    /// Address and port at which other nodes reach this node's overlay. A router may translate them.
    pub overlay_endpoint: SocketAddr,
    /// The host's own address that the overlay uses.
    pub data_path_addr: IpAddr,
    /// UDP port that the overlay is bound to.
    pub data_path_port: u16,
    /// Whether the reports of the node's proxies are to have spans.
    pub wants_spans: bool,
    /// Whether the secrets and configs of its tasks are saved in `state_dir`.
    pub has_secrets_on_disk: bool,
}

/// A running agent.
pub struct Agent {
    context: Arc<RunnerContext>,
    health: Arc<HealthMonitor>,
    scraper: Arc<Scraper>,
    node_plane: Arc<NodePlane>,
    config: SessionConfig,
    /// The dialer uses it until the agent is dropped.
    _broker: Arc<dyn CallBackBroker>,
    session: watch::Receiver<SessionState>,
    assignments: watch::Receiver<Option<Arc<NodeAssignment>>>,
    result_relay: ResultRelay,
    tasks: Mutex<JoinSet<()>>,
    state_dir: PathBuf,
}

impl Agent {
    /// Starts the agent and adopts the containers, programs and processes of an earlier daemon.
    ///
    /// # Errors
    /// When the BPF programs cannot be loaded, or the `shoal net` process does not start.
    #[boxed]
    pub async fn start(config: AgentConfig, runtime: Runtime) -> Result<Agent> {
        let node_id = config.certificate.borrow().identity().node_id.clone();
        let starts = crate::starts::Starts::open(&config.state_dir)?;
        let (ifname, uplink_mtu) = uplink(config.data_path_addr).await?;
        ifname.iter().for_each(|ifname| config.exchange.set_uplink(ifname));
        let settings = ClusterSettings {
            node_id: node_id.clone(),
            data_path_addr: config.data_path_addr,
            data_path_port: config.data_path_port,
            control_ports: [config.listen.port(), config.control_addr.port()],
            state_dir: &config.state_dir,
            uplink_mtu,
        };
        let (plane, status) = config.plane.join(settings).await?;
        if config.wants_spans {
            plane.ask_for_spans();
        }
        let public = config.overlay_endpoint.ip();
        plane.set_public_address(Some(public).filter(|public| *public != config.data_path_addr));
        let mut reported =
            NodeDescription { accepts_aes: status.accepts_aes, ..config.description.clone() };
        // After an error they follow later.
        reported.host_networks = config.plane.host_networks().await.unwrap_or_default();
        reported.grants = crate::grants::grants(&runtime);
        inventory::describe_volumes(runtime.volumes(), &mut reported);
        let (state, session) = watch::channel(SessionState::default());
        let context = Arc::new(RunnerContext {
            dialer: config.dialer.clone(),
            reported: watch::Sender::new(reported),
            wanted: Mutex::default(),
            with_service: Mutex::default(),
            network_owners: Mutex::default(),
            owner_watch: crate::owner_watch::OwnerWatch::of(&config.plane),
            certificate: config.certificate.clone(),
            node_id,
            description: config.description.clone(),
            payloads: watch::Sender::new(None),
            runtime,
            images: Images {
                store: config.images,
                puller: config.puller,
                exchange: Arc::clone(&config.exchange),
                fetches: Default::default(),
            },
            plane: Arc::clone(&plane),
            reports: Reports::default(),
            session: session.clone(),
            starts,
            released: watch::Sender::new(Default::default()),
        });
        let assignment_file = config.state_dir.join(ASSIGNMENT_FILE);
        let last = follower::take_over(&config.plane, &context.node_id, &config.state_dir);
        if !config.has_secrets_on_disk {
            saved_secrets::remove(&config.state_dir);
        } else if let Some(last) = &last {
            context.payloads.send_replace(saved_secrets::load(&config.state_dir, last));
        }
        let (assignments, assigned) = watch::channel(last);
        let managers_file = config.state_dir.join(MANAGERS_FILE);
        let mut selector = ManagerSelector::new(load_managers(&managers_file), &config.managers);
        if !config.manager_names.is_empty() {
            selector.follow_names();
        }
        let session_config = SessionConfig {
            selector: Arc::new(Mutex::new(selector)),
            managers_file: Some(Arc::new(Mutex::new(managers_file))),
            certificate: config.certificate,
            role: watch::Sender::new(None),
            tls: watch::Sender::default(),
            description: context.reported.clone(),
            public_key: status.public_key,
            data_path_addr: public.to_string(),
            data_path_port: config.overlay_endpoint.port(),
            own_manager: Some((config.control_addr, config.own_manager)),
        };
        config.plane.set_managers(Arc::new(session_config.clone()));
        let broker: Arc<dyn CallBackBroker> = Arc::new(session_config.clone());
        config.dialer.set_broker(&broker);
        let scraper = Arc::new(Scraper::new(Arc::clone(&context), assigned.clone()));
        let data_root = config.state_dir.parent().unwrap_or(&config.state_dir).to_owned();
        let health = Arc::new(HealthMonitor::new(HealthSources {
            plane: Arc::clone(&plane),
            certificate: session_config.certificate.clone(),
            api_certificate_ends: Arc::clone(&config.api_certificate_ends),
            runtime: context.runtime.clone(),
            directories: vec![data_root, config.state_dir.clone()],
            scraper: Arc::clone(&scraper),
        }));
        let http = HttpCopy::open(Arc::clone(&plane), &config.state_dir).await;
        let handler = Arc::new(Node {
            http: Arc::clone(&http),
            context: Arc::clone(&context),
            assignments,
            health: Arc::clone(&health),
            bans: Arc::clone(config.plane.bans()),
        });
        let hostname = context.description.hostname.clone();
        let mut tasks = JoinSet::new();
        tasks.spawn(supervised(
            "its inventory",
            (context.runtime.clone(), plane.clone(), session_config.description.clone()),
            |(runtime, plane, description)| inventory::follow(runtime, plane, description),
        ));
        tasks.spawn(supervised(
            "the host's networks",
            (
                context.runtime.clone(),
                Arc::clone(&config.plane),
                session_config.description.clone(),
            ),
            |(runtime, plane, description)| inventory::follow_host(runtime, plane, description),
        ));
        tasks.spawn(supervised("health", Arc::clone(&health), HealthMonitor::run));
        let named = (plane.clone(), hostname);
        tasks.spawn(supervised("flows", named, |(plane, name)| plane.publish_flows(name)));
        follower::run_plane(&mut tasks, &plane, http);
        crate::tunnel::lend_tunnel(&mut tasks, &plane, &config.dialer);
        let inbox = config.dialer.inbox();
        let accepted = inbox.sender();
        tasks.spawn(supervised("calls through the tunnel", plane.clone(), move |plane| {
            plane.accept_from_peers(accepted.clone())
        }));
        let fetcher = ResultFetcher::new(
            &plane,
            &session_config,
            &config.dialer,
            Some(plane.own_check_results()),
        );
        tasks.spawn(supervised("readiness results", fetcher, ResultFetcher::run));
        let node_plane = Arc::clone(&config.plane);
        tasks.spawn(supervised("addresses", node_plane, NodePlane::free_addresses));
        tasks.spawn(supervised(
            "the session",
            (session_config.clone(), handler, state),
            |(config, handler, state)| async move {
                tokio::select! {
                    () = Pulse::stand_by(config.clone()) => {}
                    () = Session { config, handler, state }.run() => {}
                }
            },
        ));
        if !config.manager_names.is_empty() {
            let follower = NameFollower {
                names: config.manager_names,
                config: session_config.clone(),
                session: session.clone(),
                plane: Arc::clone(&plane),
            };
            tasks.spawn(supervised("the managers' names", follower, NameFollower::run));
        }
        if config.has_secrets_on_disk {
            tasks.spawn(supervised(
                "the saved secrets",
                (config.state_dir.clone(), context.payloads.subscribe()),
                |(state_dir, payloads)| saved_secrets::follow(state_dir, payloads),
            ));
        }
        let (listen, advertise) = (config.listen, config.control_addr);
        tasks.spawn(supervised(
            "the server for other nodes",
            (config.server, session_config.certificate.clone()),
            move |(server, certificate)| {
                server.serve(listen, advertise, inbox.clone(), certificate)
            },
        ));
        tasks.spawn(supervised(
            "assignments",
            (Arc::clone(&context), assigned.clone(), assignment_file),
            |(context, assigned, file)| dispatch(context, assigned, file),
        ));
        Ok(Agent {
            context,
            health,
            scraper,
            node_plane: config.plane,
            config: session_config,
            _broker: broker,
            session,
            assignments: assigned,
            result_relay: ResultRelay::default(),
            tasks: Mutex::new(tasks),
            state_dir: config.state_dir,
        })
    }

    /// State of the session with the manager.
    pub fn session(&self) -> SessionState {
        self.session.borrow().clone()
    }

    /// Waits until the manager sends something or the session fails. A session with a host that has
    /// just lost power looks open until a heartbeat goes unanswered.
    #[boxed]
    pub async fn check_session(&self) {
        /// Longer than a heartbeat and its timeout, except in very large clusters.
        const LIMIT: Duration = Duration::from_secs(5);
        let mut session = self.session.clone();
        let has_failed = !session.borrow_and_update().error.is_empty();
        if !has_failed && timeout(LIMIT, session.changed()).await.is_err() {
            tracing::debug!("the session was neither confirmed nor lost in time");
        }
    }

    /// Waits until the leader has answered.
    ///
    /// # Errors
    /// The error of the last attempt, when none succeeded within `limit`.
    #[boxed]
    pub async fn connected(&self, limit: Duration) -> Result<()> {
        let mut session = self.session.clone();
        match timeout(limit, session.wait_for(|s| s.connected)).await {
            Ok(connected) => connected.map(drop).context("the session ended"),
            Err(_) => bail!("{}", self.session.borrow().error),
        }
    }

    /// Changes the labels of the node's daemon, and sends them to the managers.
    pub fn set_engine_labels(&self, labels: BTreeMap<String, String>) {
        self.config.description.send_if_modified(|description| {
            let changed = description.engine_labels != labels;
            description.engine_labels = labels;
            changed
        });
    }

    /// Changes the node's address in the other family, and sends it to the managers.
    pub fn set_other_addr(&self, addr: Option<SocketAddr>) {
        self.config.description.send_if_modified(|description| {
            std::mem::replace(&mut description.other_addr, addr) != addr
        });
    }

    /// The role that the managers want this node to have. `None` until a manager has sent it.
    pub fn role(&self) -> watch::Receiver<Option<Role>> {
        self.config.role.subscribe()
    }

    /// What the managers require of this node's certificate.
    pub fn tls(&self) -> watch::Receiver<DesiredTls> {
        self.config.tls.subscribe()
    }

    /// Known managers: node id (empty if unknown) and address.
    pub fn managers(&self) -> Vec<(String, SocketAddr)> {
        self.config.selector().all().iter().map(|m| (m.id.clone(), m.addr)).collect()
    }

    /// Those of this node's volumes and images that no service needs.
    ///
    /// # Errors
    /// If no leader responds.
    #[boxed]
    pub async fn find_unneeded(&self, held: Holdings) -> Result<Holdings> {
        crate::unneeded::find(&self.config, held).await
    }

    /// Gets the image of a task before that comes to this node.
    ///
    /// # Errors
    /// Why the task would be rejected.
    #[boxed]
    pub async fn provide_image(&self, task: &AssignedTask) -> Result<(), String> {
        let auth = std::future::ready(task.registry_auth.clone());
        let provided = self.context.images.provide(task, auth).await;
        provided.map(drop).map_err(|failure| failure.text)
    }

    /// See [`shoal_network::Plane::identify`].
    #[boxed]
    pub async fn identify(&self, asker: &str, connections: &[Ends]) -> Option<Vec<bool>> {
        self.context.plane.has_table().then_some(())?;
        Some(self.context.plane.identify(Some(asker), connections).await)
    }

    /// Follows the results of this node's readiness checks.
    pub fn check_results(&self) -> watch::Receiver<shoal_model::checks::ResultReport> {
        self.context.plane.own_check_results()
    }

    /// See [`shoal_node_server::NodeReadiness::relay`].
    pub fn relay_check_results(&self, node: &str, link: shoal_node_server::RelayLink) -> bool {
        let is_manager = self.config.certificate.borrow().identity().role == Role::Manager;
        is_manager && self.result_relay.accept(node, link)
    }

    /// The last assignment received.
    pub fn assignment(&self) -> Option<Arc<NodeAssignment>> {
        self.assignments.borrow().clone()
    }

    /// Number of this node's tasks by state.
    pub fn tasks_by_state(&self) -> BTreeMap<TaskState, u64> {
        self.context.reports.by_state()
    }

    /// Use of the load balancer's connection table.
    ///
    /// # Errors
    /// When the table cannot be read.
    pub fn flow_use(&self) -> Result<FlowUsage> {
        self.context.plane.flows()
    }

    /// The load balancer's counters.
    ///
    /// # Errors
    /// When the maps cannot be read.
    pub fn counters(&self) -> Result<Counters> {
        self.context.plane.counters()
    }

    /// Streams the flows of this node from now on. The stream is a random sample of at least one
    /// flow in `one_in`.
    ///
    /// # Errors
    /// When there are too many listeners.
    pub fn flows(&self, one_in: u32) -> Result<impl Stream<Item = Arc<FlowLine>> + Send + use<>> {
        self.context.plane.flows.listen(one_in)
    }

    /// Status of the services that this node balances.
    ///
    /// # Errors
    /// When the maps cannot be read.
    pub fn balancer(&self) -> Result<Balancer> {
        self.context.plane.balancer(&self.context.description.hostname)
    }

    /// How many tasks of each service are in each state, by these readings.
    pub fn backend_counts(&self, counters: &Counters, flows: &FlowUsage) -> BackendCounts {
        self.context.plane.backend_counts(counters, flows)
    }

    /// The connections that this node's containers have open.
    pub fn connections(&self) -> Vec<OpenConnections> {
        self.context.plane.connections(&self.context.description.hostname)
    }

    /// This node's open and recent connections, with the records of these watched services.
    ///
    /// # Errors
    /// When the maps or sockets cannot be read.
    pub fn connection_records(&self, watched: &[&str]) -> Result<shoal_network::NodeRecords> {
        self.context.plane.connection_records(watched)
    }

    /// What this node has seen of a watched service, by its id.
    ///
    /// # Errors
    /// When the maps cannot be read.
    pub fn observation(&self, service: &str) -> Result<shoal_policy::Observation> {
        self.context.plane.observation(service, &self.context.description.hostname)
    }

    /// Traces a connection: what this node's programs would do with it, and why.
    ///
    /// # Errors
    /// When an end of the connection is unknown or invalid, or the maps cannot be read.
    pub fn trace(&self, question: &TraceRequest) -> Result<FlowTrace, ControlError> {
        self.context.plane.trace(&self.context.description.hostname, question)
    }

    /// Changes the bans of the cluster, and waits until that is in force on this node.
    ///
    /// # Errors
    /// When the leader refuses, or none answers.
    #[boxed]
    pub async fn change_bans(&self, request: &BanRequest) -> Result<BanOutcome, ControlError> {
        bans::change(&self.config, self.node_plane.bans(), request).await
    }

    /// Ports published on this node alone that lead to `task`.
    pub fn host_ports(&self, task: &str) -> Vec<PortBinding> {
        self.context.plane.bindings_of(task)
    }

    /// What this node reports of its own health.
    pub fn health(&self) -> NodeHealth {
        self.health.present()
    }

    /// Fetches the metrics that this node's tasks serve.
    pub fn scraper(&self) -> Arc<Scraper> {
        Arc::clone(&self.scraper)
    }

    /// The metrics of this node's HTTP proxy, in Prometheus's text format.
    pub fn proxy_metrics(&self) -> impl Future<Output = Option<String>> + use<> {
        let plane = Arc::clone(&self.context.plane);
        async move {
            let both = [plane.proxy_metrics().await, plane.request_metrics().await];
            both.into_iter().flatten().reduce(|first, second| first + &second)
        }
    }

    /// What the node's proxies count from now on.
    pub fn traffic(&self) -> tokio::sync::broadcast::Receiver<Arc<shoal_routes::Traffic>> {
        self.context.plane.traffic()
    }

    /// The DNS lookups of this node's containers, by calling service.
    pub fn lookups(
        &self,
    ) -> impl Future<Output = Result<BTreeMap<String, shoal_net::ServiceLookups>>> + use<> {
        let plane = Arc::clone(&self.context.plane);
        async move { plane.lookups().await }
    }

    /// State of the overlay and of DNS.
    pub fn net_status(&self) -> NetStatus {
        Arc::unwrap_or_clone(self.context.plane.net_status())
    }

    /// The paths within this node's trusted subnets.
    pub fn plain_paths(&self) -> Vec<shoal_network::PlainPath> {
        self.context.plane.plain_paths().into_values().collect()
    }

    /// The exits of the services that have tasks on this node.
    pub fn exits(&self) -> Vec<shoal_network::ExitStatus> {
        self.context.plane.exits()
    }

    /// State of the overlay's peers. Takes a second, to measure rates. With `probe_paths` the paths
    /// to the peers are probed, which takes some seconds, and their problems are listed.
    ///
    /// # Errors
    /// When the `shoal net` process does not answer.
    #[boxed]
    pub async fn overlay(&self, probe_paths: bool) -> Result<Overlay> {
        self.context.plane.overlay(&self.context.description.hostname, probe_paths).await
    }

    /// Ends the agent, and tells the leader why. Containers, traffic and DNS continue.
    #[boxed]
    pub async fn shutdown(&self, farewell: Farewell) {
        let limit = match self.session().connected {
            true => FAREWELL_TIMEOUT,
            false => FAREWELL_TIMEOUT_WITHOUT_SESSION,
        };
        self.end_tasks().await;
        self.config.say(farewell, limit).await;
    }

    async fn end_tasks(&self) {
        self.result_relay.close();
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.shutdown().await;
    }

    /// Ends the agent and removes everything of the cluster from the node. Single containers stay
    /// connected.
    #[boxed]
    pub async fn leave(&self) {
        self.end_tasks().await;
        if let Err(error) = notify_leave(&self.config).await {
            tracing::warn!("cannot notify the managers that this node leaves: {error:#}");
        }
        leaving::remove_tasks(&self.context.runtime).await;
        self.node_plane.leave(&self.context.plane).await;
        if let Some(file) = &self.config.managers_file {
            let _ = fs::remove_file(&*file.lock());
        }
        leaving::remove_files(&self.state_dir);
    }
}

/// Name and MTU of the interface with this address. There is no name if the host has lost the address.
///
/// # Errors
/// When the host's interfaces cannot be read.
pub async fn uplink(address: IpAddr) -> Result<(Option<String>, u32)> {
    match Links::new()?.uplink_for(address).await {
        Ok(uplink) => Ok((Some(uplink.ifname), uplink.mtu)),
        // The containers on this node go on, and users need the daemon to leave the cluster.
        Err(LinksError::NoSuchAddress(address)) => {
            tracing::error!(
                %address,
                "this host has lost the address by which the other nodes know it: unless it \
                 follows the new one automatically, give it the address again, or let it leave \
                 the cluster and join with its new one"
            );
            Ok((None, FIRST_MTU))
        }
        Err(error) => Err(error.into()),
    }
}

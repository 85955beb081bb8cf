//! Programs the node's data plane: veth pairs of containers, the load balancer's maps, the `shoal
//! net` process.
//!
//! `DesiredState` is the whole desired state. [`Plane::run`] applies it whenever it changes, and
//! checks the `shoal net` process once a second. If it is cancelled, there are no more changes, but
//! traffic continues.
mod arriving;
mod calls;
mod checks;
mod children;
mod clients;
mod control_veth;
mod drains;
mod edge;
mod egress_firewall;
mod firewall;
mod host_events;
mod host_links;
mod inspection;
mod judging;
mod nearness;
mod node_local;
mod node_ports;
mod overlay_paths;
mod pace;
mod plain;
mod plugins;
mod policies;
mod ports;
mod programs;
mod proxy;
mod records;
mod requests;
mod routed;
mod single;
mod sleepers;
mod sweeping;
mod unresponsive;
mod update;
mod veths;
mod witness;

pub use crate::checks::{CheckingNode, CheckingNodes, ResultUpdate, Urgency};
pub use arriving::ArrivingAddress;
pub use calls::CallObserver;
pub(crate) use children::{remove_parents, update_parents};
pub(crate) use control_veth::CONTROL_VETH;
pub use drains::{CallerNode, Ends};
pub use edge::{EdgeConfig, HostFirewall};
pub use node_ports::{ClosedPort, ProbeError, closed_to_nodes};
pub(crate) use plain::PLAIN_DEVICE;
pub use plain::PlainPath;
pub use proxy::ProxyReport;
pub(crate) use proxy::launch;
pub use sleepers::SleeperWatch;

use crate::{Bans, Configuration};
use crate::{
    change_log::ChangeLog,
    incremental::Index,
    input::Input,
    inspect::Flows,
    policies::TaskPolicies,
    ports::HostPorts,
    supervisor::NetSupervisor,
    tables::{BRIDGE_SUBNET, Endpoints, NodeLinks, Proxies, with_containers, with_own_networks},
    unlisted::UnlistedTasks,
};
use anyhow::{Context, Result, bail};
use ipnetwork::{IpNetwork, Ipv4Network};
use parking_lot::Mutex;
use shoal_common::{JsonFile, OnDamage, RepeatedErrors, boxed, next_tick};
use shoal_lb::{Counters, FlowUsage, Lb, LbConfig, LbError};
use shoal_links::Links;
use shoal_model::{ClientPolicy, NetAddresses, NodeTable, PortKey, is_proxy};
use shoal_net::NetStatus;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::IpAddr,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};

/// Name of the overlay device.
pub(crate) const OVERLAY: &str = "shoal0";
/// How often the `shoal net` process is checked. Also the delay after an error.
const NET_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The host's settings, of which the kernel gives no notice, are read once in this many checks.
const HOST_CHECK_EVERY: u64 = 5;
/// How long a new container waits until the data plane contains its addresses. Then its task is
/// rejected.
const APPLY_TIMEOUT: Duration = Duration::from_secs(20);

/// Directories of the data plane.
#[derive(Clone, Debug)]
pub(crate) struct PlanePaths {
    /// Network namespaces of containers.
    pub(crate) netns: PathBuf,
    /// Records of attached containers.
    pub(crate) endpoints: PathBuf,
}

/// One data plane: the endpoints of tasks and single containers, and what forwards their packets.
pub struct Plane {
    paths: PlanePaths,
    edge: EdgeConfig,
    firewall: Mutex<firewall::FirewallState>,
    links: Links,
    /// `None` until it is open, and after the node has left the cluster.
    lb: Mutex<Option<Lb>>,
    lb_config: LbConfig,
    load_failures: programs::LoadFailures,
    /// Whether the load balancer was opened.
    opened: watch::Sender<bool>,
    bans: Arc<Bans>,
    net: NetSupervisor,
    pub(crate) proxy: proxy::ProxyState,
    requests: requests::RequestState,
    routed: routed::Given,
    plain: Mutex<plain::PlainState>,
    /// `None` until the node has a peer.
    control_veth: watch::Sender<Option<control_veth::ControlVeth>>,
    ports: Mutex<HostPorts>,
    /// Where the daemon serves, by IP protocol number.
    pub(crate) daemon_ports: Vec<(u8, std::net::SocketAddr)>,
    /// The node's network and IPAM plugins.
    pub(crate) plugins: Option<Arc<crate::NetworkPlugins>>,
    desired: Mutex<DesiredState>,
    /// The input of the load balancer's present table. `None` at first.
    applied_input: Mutex<Option<Input>>,
    index: Mutex<Index>,
    /// Locked before `lb`.
    change_log: Mutex<ChangeLog>,
    /// Ended and withdrawn tasks in the load balancer's present table.
    ended: watch::Sender<BTreeSet<String>>,
    /// Number of the last requested update, and of the last applied one.
    requested: watch::Sender<u64>,
    completed: watch::Sender<u64>,
    /// How many of the requests were for the manager's table alone. Those do not read the host again.
    table_requests: AtomicU64,
    /// Why the last update failed.
    last_error: Mutex<Option<String>>,
    /// Errors of what [`Plane::run`] repeats.
    errors: RepeatedErrors,
    status: Mutex<NetStatus>,
    /// What the judge has found in its last round.
    troubles: Mutex<shoal_model::TrafficTroubles>,
    /// Listeners for flows.
    pub flows: Arc<Flows>,
    /// Generation of the applied table, which is reported to the manager.
    applied: watch::Sender<u64>,
}

struct DesiredState {
    generation: u64,
    /// The manager's table, with the results of readiness checks.
    table: Arc<NodeTable>,
    checks: checks::CheckState,
    local: Endpoints,
    node: NodeLinks,
    /// See [`ArrivingAddress`].
    arriving: BTreeSet<IpAddr>,
    /// The host's own address that the overlay uses. `None` without a cluster.
    data_path_addr: Option<IpAddr>,
    /// The address that other nodes know in its place, if a router translates it.
    public_address: Option<IpAddr>,
    uplink: Option<String>,
    uplink_mtu: u32,
    /// The node's address on the uplink.
    uplink_address: Option<IpAddr>,
    /// When each unresponsive node became unresponsive, by public key.
    unresponsive_since: BTreeMap<String, Instant>,
    /// Addresses of tasks on lost nodes. Sockets to them are closed.
    lost_addresses: BTreeSet<IpAddr>,
    /// Subnet of the node's own bridge.
    bridge: Ipv4Network,
    /// What the operator has chosen for `host-gateway`.
    host_gateway: Vec<IpAddr>,
    /// The host's addresses on the node's own networks, with the subnets' prefixes.
    gateways: BTreeSet<IpNetwork>,
    /// Addresses that this node has assigned, by the id of the task or single container. An address
    /// is here before its container is in `local`.
    assigned: BTreeMap<String, Vec<NetAddresses>>,
    /// This node's configuration networks.
    configurations: Vec<Configuration>,
    /// The lists of clients of this node's tasks, by their ids.
    task_clients: BTreeMap<String, ClientPolicy>,
    /// Those of the table's services with ports in the routing mesh, by their ids.
    service_clients: BTreeMap<String, ClientPolicy>,
    /// What this node's tasks may reach outside the cluster.
    policies: TaskPolicies,
    unlisted: UnlistedTasks,
}

impl DesiredState {
    /// The manager's table with this node's own networks and single containers, for names.
    fn named_table(&self) -> Arc<NodeTable> {
        let table = with_own_networks(&self.table, &self.local);
        let mut table = with_containers(&table, &self.local, &self.node.node_id);
        self.policies.name_in(&mut table, &self.local, &self.node.node_id);
        table
    }
}

/// The node as its data plane sees it.
pub(crate) enum PlaneNode {
    /// In a cluster.
    Member {
        node_id: String,
        /// The host's own address that the overlay uses.
        data_path_addr: IpAddr,
        /// The ports at which it listens for other nodes.
        own_ports: Vec<PortKey>,
    },
    /// Alone, with single containers.
    Alone,
}

impl Plane {
    /// Adopts the containers that an earlier daemon attached, from their records.
    pub(crate) fn new(
        paths: PlanePaths,
        lb_config: LbConfig,
        net: NetSupervisor,
        node: PlaneNode,
        edge: EdgeConfig,
        bans: Arc<Bans>,
    ) -> Result<Plane> {
        for dir in [&paths.netns, &paths.endpoints] {
            fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
        }
        let local = load(&paths.endpoints)?;
        let mut ports = HostPorts::default();
        for (task, endpoint) in local.iter().filter(|(_, endpoint)| endpoint.serving) {
            if let Err(error) = ports.adopt(task, &endpoint.ports) {
                tracing::warn!(task, "{error:#}; connections still go to the task");
            }
        }
        // Addresses on the cluster's networks are among them, which does no harm.
        let assigned = local.iter().map(|(id, e)| (id.clone(), e.all_addresses())).collect();
        let (node_id, data_path_addr, own_ports, generation) = match node {
            PlaneNode::Member { node_id, data_path_addr, own_ports } => {
                (node_id, Some(data_path_addr), own_ports, 0)
            }
            // Its table is empty, and complete.
            PlaneNode::Alone => (String::new(), None, Vec::new(), 1),
        };
        Ok(Plane {
            links: Links::new()?,
            lb: Mutex::default(),
            lb_config,
            load_failures: programs::LoadFailures::default(),
            opened: watch::channel(false).0,
            bans,
            net,
            proxy: proxy::ProxyState::default(),
            requests: requests::RequestState::default(),
            routed: routed::Given::default(),
            plain: Mutex::default(),
            control_veth: watch::Sender::new(None),
            ports: Mutex::new(ports),
            daemon_ports: Vec::new(),
            plugins: None,
            desired: Mutex::new(DesiredState {
                arriving: BTreeSet::new(),
                generation,
                table: Arc::default(),
                checks: checks::CheckState::load(&paths, &node_id)?,
                local,
                node: NodeLinks { node_id, own_ports, ..NodeLinks::default() },
                data_path_addr,
                public_address: None,
                uplink: None,
                uplink_mtu: 0,
                uplink_address: None,
                unresponsive_since: BTreeMap::new(),
                lost_addresses: BTreeSet::new(),
                bridge: BRIDGE_SUBNET,
                host_gateway: Vec::new(),
                gateways: BTreeSet::new(),
                assigned,
                configurations: Vec::new(),
                task_clients: BTreeMap::new(),
                service_clients: BTreeMap::new(),
                policies: TaskPolicies::default(),
                unlisted: UnlistedTasks::default(),
            }),
            applied_input: Mutex::default(),
            index: Mutex::default(),
            change_log: Mutex::default(),
            ended: watch::Sender::default(),
            paths,
            edge,
            firewall: Mutex::default(),
            requested: watch::channel(1).0,
            completed: watch::channel(0).0,
            table_requests: AtomicU64::new(0),
            last_error: Mutex::default(),
            errors: RepeatedErrors::default(),
            status: Mutex::default(),
            troubles: Mutex::default(),
            flows: Arc::default(),
            applied: watch::channel(0).0,
        })
    }

    /// Opens the load balancer if it is not open. The kernel takes seconds to verify its programs.
    pub(crate) fn open(&self) -> Result<()> {
        if !*self.opened.borrow() {
            let mut lb = tokio::task::block_in_place(|| Lb::open(&self.lb_config))?;
            self.plain.lock().maps = lb.take_plain();
            let map = lb.ban_map()?;
            tokio::task::block_in_place(|| self.bans.enforce_by(map));
            *self.lb.lock() = Some(lb);
            self.opened.send_replace(true);
        }
        Ok(())
    }

    /// Waits until the load balancer is open.
    async fn opened(&self) {
        // Cannot fail: `self` holds the sender.
        let _ = self.opened.subscribe().wait_for(|opened| *opened).await;
    }

    /// The last status of the `shoal net` process. The ages in idle peers are outdated.
    pub fn net_status(&self) -> NetStatus {
        self.status.lock().clone()
    }

    /// Whether the tunnel accepts AES-256-GCM, by its last status.
    pub fn accepts_aes(&self) -> bool {
        self.status.lock().accepts_aes
    }

    /// Use of the load balancer's connection table.
    pub fn flows(&self) -> Result<FlowUsage> {
        self.with_lb(|lb| lb.flows())
    }

    /// The load balancer's counters.
    pub fn counters(&self) -> Result<Counters> {
        self.with_lb(|lb| lb.counters())
    }

    /// The generation of the applied table.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Sets the address of a router at which other machines reach this node. Must be called before
    /// [`Plane::run`].
    pub fn set_public_address(&self, address: Option<IpAddr>) {
        self.desired.lock().public_address = address;
    }

    /// Sets the table that the manager sent. If the same content is applied already, only the
    /// generation changes.
    pub fn set_table(&self, generation: u64, table: &NodeTable) {
        let mut desired = self.desired.lock();
        desired.generation = generation;
        let table = &desired.with_check_results(table);
        let same = *desired.table == *table;
        if same && *self.completed.borrow() == *self.requested.borrow() {
            self.applied.send_replace(generation);
            return;
        }
        let is_for_proxies = |id| is_proxy(id) || shoal_routes::split_routed_id(id).is_some();
        if desired.table.services.changed(&table.services).into_iter().any(is_for_proxies)
            || desired.node.proxies.names.have_moved(table)
        {
            desired.node.proxies = Proxies::of(table, &desired.node.node_id);
        }
        desired.follow_service_clients(table);
        desired.table = Arc::new(table.clone());
        drop(desired);
        self.request_table_update();
    }

    /// Like [`Plane::request_update`], if only the table has changed.
    fn request_table_update(&self) {
        self.requested.send_modify(|n| {
            *n += 1;
            self.table_requests.fetch_add(1, Ordering::Relaxed);
        });
    }

    /// Starts the `shoal net` process, which creates the overlay device. Returns its status, which
    /// contains the node's public key.
    pub(crate) async fn start_net(&self) -> Result<NetStatus> {
        let update = self.net.status_update().await?;
        update.apply_to(&mut self.status.lock());
        Ok(self.net_status())
    }

    /// Removes the data plane, because the node leaves its cluster. The load balancer's programs
    /// stay loaded. If there are single containers, their veth pairs and the maps stay, too, so that
    /// their traffic continues.
    pub(crate) async fn remove(&self) {
        self.remove_proxy().await;
        self.release_routed_containers().await;
        self.remove_requests().await;
        if let Err(error) = self.remove_plain().await {
            tracing::warn!("cannot remove the paths of the trusted subnet: {error:#}");
        }
        if let Err(error) = self.remove_control_veth().await {
            tracing::warn!("cannot remove the interface {CONTROL_VETH}: {error:#}");
        }
        for task in self.attached_tasks() {
            self.detach(&task).await;
        }
        if self.has_endpoints() {
            self.net.stop().await;
            drop(self.lb.lock().take());
            return;
        }
        if let Err(error) = self.links.remove_host_veth().await {
            tracing::warn!(%error, "cannot remove the interface shoal-gate");
        }
        // Rules that stay match no packet.
        let _ = shoal_links::set_firewall_rules(None);
        let _ = shoal_links::set_egress_rule(None);
        self.net.stop().await;
        let lb = self.lb.lock().take();
        match lb.map(Lb::reset) {
            // The next data plane adopts the programs. Verifying them again would take the kernel
            // seconds, for which the next container or cluster would wait.
            Some(Ok(())) => return,
            Some(Err(error)) => {
                tracing::warn!(%error, "cannot empty the BPF maps, removing them and the programs");
            }
            None => {}
        }
        if let Err(error) = Lb::release(&self.lb_config.bpf_root) {
            tracing::warn!(%error, "cannot remove all pinned BPF programs and maps");
        }
    }

    /// Frees what another data plane of this node needs. The caller has ended the loops.
    pub(crate) fn end(&self) {
        self.requests.end();
        self.desired.lock().checks.end();
        self.plain.lock().maps = None;
        self.control_veth.send_replace(None);
        *self.ports.lock() = HostPorts::default();
        drop(self.lb.lock().take());
    }

    /// Makes [`Plane::run`] apply the desired state again.
    fn request_update(&self) {
        self.requested.send_modify(|n| *n += 1);
    }

    /// Prepares the load balancer for the next daemon, which may be of an earlier version.
    pub(crate) fn prepare_for_next_daemon(&self) {
        let prepared = self.lb.lock().as_mut().map(Lb::prepare_for_next_daemon);
        if let Some(Err(error)) = prepared {
            tracing::warn!(%error, "an earlier version could not take over open connections");
        }
    }

    fn with_lb<T>(&self, use_it: impl FnOnce(&mut Lb) -> Result<T, LbError>) -> Result<T> {
        let mut lb = self.lb.lock();
        let lb = lb.as_mut().with_context(|| match *self.opened.borrow() {
            true => "this node has left the cluster",
            false => "the load balancer's programs are being loaded, try again in some seconds",
        })?;
        Ok(use_it(lb)?)
    }

    /// Waits until the present desired state is applied.
    async fn wait_until_applied(&self) -> Result<()> {
        let mut target = 0;
        self.requested.send_modify(|n| {
            *n += 1;
            target = *n;
        });
        let mut completed = self.completed.subscribe();
        match timeout(APPLY_TIMEOUT, completed.wait_for(|completed| *completed >= target)).await {
            Ok(_) => Ok(()),
            Err(_) => bail!(
                "{}",
                self.last_error
                    .lock()
                    .as_deref()
                    .unwrap_or("the data plane was not updated in time")
            ),
        }
    }

    /// Applies the desired state whenever it changes. Never returns.
    #[boxed]
    pub async fn run(self: Arc<Self>) {
        while let Err(error) = self.open() {
            let error = format!("{error:#}");
            if self.errors.is_new("programs", &error) {
                tracing::error!(
                    "cannot load the load balancer's BPF programs; trying again: {error}"
                );
            }
            *self.last_error.lock() = Some(error);
            sleep(NET_CHECK_INTERVAL).await;
        }
        let mut requested = self.requested.subscribe();
        let (mut failed, mut ticks) = (false, 0_u64);
        let mut host = host_events::HostEvents::subscribe();
        let mut tick = next_tick(NET_CHECK_INTERVAL);
        let mut others_seen = 0;
        let mut paused_until = Instant::now();
        loop {
            if paused_until > Instant::now() && *self.completed.borrow() < *requested.borrow() {
                tracing::debug!(
                    "collecting changes of the table, because the last update was slow"
                );
                let is_local =
                    |all: &u64| all - self.table_requests.load(Ordering::Relaxed) != others_seen;
                let _ = timeout_at(paused_until, requested.wait_for(is_local)).await;
            }
            let (desired, others) = {
                let all = requested.borrow_and_update();
                (*all, *all - self.table_requests.load(Ordering::Relaxed))
            };
            if *self.completed.borrow() < desired {
                let reads_host = std::mem::replace(&mut others_seen, others) != others || failed;
                host.expect_changes();
                let began = Instant::now();
                match self.apply_desired(reads_host).await {
                    Ok(generation) => {
                        // `applied` is set first. As soon as `completed` is set,
                        // [`Plane::set_table`] may set a newer generation.
                        self.applied.send_replace(generation);
                        self.completed.send_replace(desired);
                        *self.last_error.lock() = None;
                        self.errors.clear("update");
                    }
                    Err(error) => {
                        let error = format!("{error:#}");
                        if self.errors.is_new("update", &error) {
                            tracing::error!("cannot update the data plane; trying again: {error}");
                        }
                        *self.last_error.lock() = Some(error);
                    }
                }
                failed = self.last_error.lock().is_some();
                // Reading the host takes long on any node.
                if !reads_host {
                    paused_until = Instant::now() + pace::pause_after(began.elapsed());
                }
            }
            tokio::select! {
                changed = requested.changed(), if !failed => if changed.is_err() { return },
                change = host.changed() => host.follow(&self, change).await,
                () = sleep_until(tick) => {
                    tick = next_tick(NET_CHECK_INTERVAL);
                    self.check_net().await;
                    ticks += 1;
                    if ticks % HOST_CHECK_EVERY == 0 {
                        host.check(&self).await;
                        if self.requests_error().is_some() {
                            self.balance_requests(None).await;
                        }
                    }
                    self.bans.remove_ended();
                    self.log_first_connections();
                    self.confirm_next_hops().await;
                    if !self.desired.lock().node.silent.is_empty() {
                        // By now a node may have been unresponsive for long enough to count as
                        // lost.
                        tokio::task::block_in_place(|| self.close_sockets());
                    }
                }
            }
        }
    }

    /// MTU of the overlay device, bytes. Containers have the same, or less.
    #[boxed]
    pub async fn mtu(&self) -> u32 {
        let mut completed = self.completed.subscribe();
        let _ = completed.wait_for(|n| *n > 0).await;
        self.desired.lock().node.overlay_mtu
    }

    /// Kills the `shoal net` process when it hangs, so that it is replaced. Never returns.
    #[boxed]
    pub async fn watch_net(self: Arc<Self>) {
        self.net.watch().await;
    }

    async fn check_net(&self) {
        match self.net.status_update().await {
            Ok(update) => {
                let status = &update.status;
                let mut last = self.status.lock();
                let restarted = last.pid != status.pid || last.ifindex != status.ifindex;
                update.apply_to(&mut last);
                drop(last);
                self.errors.clear("net");
                if restarted {
                    tracing::warn!("the shoal net process was started again");
                    self.request_update();
                }
            }
            Err(error) if self.errors.is_new("net", &error.to_string()) => {
                tracing::error!(%error, "no shoal net process");
            }
            Err(_) => {}
        }
    }
}

/// Returns the MTU of the overlay device for that of the uplink. WireGuard's overhead is 60 bytes
/// over IPv4 and 80 over IPv6, so 80 is enough for both.
pub(crate) fn overlay_mtu(uplink: u32) -> u32 {
    const OVERHEAD: u32 = 80;
    // IPv6 needs 1280 (RFC 8200, section 5).
    const MIN_MTU: u32 = 1280;
    // The engine's limit. InfiniBand and loopback have more.
    const MAX_MTU: u32 = 65_000;
    uplink.saturating_sub(OVERHEAD).clamp(MIN_MTU, MAX_MTU)
}

fn load(dir: &std::path::Path) -> Result<Endpoints> {
    let mut local = Endpoints::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let Some(task) = path.file_stem().and_then(|s| s.to_str()) else { continue };
        if path.extension().is_none_or(|extension| extension != "json") {
            // The file is left from an incomplete write. If there was a record before, it is
            // intact.
            fs::remove_file(&path)?;
            continue;
        }
        // If a record is damaged, the container's veth pair and namespace are removed later,
        // see [`Plane::remove_unrecorded`].
        match JsonFile::new(&path, OnDamage::Ignore).read()? {
            Some(endpoint) => drop(local.insert(task.to_owned(), endpoint)),
            None => fs::remove_file(&path)?,
        }
    }
    Ok(local)
}

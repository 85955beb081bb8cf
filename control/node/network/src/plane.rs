//! Programs the node's data plane: veth pairs of containers, the load balancer's maps, the `shoal
//! net` process.
//!
//! [`NodeState`] decides, and [`Plane::run`] executes its commands. If that task is cancelled, there are
//! no more changes or repairs, but traffic continues.
mod arriving;
mod calls;
mod checks;
mod children;
mod conntrack;
mod control_veth;
mod core;
mod drains;
mod edge;
mod egress_firewall;
mod executor;
mod firewall;
mod host_events;
mod host_links;
mod inspection;
mod inventory;
mod ipv4_servers;
mod judging;
mod nearness;
mod node_local;
mod node_ports;
mod overlay_paths;
mod plain;
mod plugins;
mod policies;
mod ports;
mod programs;
mod proxy;
mod records;
mod repairs;
mod requests;
mod routed;
mod single;
mod sleepers;
mod sweeping;
mod unresponsive;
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
pub(crate) use plugins::assigned_by_plugin;
pub use proxy::ProxyReport;
pub(crate) use proxy::launch;
pub use sleepers::SleeperWatch;

use crate::{
    Bans,
    inspect::Flows,
    ports::HostPorts,
    state::{NodeState, PlaneNode},
    supervisor::NetSupervisor,
    tables::Endpoints,
};
use anyhow::{Context, Result, bail};
use parking_lot::Mutex;
use shoal_common::{JsonFile, OnDamage, RepeatedErrors, boxed};
use shoal_lb::{Counters, FlowUsage, Lb, LbConfig, LbError};
use shoal_links::Links;
use shoal_model::NodeTable;
use shoal_net::{NetStatus, StatusUpdate};
use std::{collections::BTreeSet, fs, net::IpAddr, path::PathBuf, sync::Arc, time::Duration};
use tokio::{sync::watch, time::timeout};

/// Name of the overlay device.
pub(crate) const OVERLAY: &str = "shoal0";
/// How often the `shoal net` process is checked. Also the delay after an error.
const NET_CHECK_INTERVAL: Duration = Duration::from_secs(1);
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
    core: Arc<core::Core>,
    /// Ended and withdrawn tasks in the load balancer's present table.
    ended: watch::Sender<BTreeSet<String>>,
    /// Errors of what [`Plane::run`] repeats.
    errors: RepeatedErrors,
    /// Listeners for flows.
    pub flows: Arc<Flows>,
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
        let checks = paths.load_checks(match &node {
            PlaneNode::Member { node_id, .. } => node_id,
            PlaneNode::Alone => "",
        })?;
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
            core: Arc::new(core::Core::new(NodeState::new(node, edge, local, checks))),
            ended: watch::Sender::default(),
            paths,
            edge,
            errors: RepeatedErrors::default(),
            flows: Arc::default(),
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
    pub fn net_status(&self) -> Arc<NetStatus> {
        Arc::clone(&self.core.read().net)
    }

    /// Whether the tunnel accepts AES-256-GCM, by its last status.
    pub fn accepts_aes(&self) -> bool {
        self.net_status().accepts_aes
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
        self.core.applied()
    }

    /// Sets the address of a router at which other machines reach this node. Must be called before
    /// [`Plane::run`].
    pub fn set_public_address(&self, address: Option<IpAddr>) {
        self.core.change(|state| state.handle_public_address(address));
    }

    /// Sets the table that the manager sent. If the same content is applied already, only the
    /// generation changes.
    pub fn set_table(&self, generation: u64, table: &NodeTable) {
        self.core.change(|state| state.handle_table(generation, table));
    }

    /// Starts the `shoal net` process, which creates the overlay device. Returns its status, which
    /// contains the node's public key.
    pub(crate) async fn start_net(&self) -> Result<NetStatus> {
        self.take_net_status(self.net.status_update().await?);
        Ok(Arc::unwrap_or_clone(self.net_status()))
    }

    /// Returns whether the status is of another process or device than the last one.
    fn take_net_status(&self, update: StatusUpdate) -> bool {
        self.core.change(|state| state.handle_net(update))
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
        self.core.end_own_results();
        self.plain.lock().maps = None;
        self.control_veth.send_replace(None);
        *self.ports.lock() = HostPorts::default();
        drop(self.lb.lock().take());
    }

    /// Restores the records and pins by which the next daemon finds what this one has set up.
    pub(crate) fn prepare_for_next_daemon(&self) {
        if let Err(error) = self.restore_files() {
            tracing::warn!("the next daemon may not find all containers: {error:#}");
        }
        let prepared = self.lb.lock().as_mut().map(Lb::restore_pins);
        if let Some(Err(error)) = prepared {
            tracing::warn!(%error, "the next daemon may not find the open connections");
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
        let target = self.core.change(NodeState::request_update);
        let mut completed = self.core.completed();
        if timeout(APPLY_TIMEOUT, completed.wait_for(|completed| *completed >= target))
            .await
            .is_ok()
        {
            return Ok(());
        }
        let error = self.core.read().last_error.clone();
        bail!("{}", error.as_deref().unwrap_or("the data plane was not updated in time"))
    }

    /// MTU of the overlay device, bytes. Containers have the same, or less.
    #[boxed]
    pub async fn mtu(&self) -> u32 {
        let mut completed = self.core.completed();
        let _ = completed.wait_for(|n| *n > 0).await;
        self.core.read().node.overlay_mtu
    }

    /// Kills the `shoal net` process when it hangs, so that it is replaced. Never returns.
    #[boxed]
    pub async fn watch_net(self: Arc<Self>) {
        self.net.watch().await;
    }

    async fn check_net(&self) {
        match self.net.status_update().await {
            Ok(update) => {
                self.errors.clear("net");
                if self.take_net_status(update) {
                    tracing::warn!("the shoal net process was started again");
                }
            }
            Err(error) => {
                if self.errors.is_new("net", &error.to_string()) {
                    tracing::error!(%error, "no shoal net process");
                }
                self.core.change(|state| state.handle_net_error(error.to_string()));
            }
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

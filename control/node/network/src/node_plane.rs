//! The node's present data plane: that of its cluster, or one of its own.
//!
//! Single containers also need a data plane on a node without a cluster. It is started for the
//! first of them; only its BPF programs are loaded before. When the node joins a cluster, the
//! agent's data plane takes its place, and when the node leaves, the other way round. Each adopts
//! the containers from their records, as after a restart of the daemon, so their traffic continues.
//!
//! Tokio tasks: the loops of the node's own data plane, which end when the agent takes over, or
//! with [`NodePlane::shutdown`]. Those of the cluster's data plane belong to the agent.
mod containers;
mod host_networks;
mod relay_streams;
mod run_time;

use crate::{ArrivingAddress, Bans, Configuration, NetworkDefinition, NetworkPlugins};
use crate::{
    attachable::ClusterNetworks,
    plane::{OVERLAY, Plane, PlanePaths, launch, overlay_mtu},
    ports::{TCP, UDP},
    state::PlaneNode,
    supervisor::{NetCommand, NetSupervisor, RUNTIME},
};
use anyhow::{Context, Result, bail};
use containers::read_record;
use parking_lot::{Mutex, RwLock};
use shoal_common::{boxed, supervised};
use shoal_lb::{FlowSettings, Lb, LbConfig};
use shoal_model::{ContainerAttachment, NetAddresses};
use shoal_net::{DomainResolver, NetStatus};
use std::{
    ffi::OsString,
    fmt, fs,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::RwLockReadGuard, task::JoinSet, time::sleep};

/// MTU of Ethernet, bytes (RFC 894). The first table sets the uplink's.
pub const FIRST_MTU: u32 = 1_500;

/// How often the node looks for addresses on networks of the cluster that it does not use any more.
const FREE_INTERVAL: Duration = Duration::from_secs(30);

/// Names in the run-time directory: socket of the `shoal net` process, and network namespaces of
/// containers.
pub const NET_SOCKET: &str = "net.sock";
pub(crate) const NAMESPACES: &str = "netns";
/// The same for the records of attached containers.
const ENDPOINTS: &str = "endpoints";

/// Directories, programs and settings of a node's data plane.
#[derive(Clone, Debug)]
pub struct NodePlaneConfig {
    /// Directory of the data that survives a restart of the host.
    pub data_root: PathBuf,
    /// Run-time directory.
    pub exec_root: PathBuf,
    /// Directory in the BPF file system for pinned programs and maps.
    pub bpf_root: PathBuf,
    /// Size and timeouts of the load balancer's connection table.
    pub flows: FlowSettings,
    /// Settings for packets that enter or leave the cluster.
    pub edge: crate::EdgeConfig,
    /// cgroup v2 directory that contains all containers.
    pub cgroup: PathBuf,
    /// Whether distant TCP connections of containers and proxies switch to BBR.
    pub uses_bbr: bool,
    /// Program and first arguments of the `shoal net` process.
    pub net_program: Vec<OsString>,
    /// Resolvers for names outside the cluster. If empty, the host's own are used and followed.
    pub resolvers: Vec<SocketAddr>,
    /// Resolvers for the names of some domains.
    pub domain_resolvers: Vec<DomainResolver>,
    /// Addresses at which clients outside the cluster can resolve names.
    pub dns_listen: Vec<SocketAddr>,
    /// Addresses at which the daemon serves its API and its metrics over TCP.
    pub served: Vec<SocketAddr>,
    /// What `host-gateway` stands for. If empty, the default bridge's gateways.
    pub host_gateway: Vec<IpAddr>,
    /// Where network and IPAM plugins are found.
    pub plugins: shoal_volumes::PluginDirectories,
}

/// The node's present data plane.
pub struct NodePlane {
    config: NodePlaneConfig,
    /// The present data plane. `None` until one is needed.
    present: RwLock<Option<Arc<Plane>>>,
    /// What runs it. Locked for writing while it is replaced.
    owner: tokio::sync::RwLock<Owner>,
    /// Definitions of the node's own networks.
    networks: Mutex<Vec<NetworkDefinition>>,
    /// The node's configuration networks.
    configurations: Mutex<Vec<Configuration>>,
    /// How to reach the managers of its cluster. `None` without one.
    managers: RwLock<Option<Arc<dyn ClusterNetworks>>>,
    bans: Arc<Bans>,
    plugins: Arc<NetworkPlugins>,
}

enum Owner {
    /// The node has no data plane.
    None,
    /// The node itself, with these loops.
    Node(JoinSet<()>),
    /// The agent of its cluster.
    Agent,
    /// The node is in a cluster, but has not resumed its membership: its manager is locked, or a
    /// file is damaged. What an earlier daemon has left goes on, and must not be replaced.
    Suspended,
}

/// What the cluster determines about the data plane.
pub struct ClusterSettings<'a> {
    /// Id of this node.
    pub node_id: String,
    /// The host's own address that the overlay uses.
    pub data_path_addr: IpAddr,
    /// UDP port of the overlay.
    pub data_path_port: u16,
    /// The TCP port that it listens on for other nodes, and the one that it advertises.
    pub control_ports: [u16; 2],
    /// Directory for cluster state.
    pub state_dir: &'a Path,
    /// MTU of the uplink, bytes.
    pub uplink_mtu: u32,
}

impl fmt::Debug for NodePlane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodePlane").field("config", &self.config).finish_non_exhaustive()
    }
}

impl NodePlane {
    /// Starts nothing yet.
    pub fn new(config: NodePlaneConfig) -> NodePlane {
        let is_attached = |container: &str, network: &str| {
            // If in doubt, the container keeps what its plugins have given it.
            let Ok(record) = read_record(&config.exec_root, container) else { return true };
            record.is_some_and(|it| it.all_addresses().iter().any(|at| at.network_id == network))
        };
        let plugins = NetworkPlugins::open(&config.data_root, config.plugins.clone(), is_attached);
        NodePlane {
            plugins: Arc::new(plugins),
            bans: Arc::new(Bans::open(&config.data_root)),
            config,
            present: RwLock::default(),
            owner: tokio::sync::RwLock::new(Owner::None),
            networks: Mutex::default(),
            configurations: Mutex::default(),
            managers: RwLock::default(),
        }
    }

    /// The clients that this node keeps from all published ports.
    pub fn bans(&self) -> &Arc<Bans> {
        &self.bans
    }

    /// Starts the node's own data plane if an earlier daemon has left single containers and the
    /// node is in no cluster.
    #[boxed]
    pub async fn resume(&self) {
        let mut owner = self.owner.write().await;
        if matches!(*owner, Owner::None)
            && self.has_records()
            && let Err(error) = self.start_own(&mut owner).await
        {
            tracing::error!(
                "cannot start the data plane; connected containers keep their traffic: {error:#}"
            );
        }
    }

    /// Ends the node's own data plane. Containers, traffic and DNS continue. An agent must have
    /// ended before.
    #[boxed]
    pub async fn shutdown(&self) {
        if let Owner::Node(tasks) = &mut *self.owner.write().await {
            tasks.shutdown().await;
        }
        if let Some(plane) = &*self.present.read() {
            plane.prepare_for_next_daemon();
        }
    }

    /// Leaves the data plane of a cluster as it is until the node resumes its membership. Until then
    /// no single container can be connected, unless the host has been restarted since.
    #[boxed]
    pub async fn suspend(&self) {
        if self.has_cluster_table() {
            *self.owner.write().await = Owner::Suspended;
        }
    }

    /// The node has left a cluster without resuming its membership.
    #[boxed]
    pub async fn leave_suspended(&self) {
        let _ = fs::remove_dir_all(self.supervisor_directory());
        self.bans.forget_cluster();
        {
            let mut owner = self.owner.write().await;
            if matches!(*owner, Owner::Suspended) {
                // It adopts what the cluster's data plane has left, and so can remove it.
                match self.open_own().await {
                    Ok(plane) => {
                        self.allow_proxies(&plane);
                        plane.remove().await;
                    }
                    Err(error) => tracing::error!("cannot remove the data plane: {error:#}"),
                }
                *owner = Owner::None;
            }
        }
        self.resume().await;
    }

    /// Starts the data plane of a cluster in place of the node's own. The caller runs its loops.
    ///
    /// # Errors
    /// When the BPF programs cannot be loaded, or the `shoal net` process does not start. Then the
    /// node has its own data plane again, if it needs one.
    #[boxed]
    pub async fn join(&self, to: ClusterSettings<'_>) -> Result<(Arc<Plane>, NetStatus)> {
        let mut owner = self.owner.write().await;
        if let Owner::Node(tasks) = &mut *owner {
            tasks.shutdown().await;
        }
        *owner = Owner::None;
        match self.start_for_cluster(to).await {
            Ok((plane, status)) => {
                *owner = Owner::Agent;
                Ok((plane, status))
            }
            Err(error) => {
                if self.has_cluster_table() {
                    *owner = Owner::Suspended;
                } else if self.has_records()
                    && let Err(error) = self.start_own(&mut owner).await
                {
                    tracing::error!("cannot start the node's own data plane again: {error:#}");
                }
                Err(error)
            }
        }
    }

    async fn start_for_cluster(&self, to: ClusterSettings<'_>) -> Result<(Arc<Plane>, NetStatus)> {
        let served = Lb::serves(&self.config.bpf_root);
        let command = self.net_command(
            &to.state_dir.join("net"),
            &self.config.exec_root.join("net"),
            to.data_path_port,
            overlay_mtu(to.uplink_mtu),
        );
        let ClusterSettings { node_id, data_path_addr, control_ports: [bound, known], .. } = to;
        let own_ports = vec![(UDP, to.data_path_port), (TCP, bound), (TCP, known)];
        let node = PlaneNode::Member { node_id, data_path_addr, own_ports };
        let plane = self.open(command, node).await?;
        self.allow_proxies(&plane);
        if !served {
            // The programs are loaded now if none are attached. So a join fails at once if the host
            // lacks a requirement. If an earlier daemon's programs are attached, they stay in use
            // until [`Plane::run`] replaces them. Loading takes seconds, and the managers would
            // mark the node as down if its session started only after that.
            plane.open().inspect_err(|_| {
                // To the next attempt, what is left would look like programs that serve.
                let _ = Lb::release(&self.config.bpf_root);
            })?;
        }
        let status = plane.start_net().await.context("cannot start the overlay")?;
        Ok((plane, status))
    }

    /// Lets a data plane start and stop the HTTP proxies.
    fn allow_proxies(&self, plane: &Plane) {
        let mut proxy = launch(&self.config.exec_root, self.config.net_program.first());
        proxy.spool = Some(self.config.data_root.join("http-bodies"));
        proxy.uses_bbr = self.config.uses_bbr;
        plane.set_proxy_launch(proxy);
    }

    /// The container that has published a port on this node, as `container web`. Ports on loopback
    /// addresses do not count.
    pub fn container_with_port(&self, port: shoal_model::PortKey) -> Option<String> {
        self.present.read().as_ref()?.container_with_port(port)
    }

    /// Prepares for an address that the host is about to get. `None` while no data plane runs.
    pub fn expect_address(&self, address: IpAddr) -> Option<ArrivingAddress> {
        Some(ArrivingAddress::new(self.present.read().clone()?, address))
    }

    /// What there is to report of the host's firewall.
    pub fn firewall_health(&self) -> shoal_model::FirewallHealth {
        let present = self.present.read().clone();
        present.map_or_else(|| self.config.edge.firewall.health(), |plane| plane.firewall_health())
    }

    /// The objects of the data plane that cannot be repaired.
    pub fn unrepaired(&self) -> Vec<shoal_model::UnrepairedObject> {
        let present = self.present.read().clone();
        present.map_or_else(Vec::new, |plane| plane.unrepaired())
    }

    /// Makes the networks of the cluster available to single containers.
    pub fn set_managers(&self, managers: Arc<dyn ClusterNetworks>) {
        *self.managers.write() = Some(managers);
    }

    /// Frees the addresses of containers that were disconnected while no manager answered. Never
    /// returns.
    #[boxed]
    pub async fn free_addresses(self: Arc<Self>) {
        let detached = || {
            let present = self.present.read();
            present.as_ref().map(|plane| plane.detached_containers()).unwrap_or_default()
        };
        loop {
            sleep(FREE_INTERVAL).await;
            if detached().is_empty() {
                continue;
            }
            // Meanwhile no container is being attached.
            let _owner = self.owner.write().await;
            for container in detached() {
                if !self.disconnect(&container).await {
                    break;
                }
            }
        }
    }

    /// Informs the managers about the present networks of a container. Returns its addresses.
    async fn connect(&self, wanted: &ContainerAttachment) -> Result<Vec<NetAddresses>> {
        let managers = self.managers.read().clone();
        let managers = managers.context("this node is not part of a swarm")?;
        managers.attach(wanted).await
    }

    /// Frees the addresses of a container on networks of the cluster. Returns whether the managers
    /// have done it.
    async fn disconnect(&self, container: &str) -> bool {
        if self.managers.read().is_none() {
            return true; // with the cluster they are gone
        }
        let container = container.to_owned();
        let nothing = ContainerAttachment { container, ..ContainerAttachment::default() };
        match self.connect(&nothing).await {
            Ok(_) => true,
            Err(error) => {
                tracing::warn!(
                    container = nothing.container,
                    "the container's addresses are not free yet: {error:#}"
                );
                false
            }
        }
    }

    /// Removes the data plane of a cluster that the node has left. If single containers are
    /// connected, the node's own takes its place.
    #[boxed]
    pub async fn leave(&self, plane: &Plane) {
        let mut owner = self.owner.write().await;
        *self.managers.write() = None;
        self.bans.forget_cluster();
        plane.remove().await;
        *owner = Owner::None;
        if plane.has_endpoints()
            && let Err(error) = self.start_own(&mut owner).await
        {
            tracing::error!(
                "cannot start the node's own data plane; connected containers keep their traffic: \
                 {error:#}"
            );
        }
    }

    /// Opens the node's own data plane. It has no peers, so any UDP port will do.
    async fn open_own(&self) -> Result<Arc<Plane>> {
        let dir = self.config.exec_root.join("net-alone");
        let command = self.net_command(&dir, &dir, 0, overlay_mtu(FIRST_MTU));
        self.open(command, PlaneNode::Alone).await
    }

    async fn start_own(&self, owner: &mut Owner) -> Result<()> {
        let plane = self.open_own().await?;
        plane.start_net().await.context("cannot start the DNS servers of containers")?;
        let mut tasks = JoinSet::new();
        tasks.spawn(supervised("shoal net", Arc::clone(&plane), Plane::watch_net));
        tasks.spawn(supervised("ended connections", Arc::clone(&plane), Plane::sweep_flows));
        tasks.spawn(supervised("the data plane", plane, Plane::run));
        *owner = Owner::Node(tasks);
        Ok(())
    }

    /// Makes a data plane the present one. It adopts the containers of the one before.
    async fn open(&self, net: NetCommand, node: PlaneNode) -> Result<Arc<Plane>> {
        if let Some(before) = self.present.read().as_ref() {
            before.end();
        }
        let paths = PlanePaths {
            netns: self.config.exec_root.join(NAMESPACES),
            endpoints: self.endpoints(),
        };
        let (lb, net) = (self.lb_config(), NetSupervisor::new(net));
        if let Err(error) = shoal_lb::AnswerMaps::pin(&lb.bpf_root) {
            // Loading the programs fails, too, and names what the host lacks.
            tracing::warn!(%error, "cannot make the maps for the addresses of allowed names");
        }
        let bans = Arc::clone(&self.bans);
        let mut plane = Plane::new(paths, lb, net, node, self.config.edge, bans)?;
        plane.daemon_ports = self.daemon_ports();
        plane.plugins = Some(Arc::clone(&self.plugins));
        let plane = Arc::new(plane);
        plane.set_networks(&self.networks.lock());
        plane.set_host_gateway(&self.config.host_gateway);
        plane.set_configurations(&self.configurations.lock());
        *self.present.write() = Some(Arc::clone(&plane));
        if let Err(error) = plane.remove_unrecorded().await {
            tracing::warn!(
                "cannot remove interfaces and namespaces that an earlier daemon left incomplete: \
                 {error:#}"
            );
        }
        Ok(plane)
    }

    /// The present data plane, started if there is none. It is not replaced while the guard lives.
    async fn plane(&self) -> Result<(RwLockReadGuard<'_, Owner>, Arc<Plane>)> {
        loop {
            let owner = self.owner.read().await;
            if matches!(*owner, Owner::Suspended) {
                bail!(
                    "the networks of this node belong to its swarm, which is locked or cannot be \
                     resumed: \"docker info\" shows the reason, and \"docker swarm unlock\" \
                     unlocks it"
                );
            }
            if !matches!(*owner, Owner::None) {
                let plane = self.present.read().clone().context("no data plane runs")?;
                return Ok((owner, plane));
            }
            drop(owner);
            let mut owner = self.owner.write().await;
            if matches!(*owner, Owner::None) {
                self.start_own(&mut owner).await?;
            }
        }
    }

    fn lb_config(&self) -> LbConfig {
        let NodePlaneConfig { bpf_root, cgroup, flows, uses_bbr, .. } = self.config.clone();
        LbConfig { bpf_root, cgroup, flows, uses_bbr }
    }

    /// Where the daemon serves, by IP protocol number.
    fn daemon_ports(&self) -> Vec<(u8, SocketAddr)> {
        let names = self.config.dns_listen.iter().flat_map(|at| [(TCP, *at), (UDP, *at)]);
        self.config.served.iter().map(|at| (TCP, *at)).chain(names).collect()
    }

    /// Records of attached containers.
    fn endpoints(&self) -> PathBuf {
        self.config.exec_root.join(ENDPOINTS)
    }

    fn has_records(&self) -> bool {
        fs::read_dir(self.endpoints()).is_ok_and(|mut records| records.next().is_some())
    }

    fn net_command(&self, state: &Path, runtime: &Path, port: u16, mtu: u32) -> NetCommand {
        let NodePlaneConfig { exec_root, net_program, .. } = &self.config;
        let socket = exec_root.join(NET_SOCKET);
        let mut program = net_program.clone();
        let mut flag = |name: &str, value: &Path| {
            program.push(name.into());
            program.push(value.into());
        };
        flag("--socket", &socket);
        flag("--state", state);
        flag(RUNTIME, runtime);
        flag("--bpf-root", &self.config.bpf_root);
        flag("--device", Path::new(OVERLAY));
        flag("--port", Path::new(&port.to_string()));
        flag("--mtu", Path::new(&mtu.to_string()));
        for resolver in &self.config.resolvers {
            flag("--resolver", Path::new(&resolver.to_string()));
        }
        for resolver in &self.config.domain_resolvers {
            flag("--domain-resolver", Path::new(&resolver.to_string()));
        }
        for address in &self.config.dns_listen {
            flag("--listen", Path::new(&address.to_string()));
        }
        NetCommand { program, socket, log: exec_root.join("net.log") }
    }
}

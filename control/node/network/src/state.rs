//! Everything that a node's data plane knows and wants, and what it does next. Pure.
//!
//! ```text
//! tables, containers, check results, silent peers, notices ─ handle_* ─▶ NodeState
//!                                                                         │    ▲
//!                                                             poll_command│    │handle_outcome
//!                                                                         ▼    │
//!                                                                    one executing task
//! ```
//!
//! | module | content |
//! |---|---|
//! | `rounds` | the order of the commands |
//! | `owned` | what Shoal owns on a host, and how the kernel differs from that |
//! | `repairs` | when each difference is repaired |
//! | `containers` | attached containers, and the addresses that this node assigns |
//! | `checks` | results of readiness checks |
//! | `clients` | which clients the published ports admit |
mod checks;
mod clients;
mod commands;
mod containers;
#[cfg(test)]
mod generated;
mod owned;
mod probes;
mod readings;
mod repairs;
mod rounds;

pub(crate) use checks::CheckState;
pub(crate) use commands::{Command, Depth, Outcome, Step, Update};
pub(crate) use owned::{Flaw, Object, is_own_link};
pub(crate) use probes::ProbedPorts;
pub(crate) use readings::{AttachedLinks, HostReading, Inventory, OwnSettings, Reading};

use crate::{
    Configuration, EdgeConfig, FoundManager, NetworkDefinition,
    exits::{ExitInput, ExitTables, TaskExits},
    input::Input,
    nearness::Nearness,
    policies::TaskPolicies,
    tables::{
        BRIDGE_SUBNET, Endpoints, NodeLinks, Proxies, closed_networks, gateways, is_bridge,
        lost_addresses, with_containers, with_own_networks,
    },
    unlisted::UnlistedTasks,
};
use ipnetwork::{IpNetwork, Ipv4Network};
use shoal_decisions::traffic::Silence;
use shoal_links::HOST_VETH_ADDRESSES;
use shoal_model::{
    AssignedTask, ClientPolicy, NetAddresses, NodeTable, PortKey, TrafficTroubles, XdpProblem,
    is_proxy,
};
use shoal_net::{NetStatus, StatusUpdate};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

/// How long a node must be silent until connections to its removed backends count as lost. A
/// manager needs the same time to mark a node as down. A shorter link failure must not end
/// connections that are draining.
const LOST_AFTER: Duration = Duration::from_secs(3);

/// Attempts in a row to reach or start `shoal net`, and the last one's error.
struct NetFailure {
    error: String,
    times: u32,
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

/// The part of the status of `shoal net` that the tables depend on.
#[derive(PartialEq, Eq)]
struct NetProcess {
    pid: u32,
    ifindex: u32,
    label_key: u64,
}

impl NetProcess {
    fn of(status: &NetStatus) -> NetProcess {
        NetProcess { pid: status.pid, ifindex: status.ifindex, label_key: status.label_key }
    }
}

/// `handle_*` take input, `poll_*` give output, and fields are only read from outside.
pub(crate) struct NodeState {
    edge: EdgeConfig,
    /// Generation of the manager's table. 0: a member has none yet.
    pub(crate) generation: u64,
    /// The manager's table, with the results of readiness checks.
    pub(crate) table: Arc<NodeTable>,
    pub(crate) checks: CheckState,
    pub(crate) local: Endpoints,
    pub(crate) node: NodeLinks,
    /// The last status of the `shoal net` process.
    pub(crate) net: Arc<NetStatus>,
    /// Why there is no such process.
    net_failure: Option<NetFailure>,
    /// Index of the device for plain packets, while there is one.
    plain_ifindex: Option<u32>,
    /// See [`crate::ArrivingAddress`].
    pub(crate) arriving: BTreeSet<IpAddr>,
    /// The host's own address that the overlay uses. `None` without a cluster.
    pub(crate) data_path_addr: Option<IpAddr>,
    /// The address that other nodes know in its place, if a router translates it.
    pub(crate) public_address: Option<IpAddr>,
    pub(crate) uplink: Option<String>,
    /// Why the XDP program does not run in the uplink's driver.
    pub(crate) xdp_problem: Option<XdpProblem>,
    /// The node's address on the uplink.
    pub(crate) uplink_address: Option<IpAddr>,
    /// When each silent peer fell silent, by its public key.
    silent_since: BTreeMap<String, Instant>,
    /// Addresses of the lost tasks.
    pub(crate) lost_addresses: BTreeSet<IpAddr>,
    /// Subnet of the node's own bridge.
    pub(crate) bridge: Ipv4Network,
    /// What the operator has chosen for `host-gateway`.
    pub(crate) host_gateway: Vec<IpAddr>,
    /// The host's addresses on the node's own networks, with the subnets' prefixes.
    pub(crate) gateways: BTreeSet<IpNetwork>,
    /// Addresses that this node has assigned, by the id of the task or single container. An address
    /// is here before its container is in `local`.
    assigned: BTreeMap<String, Vec<NetAddresses>>,
    /// This node's configuration networks.
    pub(crate) configurations: Vec<Configuration>,
    /// The lists of clients of this node's tasks, by their ids.
    task_clients: BTreeMap<String, ClientPolicy>,
    /// The table's services that have ports in the routing mesh, by their ids.
    service_clients: BTreeMap<String, ClientPolicy>,
    /// What this node's tasks may reach outside the cluster.
    pub(crate) policies: TaskPolicies,
    /// Where their outbound traffic leaves.
    exits: TaskExits,
    unlisted: UnlistedTasks,
    /// Rises with each change that the tables must follow.
    pub(crate) version: u64,
    /// The last version that is in force. 0: none yet.
    pub(crate) completed: u64,
    /// The last generation that is in force, which is reported to the manager.
    pub(crate) applied_generation: u64,
    /// What the load balancer's present table was built from.
    pub(crate) applied: Option<Input>,
    /// Why the last update failed.
    pub(crate) last_error: Option<String>,
    /// What the judge has found in its last round.
    pub(crate) troubles: TrafficTroubles,
    pub(crate) firewall: probes::FirewallProbes,
    agenda: rounds::Agenda,
    repairs: repairs::Repairs,
}

impl NodeState {
    /// `local` has the containers that an earlier daemon attached.
    pub(crate) fn new(
        node: PlaneNode,
        edge: EdgeConfig,
        local: Endpoints,
        checks: CheckState,
    ) -> NodeState {
        let (node, data_path_addr) = match node {
            PlaneNode::Member { node_id, data_path_addr, own_ports } => {
                (NodeLinks { node_id, own_ports, ..NodeLinks::default() }, Some(data_path_addr))
            }
            PlaneNode::Alone => (NodeLinks::default(), None),
        };
        NodeState {
            edge,
            // The table of a node without a cluster is empty, and complete.
            generation: u64::from(data_path_addr.is_none()),
            table: Arc::default(),
            checks,
            // Addresses on the cluster's networks are among them, which does no harm.
            assigned: local.iter().map(|(id, own)| (id.clone(), own.all_addresses())).collect(),
            local,
            node,
            net: Arc::default(),
            net_failure: None,
            plain_ifindex: None,
            arriving: BTreeSet::new(),
            data_path_addr,
            public_address: None,
            uplink: None,
            xdp_problem: None,
            uplink_address: None,
            silent_since: BTreeMap::new(),
            lost_addresses: BTreeSet::new(),
            bridge: BRIDGE_SUBNET,
            host_gateway: Vec::new(),
            gateways: BTreeSet::new(),
            configurations: Vec::new(),
            task_clients: BTreeMap::new(),
            service_clients: BTreeMap::new(),
            policies: TaskPolicies::default(),
            exits: TaskExits::default(),
            unlisted: UnlistedTasks::default(),
            version: 1,
            completed: 0,
            applied_generation: 0,
            applied: None,
            last_error: None,
            troubles: TrafficTroubles::default(),
            firewall: probes::FirewallProbes::default(),
            agenda: rounds::Agenda::default(),
            repairs: repairs::Repairs::default(),
        }
    }

    /// If the same content is applied already, only the generation changes.
    pub(crate) fn handle_table(&mut self, generation: u64, table: &NodeTable) {
        let had_table = self.generation != 0;
        self.generation = generation;
        let table = self.checks.handle_table(table, &self.node.node_id);
        if had_table && *self.table == table && self.completed == self.version {
            self.applied_generation = generation;
            return;
        }
        let is_for_proxies = |id| is_proxy(id) || shoal_routes::split_routed_id(id).is_some();
        if self.table.services.changed(&table.services).into_iter().any(is_for_proxies)
            || self.node.proxies.names.have_moved(&table)
        {
            self.node.proxies = Proxies::of(&table, &self.node.node_id);
        }
        self.follow_service_clients(&table);
        self.table = Arc::new(table);
        self.request_tables();
    }

    /// Takes the policies of the tasks' services, which must come before a task is attached.
    pub(crate) fn handle_task_policies(&mut self, tasks: &[AssignedTask]) {
        let callers_changed = self.unlisted.follow(tasks, &self.local);
        let exits_changed = self.exits.follow(tasks, &self.local);
        if self.policies.follow(tasks, &self.local) || callers_changed || exits_changed {
            self.request_update();
        }
    }

    /// Takes the definitions of this node's own networks. They are needed for the host's addresses,
    /// and the bridge's for tasks. Single containers bring theirs with them.
    pub(crate) fn handle_networks(&mut self, networks: &[NetworkDefinition]) {
        let gateways = gateways(networks);
        let closed = closed_networks(networks);
        let bridge = networks.iter().find(|network| is_bridge(network));
        if let Some(bridge) = bridge {
            self.bridge = bridge.subnet;
        }
        if self.gateways != gateways
            || self.node.closed != closed
            || self.node.bridge.as_ref() != bridge
        {
            self.node.closed = closed;
            self.gateways = gateways;
            self.node.bridge = bridge.cloned();
            self.request_update();
        }
    }

    pub(crate) fn handle_configurations(&mut self, configurations: &[Configuration]) {
        self.configurations = configurations.to_vec();
    }

    pub(crate) fn handle_host_gateway(&mut self, addresses: &[IpAddr]) {
        self.host_gateway = addresses.to_vec();
    }

    pub(crate) fn handle_public_address(&mut self, address: Option<IpAddr>) {
        self.public_address = address;
    }

    pub(crate) fn handle_arriving(&mut self, address: IpAddr) {
        self.arriving.insert(address);
    }

    /// The host has the address now, or will not get it.
    pub(crate) fn handle_arrived(&mut self, address: IpAddr) {
        self.arriving.remove(&address);
        self.request_update();
    }

    pub(crate) fn handle_found_manager(&mut self, found: Option<FoundManager>) {
        if self.node.found_manager != found {
            tracing::debug!(?found, "the overlay's other address for a manager has changed");
            self.node.found_manager = found;
            self.request_tables();
        }
    }

    pub(crate) fn handle_nearness(&mut self, nearness: Nearness) {
        if self.node.nearness != nearness {
            tracing::debug!(?nearness, "the round trips or the spilling services have changed");
            self.node.nearness = nearness;
            self.request_update();
        }
    }

    /// Takes the index of the veth for calls between nodes. 0: there is none.
    pub(crate) fn handle_control_veth(&mut self, ifindex: u32) {
        if std::mem::replace(&mut self.node.control_ifindex, ifindex) != ifindex {
            self.request_update();
        }
    }

    pub(crate) fn handle_xdp_problem(&mut self, problem: Option<XdpProblem>) {
        self.xdp_problem = problem;
    }

    pub(crate) fn handle_plain_device(&mut self, ifindex: Option<u32>) {
        self.plain_ifindex = ifindex;
    }

    /// `shoal net` does not answer, and cannot be started.
    pub(crate) fn handle_net_error(&mut self, error: String) {
        let times = self.net_failure.as_ref().map_or(1, |last| last.times.saturating_add(1));
        self.net_failure = Some(NetFailure { error, times });
    }

    /// Returns whether this is another process or device than before.
    pub(crate) fn handle_net(&mut self, update: StatusUpdate) -> bool {
        self.net_failure = None;
        let before = NetProcess::of(&self.net);
        update.apply_to(Arc::make_mut(&mut self.net));
        let net = NetProcess::of(&self.net);
        if before != net {
            self.agenda.retry_now();
            self.request_update();
        }
        before.pid != net.pid || before.ifindex != net.ifindex
    }

    pub(crate) fn handle_troubles(&mut self, troubles: TrafficTroubles) {
        self.troubles = troubles;
    }

    /// Takes the public keys of all peers that do not respond.
    pub(crate) fn handle_silent_peers(&mut self, keys: &BTreeSet<String>, now: Instant) {
        self.silent_since.retain(|key, _| keys.contains(key));
        for key in keys {
            self.silent_since.entry(key.clone()).or_insert(now);
        }
        self.update_silence(now);
        self.request_tables();
    }

    /// Returns the node ids of the peers that do not respond.
    pub(crate) fn silent_peers(&self) -> BTreeSet<String> {
        let peers = self.table.peers.iter();
        let silent = peers.filter(|peer| self.silent_since.contains_key(&peer.public_key));
        silent.map(|peer| peer.node_id.clone()).collect()
    }

    /// Returns the public keys of the peers that run the tasks with these ids, unless they are silent.
    pub(crate) fn responsive_peers_of(&self, tasks: &BTreeSet<&str>) -> BTreeSet<String> {
        if tasks.is_empty() {
            return BTreeSet::new();
        }
        let all = self.table.services.iter().flat_map(|service| &service.tasks);
        let wanted = all.filter(|task| tasks.contains(task.id.as_str()));
        let nodes = BTreeSet::from_iter(wanted.map(|task| &task.node_id));
        let peers = self.table.peers.iter().filter(|peer| nodes.contains(&peer.node_id));
        let keys = peers.map(|peer| peer.public_key.clone());
        keys.filter(|key| !self.silent_since.contains_key(key)).collect()
    }

    /// Call this every second.
    pub(crate) fn handle_tick(&mut self, now: Instant) {
        // A longer silence alone is not worth rewriting the tables.
        if !self.silent_since.is_empty() && self.update_silence(now) {
            self.request_tables();
        }
        self.agenda.handle_tick();
    }

    /// Returns whether other tasks are lost than before.
    fn update_silence(&mut self, now: Instant) -> bool {
        let silence = |since: &Instant| {
            if now.duration_since(*since) >= LOST_AFTER { Silence::Lasting } else { Silence::Brief }
        };
        let all = self.silent_since.iter();
        self.node.silent = all.map(|(key, since)| (key.clone(), silence(since))).collect();
        let lost = lost_addresses(&self.table, &self.node);
        std::mem::replace(&mut self.lost_addresses, lost) != self.lost_addresses
    }

    /// The manager's table with this node's own networks and single containers, for names.
    pub(crate) fn named_table(&self) -> Arc<NodeTable> {
        let table = with_own_networks(&self.table, &self.local);
        let mut table = with_containers(&table, &self.local, &self.node.node_id);
        self.policies.name_in(&mut table, &self.local, &self.node.node_id);
        table
    }

    pub(crate) fn exit_tables(&self) -> ExitTables {
        let NodeState { table, node, local, .. } = self;
        self.exits.tables(ExitInput { has_table: self.generation != 0, table, node, local })
    }

    pub(crate) fn table_with_unlisted(&self) -> Arc<NodeTable> {
        self.unlisted.added_to(&self.table, &self.local)
    }

    /// An address at which containers and other machines reach this host. For containers any
    /// address works, except a loopback address.
    pub(crate) fn host_address(&self) -> Option<IpAddr> {
        let others = self.node.addresses.iter().copied();
        // They differ only if the host has lost the address that other nodes know.
        let first = self.uplink_address.into_iter().chain(self.data_path_addr);
        // A loopback address would be the container's own. The host veth's addresses are containers'.
        first.chain(others).find(|a| !a.is_loopback() && !HOST_VETH_ADDRESSES.contains(a))
    }

    /// Whether the host has lost the address that the other nodes know, and another one is used. A
    /// cluster of one node may have a loopback address, which no host loses.
    pub(crate) fn has_lost_address(&self) -> bool {
        let both = self.data_path_addr.zip(self.uplink_address);
        both.is_some_and(|(known, used)| known != used && !known.is_loopback())
    }
}

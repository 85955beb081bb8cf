//! Builds the tables of the load balancer and of the `shoal net` process. Their input is the
//! manager's table and the containers that are attached on this node. Pure.
mod closed;
mod found_manager;
mod holders;
mod mesh;
mod node_local;
mod proxied;
mod proxies;
mod proxy_names;
mod requests;
mod segments;
mod single;
mod states;

#[cfg(test)]
pub(crate) mod tests;

pub(crate) use closed::closed_networks;
pub use found_manager::FoundManager;
pub(crate) use mesh::ingress_of;
pub(crate) use node_local::{task_children, task_veth_ifname, without_node_local};
pub(crate) use proxies::{Proxies, backends, own_containers};
pub(crate) use requests::{Requests, callers, requests};
pub(crate) use segments::segments;
pub(crate) use single::{
    CONTAINER_IFNAME, ChildInterface, SingleContainer, assign, describe, gateways, is_bridge,
    is_used, link_local_endpoints, network_key, with_containers, with_own_networks,
};
pub(crate) use states::{lost_addresses, task_states};

use crate::{ContainerLink, NetworkDefinition, PortBinding};
use crate::{
    direct::direct,
    names::{add_scopes, is_private, name_table, public_ports, publish},
    nearness::{Here, Nearness},
    own_networks::subnets,
    ports::on_node,
    services::Translator,
};
use ipnetwork::{IpNetwork, Ipv4Network};
use serde::{Deserialize, Serialize};
use shoal_decisions::traffic::{GroupId, Silence, TrafficState, groups};
use shoal_dns::{NamedPort, PublicZone};
use shoal_lb::{
    Caller, EndpointEntry, HostPortEntry, IngressTaskEntry, LbTable, LocalVeth, MasqueradeSettings,
    NodeSettings, PortEntry, Protocol, Subnet,
};
use shoal_links::{Attachment, Reach};
use shoal_model::{
    NetAddresses, NodeTable, PortKey, TableNetwork, TablePeer, TableService, TableTask,
};
use shoal_net::{NetEndpoint, NetPeer, NetTable, PeerPaths};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::Arc,
};

/// Network id of the node's own bridge, for tasks without networks and for single containers. Ids
/// of other networks are longer.
pub(crate) const BRIDGE: &str = "bridge";
/// Docker's default for its bridge.
pub(crate) const BRIDGE_SUBNET: Ipv4Network =
    match Ipv4Network::new_checked(Ipv4Addr::new(172, 17, 0, 0), 16) {
        Some(subnet) => subnet,
        None => panic!("16 is a length of a prefix"),
    };

/// A container's veth pair and addresses. Saved on disk, so that a restarted daemon adopts the
/// container.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct LocalEndpoint {
    pub(crate) netns: PathBuf,
    pub(crate) netns_cookie: u64,
    pub(crate) host_ifname: String,
    pub(crate) ifindex: u32,
    pub(crate) mac: [u8; 6],
    pub(crate) host_mac: [u8; 6],
    pub(crate) networks: Vec<NetAddresses>,
    /// The container's ports that are published on this node, with the numbers chosen.
    #[serde(default)]
    pub(crate) ports: Vec<PortBinding>,
    /// Source addresses of its default routes, at most one of each family. Packets to other
    /// networks have this source, unless the container's process binds to another address.
    #[serde(default)]
    pub(crate) outside: Vec<IpAddr>,
    /// The addresses and routes of its veth, from which a lost veth pair is made again. Releases up to
    /// 0.6.0 did not record them.
    #[serde(default)]
    pub(crate) attachments: Option<Vec<Attachment>>,
    /// MTU of both veths, bytes.
    #[serde(default)]
    pub(crate) mtu: u32,
    /// Smallest MTU that one of its networks sets. It caps the overlay's.
    #[serde(default)]
    pub(crate) max_mtu: Option<u32>,
    /// Resolvers of the service for names outside the cluster.
    #[serde(default)]
    pub(crate) resolvers: Vec<IpAddr>,
    /// `false` once the container has ended. The veth pair stays for a moment to refuse packets in
    /// flight.
    pub(crate) serving: bool,
    /// Set if a client has created the container. `None`: it is a task's.
    #[serde(default)]
    pub(crate) container: Option<SingleContainer>,
    /// A task's interfaces on interfaces of the host. A single container has them in `container`.
    #[serde(default)]
    pub(crate) children: Vec<ChildInterface>,
}

impl LocalEndpoint {
    /// The networks of a single container, or the node-local ones of a task.
    pub(crate) fn definitions(&self) -> Vec<NetworkDefinition> {
        let of_task = || self.children.iter().map(|child| child.network.clone()).collect();
        self.container.as_ref().map_or_else(of_task, SingleContainer::all_networks)
    }

    /// Its interfaces on interfaces of the host.
    pub(crate) fn children(&self) -> &[ChildInterface] {
        match &self.container {
            Some(container) => &container.children,
            None => &self.children,
        }
    }

    /// The addresses of all its interfaces.
    pub(crate) fn all_addresses(&self) -> Vec<NetAddresses> {
        let of_children = self.children().iter().map(|child| &child.at);
        self.networks.iter().chain(of_children).cloned().collect()
    }
}

/// Links and addresses of this node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct NodeLinks {
    pub(crate) node_id: String,
    pub(crate) found_manager: Option<FoundManager>,
    pub(crate) overlay_ifindex: u32,
    /// The Ethernet link on which the node's own packets to published ports arrive.
    pub(crate) uplink_ifindex: u32,
    /// The uplink itself, which may have no Ethernet headers.
    pub(crate) outer_ifindex: u32,
    /// Index of the veth for calls between nodes; 0: there is none.
    pub(crate) control_ifindex: u32,
    pub(crate) overlay_mtu: u32,
    /// 0 until the host has been read.
    pub(crate) uplink_mtu: u32,
    pub(crate) label_key: u64,
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) masquerade: Option<MasqueradeSettings>,
    /// The host's addresses on the node's own networks to which it has a route, with the subnets'
    /// prefixes.
    pub(crate) gateways: BTreeSet<IpNetwork>,
    /// The default bridge.
    pub(crate) bridge: Option<NetworkDefinition>,
    /// The ports at which it listens for other nodes.
    pub(crate) own_ports: Vec<PortKey>,
    /// The target ports of local tasks' host ports whose servers listen only on IPv4, by task.
    pub(crate) ipv4_only: BTreeMap<String, BTreeSet<PortKey>>,
    /// Its own networks whose containers must not reach each other.
    pub(crate) closed: BTreeSet<String>,
    /// The HTTP proxies of the present table.
    pub(crate) proxies: Proxies,
    pub(crate) nearness: Nearness,
    /// The peers that do not respond, by their public keys.
    pub(crate) silent: BTreeMap<String, Silence>,
}

/// Local endpoints by the id of the task or of the single container.
pub(crate) type Endpoints = BTreeMap<String, LocalEndpoint>;

/// The load balancer's table.
pub(crate) fn lb_table(table: &NodeTable, node: &NodeLinks, local: &Endpoints) -> LbTable {
    let ingress = table.networks.iter().find(|n| n.ingress);
    let here = Here::new(table, node, local);
    let mut lb = LbTable {
        node: NodeSettings {
            overlay: table.overlay,
            overlay_ifindex: node.overlay_ifindex,
            control_ifindex: node.control_ifindex,
            uplink_ifindex: node.uplink_ifindex,
            overlay_mtu: node.overlay_mtu,
            label_key: node.label_key,
            addresses: node.addresses.clone(),
            masquerade: node.masquerade.clone(),
        },
        subnets: subnets(table),
        segments: segments(table, node, local),
        direct: direct(table),
        ..LbTable::default()
    };
    let holders = holders::Holders::of(table, &node.node_id, local);
    for (task, endpoint) in local {
        if !endpoint.networks.is_empty() && outbound(table, &endpoint.networks).is_empty() {
            let (netns_cookie, network) = (endpoint.netns_cookie, shoal_lb::INTERNAL.to_owned());
            lb.callers.push(Caller { netns_cookie, network, task: task.clone() });
        }
        for at in &endpoint.networks {
            lb.callers.push(Caller {
                netns_cookie: endpoint.netns_cookie,
                network: at.network_id.clone(),
                task: task.clone(),
            });
            if !holders.holds(task, at.v4) {
                continue;
            }
            lb.endpoints.extend(addresses(at).map(|address| EndpointEntry {
                address,
                network: at.network_id.clone(),
                task: Some(task.clone()),
                local: Some(local_veth(table, node, endpoint, at, address)),
            }));
        }
    }
    lb.endpoints.extend(link_local_endpoints(local));
    let networks: BTreeSet<&str> = table.networks.iter().map(|n| n.id.as_str()).collect();
    let remote = |task: &&TableTask| task.node_id != node.node_id && !local.contains_key(&task.id);
    for task in table.services.iter().flat_map(|s| here.states.of(s).tasks()).filter(remote) {
        for at in task.networks.iter().filter(|at| networks.contains(at.network_id.as_str())) {
            lb.endpoints.extend(addresses(at).map(|address| EndpointEntry {
                address,
                network: at.network_id.clone(),
                task: Some(task.id.clone()),
                local: None,
            }));
        }
    }
    if let Some(ingress) = ingress {
        lb.endpoints.extend(table.peers.iter().map(|peer| EndpointEntry {
            address: peer.overlay.into(),
            network: ingress.id.clone(),
            task: None,
            local: None,
        }));
    }
    let peers: BTreeMap<&str, Ipv4Addr> =
        table.peers.iter().map(|peer| (peer.node_id.as_str(), peer.overlay)).collect();
    if let Some(ingress) = ingress {
        for service in &table.services {
            add_ingress_tasks(&mut lb, &peers, ingress, service, &here, local);
        }
    }
    let translator = Translator::new(table, &here, &lb);
    for service in &table.services {
        translator.add_vips(&mut lb, service);
        let withdrawn = here.states.of(service).tasks().filter(|task| task.admission.is_withdrawn);
        lb.withdrawn.extend(withdrawn.map(|task| task.id.clone()));
        if ingress.is_some() && service.has_ports() {
            add_ports(&mut lb, service, &translator.port_keys(service).into(), node);
        }
    }
    lb.host_ports = host_ports(table, node, local);
    lb.host_ports.retain(|port| port.v4.is_none_or(|address| holders.holds(&port.task, address)));
    proxies::add(&mut lb, &node.proxies, local);
    // The managers prevent such conflicts for tasks, but do not know the ports of single
    // containers. Those are refused a port of the mesh, so one that has it was there first.
    let of_mesh: BTreeSet<_> = lb.ports.iter().map(|p| (p.protocol, p.published)).collect();
    let mut taken = BTreeSet::new();
    lb.host_ports.retain(|port| {
        let is_single = local.get(&port.task).is_some_and(|endpoint| endpoint.container.is_some());
        (is_single || !of_mesh.contains(&(port.protocol, port.published)))
            && taken.insert((port.protocol, port.published, port.address))
    });
    closed::separate_containers(&mut lb, &node.closed);
    mesh::spare_own_ports(&mut lb, &node.own_ports);
    if let Some(ingress) = ingress {
        mesh::separate_services(&mut lb, table, &ingress.id);
    }
    lb
}

/// A container's veth pair, with the rights of its address on a network.
fn local_veth(
    table: &NodeTable,
    node: &NodeLinks,
    endpoint: &LocalEndpoint,
    at: &NetAddresses,
    address: IpAddr,
) -> LocalVeth {
    let LocalEndpoint { ifindex, mac, host_mac, .. } = *endpoint;
    let outbound = outbound(table, &endpoint.networks).contains(at.network_id.as_str());
    // Tasks are left out, since their services may have policies.
    let host_route =
        endpoint.container.is_some() && node.gateways.iter().any(|net| net.contains(address));
    LocalVeth { ifindex, mac, host_mac, outbound, host_route }
}

/// Ports published on this node. They lead to an address of the container on a network that is not
/// internal. A container without such a network is not reachable.
fn host_ports(table: &NodeTable, node: &NodeLinks, local: &Endpoints) -> Vec<HostPortEntry> {
    let mut ports = Vec::new();
    for (task, endpoint) in local.iter().filter(|(_, endpoint)| endpoint.serving) {
        let open = outbound(table, &endpoint.networks);
        let at = || endpoint.networks.iter().filter(|at| open.contains(at.network_id.as_str()));
        let (v4, v6) = (at().map(|at| at.v4).next(), at().find_map(|at| at.v6));
        if v4.is_none() {
            continue;
        }
        let ipv4_only = node.ipv4_only.get(task);
        ports.extend(endpoint.ports.iter().filter_map(|port| {
            let target = (port.protocol, port.target);
            // The programs apply client lists to relayed clients only for a port on all addresses.
            let is_relayed =
                port.host_ip.is_none() && ipv4_only.is_some_and(|all| all.contains(&target));
            let v6 = if is_relayed { None } else { v6 };
            Some(HostPortEntry {
                protocol: protocol(port.protocol)?,
                published: port.published,
                address: match port.host_ip {
                    Some(IpAddr::V6(on)) if v6.is_none() => Some(crate::ports::stand_in(on).into()),
                    address => address,
                },
                target: port.target,
                task: task.clone(),
                v4,
                v6,
            })
        }));
    }
    ports
}

fn protocol(number: u8) -> Option<Protocol> {
    match number {
        6 => Some(Protocol::Tcp),
        17 => Some(Protocol::Udp),
        _ => None,
    }
}

/// The networks from which a container may leave the cluster: those that are not internal. The
/// ingress network counts only if the container has no other network, or one that is not internal.
fn outbound<'a>(table: &NodeTable, own: &'a [NetAddresses]) -> BTreeSet<&'a str> {
    let of = |at: &NetAddresses| table.networks.iter().find(|n| n.id == at.network_id);
    let is_mesh = |at: &NetAddresses| of(at).is_some_and(|n| n.ingress);
    // If the network was removed while the task is stopping, the task may not leave the cluster
    // from it.
    let leads_out = |at: &NetAddresses| match of(at) {
        Some(network) => !network.internal,
        None => at.network_id == BRIDGE,
    };
    let mut others = own.iter().filter(|at| !is_mesh(at)).peekable();
    let closed = others.peek().is_some() && !others.any(leads_out);
    let open = |at: &&NetAddresses| if is_mesh(at) { !closed } else { leads_out(at) };
    own.iter().filter(open).map(|at| at.network_id.as_str()).collect()
}

fn subnets(table: &NodeTable) -> Vec<Subnet> {
    let own = table.networks.iter().flat_map(|network| {
        let v6 = network.subnet6.map(IpNetwork::V6);
        std::iter::once(IpNetwork::V4(network.subnet)).chain(v6)
    });
    let all = own.chain(table.networks.iter().flat_map(|n| n.overlays.iter().copied()));
    let all: BTreeSet<Subnet> = all.map(|net| (net.network(), net.prefix())).collect();
    all.into_iter().collect()
}

/// Adds the tasks of a service that the routing mesh may send clients to.
fn add_ingress_tasks(
    lb: &mut LbTable,
    peers: &BTreeMap<&str, Ipv4Addr>,
    ingress: &TableNetwork,
    service: &TableService,
    view: &Here<'_>,
    local: &Endpoints,
) {
    let serves_others = service.options.canary.is_some() || service.options.group().is_some();
    if !service.has_ports() && !serves_others {
        return;
    }
    for task in view.states.of(service).tasks() {
        let at = task.networks.iter().find(|at| at.network_id == ingress.id);
        let Some(at) = at else { continue };
        let here = task.node_id == view.node.node_id;
        let peer = peers.get(task.node_id.as_str()).copied();
        if !here && peer.is_none() || here && !local.contains_key(&task.id) {
            continue;
        }
        let key = host_part(ingress.subnet, at.v4);
        // A UDP server answers from the source address of its default route. If the task has
        // another network besides `ingress`, that address is on the other network. So clients'
        // packets are sent to that address. Other nodes use these entries only to know which
        // families the task has.
        let outside = local.get(&task.id).map(|endpoint| endpoint.outside.as_slice());
        let mut outside = outside.unwrap_or_default().iter();
        let v4 = outside.clone().find_map(|address| match address {
            IpAddr::V4(v4) => Some(*v4),
            IpAddr::V6(_) => None,
        });
        let v6 = outside.find_map(|address| match address {
            IpAddr::V6(v6) => Some(*v6),
            IpAddr::V4(_) => None,
        });
        lb.ingress_tasks.push(IngressTaskEntry {
            key,
            task: task.id.clone(),
            node: if here { None } else { peer },
            v4: v4.unwrap_or(at.v4),
            v6: at.v6.map(|own| v6.unwrap_or(own)),
        });
    }
}

fn add_ports(lb: &mut LbTable, service: &TableService, tasks: &Arc<[u32]>, node: &NodeLinks) {
    let bound = service.options.bound.iter();
    let bound =
        bound.map(|at| (&at.ports, Some(Arc::from(on_node(&at.addresses, &node.addresses)))));
    for (ports, addresses) in std::iter::once((&service.ports, None)).chain(bound) {
        lb.ports.extend(ports.iter().filter_map(|port| {
            Some(PortEntry {
                protocol: protocol(port.protocol)?,
                published: port.published,
                target: port.target,
                service: service.id.clone(),
                tasks: Arc::clone(tasks),
                addresses: addresses.clone(),
            })
        }));
    }
}

/// The `shoal net` process's table, without policies and the names for clients outside ([`public_zone`]).
pub(crate) fn net_table(
    generation: u64,
    table: &NodeTable,
    node: &NodeLinks,
    local: &Endpoints,
) -> NetTable {
    let ingress = table.networks.iter().find(|n| n.ingress).map(|n| n.id.as_str());
    let states = task_states(table, node, local);
    let mut names = name_table(table, &states);
    let mut scopes = add_scopes(&mut names, table, &states, local);
    let mut service_names = BTreeMap::new();
    for service in &table.services {
        for task in service.tasks.iter().filter(|task| local.contains_key(&task.id)) {
            service_names.insert(&task.id, service.name.clone());
        }
    }
    let endpoints = local.iter().map(|(task, endpoint)| {
        let scopes = scopes.remove(task.as_str()).unwrap_or_default();
        let networks = endpoint.all_addresses().into_iter().map(|at| at.network_id);
        let networks = networks.filter(|n| Some(n.as_str()) != ingress);
        // The first network has the names of its links.
        let own = links(endpoint).next().map(|_| task.clone());
        let by_child = endpoint.children().iter().any(|child| !child.network.internal);
        NetEndpoint {
            task: task.clone(),
            service: service_names.remove(task).unwrap_or_default(),
            netns: endpoint.netns.clone(),
            netns_cookie: endpoint.netns_cookie,
            networks: own.into_iter().chain(scopes).chain(networks).collect(),
            resolvers: endpoint.resolvers.clone(),
            outbound: by_child || !outbound(table, &endpoint.networks).is_empty(),
        }
    });
    let contested = contested_addresses(table);
    let peers = table.peers.iter().map(|peer| NetPeer {
        hostname: peer.hostname.clone(),
        public_key: peer.public_key.clone(),
        endpoint: peer.endpoint,
        allowed_ips: peer
            .allowed_ips
            .iter()
            .copied()
            .filter(|ip| !contested.contains(ip))
            .collect(),
        overlay: Some(peer.overlay),
        accepts_aes: peer.accepts_aes,
        paths: peer_paths(peer),
    });
    for (id, endpoint) in local {
        for (network, link) in links(endpoint) {
            names.add_link(id, network, &link.container, &link.alias);
        }
    }
    NetTable {
        generation,
        addresses: table.overlay.map(IpAddr::V4).into_iter().collect(),
        mtu: node.overlay_mtu,
        uplink_mtu: (node.uplink_mtu > 0).then_some(node.uplink_mtu),
        peers: peers.collect(),
        names,
        zone: PublicZone::default(),
        endpoints: endpoints.collect(),
        policies: Vec::new(),
        no_relay: table.no_relay,
    }
}

/// The addresses that several peers have. The tunnel would reject all peers because of one.
fn contested_addresses(table: &NodeTable) -> BTreeSet<IpNetwork> {
    let mut owners = HashMap::new();
    let mut contested = BTreeSet::new();
    for peer in &table.peers {
        let addresses = peer.allowed_ips.iter().copied();
        contested.extend(
            addresses.filter(|ip| *owners.entry(*ip).or_insert(&peer.node_id) != &peer.node_id),
        );
    }
    contested
}

fn peer_paths(peer: &TablePeer) -> PeerPaths {
    let endpoints = [&peer.endpoint].into_iter().chain(&peer.other_endpoints);
    let control = endpoints.filter_map(|at| Some(SocketAddr::new(at.ip(), peer.control_port?)));
    PeerPaths {
        other_endpoints: peer.other_endpoints.clone(),
        control_addresses: control.collect(),
        no_relay: peer.no_relay,
    }
}

/// The links of a container, each with the id of its network. Only single containers have any.
pub(crate) fn links(endpoint: &LocalEndpoint) -> impl Iterator<Item = &(String, ContainerLink)> {
    endpoint.container.iter().flat_map(|container| &container.links)
}

/// The names for clients outside the cluster. They lead to the nodes where tasks serve. `own` is
/// this node's address for such clients.
pub(crate) fn public_zone(
    table: &NodeTable,
    node: &NodeLinks,
    own: Option<IpAddr>,
    local: &Endpoints,
) -> PublicZone {
    let mut zone = PublicZone::default();
    let peers: BTreeMap<&str, IpAddr> =
        table.peers.iter().map(|peer| (peer.node_id.as_str(), peer.endpoint.ip())).collect();
    let groups = groups(table);
    let states = task_states(table, node, local);
    for service in table.services.iter().filter(|service| public_ports(service).next().is_some()) {
        let group = GroupId::of(service).and_then(|group| groups.get(&group));
        let members = group.into_iter().flat_map(|group| &group.members).copied().chain([service]);
        let serving =
            members.flat_map(|member| states.of(member).with_state(TrafficState::Serving));
        let nodes = serving.filter_map(|task| match task.node_id == node.node_id {
            true => own,
            false => peers.get(task.node_id.as_str()).copied(),
        });
        // The clients of a public node cannot reach a worker behind NAT, but the routing mesh can.
        let entrance = own.filter(|own| !is_private(*own) && service.options.bound.is_empty());
        let nodes =
            nodes.map(|address| entrance.filter(|_| is_private(address)).unwrap_or(address));
        let nodes: BTreeSet<IpAddr> = nodes.collect();
        publish(&mut zone, service, &Vec::from_iter(nodes));
    }
    // Only this node knows the ports of its single containers.
    for endpoint in local.values().filter(|endpoint| endpoint.serving) {
        let Some(container) = &endpoint.container else { continue };
        let open = |port: &&PortBinding| port.host_ip.is_none_or(|ip| !ip.is_loopback());
        let ports = endpoint.ports.iter().filter(open).map(|port| NamedPort {
            name: port.target.to_string(),
            protocol: port.protocol,
            port: port.published,
        });
        let ports: Vec<NamedPort> = ports.collect();
        for network in container.networks.iter().filter(|_| !ports.is_empty()) {
            zone.add(&container.name, &network.name, own.as_slice(), &ports);
        }
    }
    zone
}

/// MTU of a veth pair, bytes: the overlay's, or less if one of the container's networks sets less.
pub(crate) fn veth_mtu(overlay: u32, max: Option<u32>) -> u32 {
    max.map_or(overlay, |max| max.min(overlay))
}

/// Smallest MTU with which an interface has IPv6 (RFC 8200, section 5).
const MIN_MTU_V6: u32 = 1_280;

/// The maximum that a container's networks set for its MTU, but not less than its IPv6 addresses
/// need.
pub(crate) fn usable_mtu(of_networks: Option<u32>, attachments: &[Attachment]) -> Option<u32> {
    let has_v6 = attachments.iter().any(|attachment| attachment.address.is_ipv6());
    of_networks.map(|mtu| if has_v6 { mtu.max(MIN_MTU_V6) } else { mtu })
}

/// Addresses and routes of a container, one attachment for each network and family. The default
/// route uses the first network that is not internal. The ingress network comes last. An internal
/// network never has it, so that packets to other destinations fail at once.
pub(crate) fn attachments(
    networks: &[shoal_model::Network],
    own: &[NetAddresses],
) -> Vec<Attachment> {
    let mut attachments: Vec<Attachment> = Vec::new();
    let mut at: Vec<_> = own
        .iter()
        .filter_map(|at| Some((networks.iter().find(|n| n.id == at.network_id)?, at)))
        .collect();
    let internal = |network: &shoal_model::Network| network.spec.internal == Some(true);
    at.sort_by_key(|(network, _)| (internal(network), network.ingress));
    for (network, at) in at {
        let pairs = [
            Some((IpAddr::V4(at.v4), IpNetwork::V4(network.subnet))),
            at.v6.zip(network.subnet6).map(|(a, n)| (IpAddr::V6(a), IpNetwork::V6(n))),
        ];
        for (address, subnet) in pairs.into_iter().flatten() {
            let first = !attachments.iter().any(|a| a.address.is_ipv4() == address.is_ipv4());
            let default_route = first && !internal(network);
            let gateway = gateway(subnet);
            let reach = segments::overlay_reach(&network.spec);
            attachments.push(Attachment { address, subnet, gateway, default_route, reach });
        }
    }
    attachments
}

/// The lowest free address on the node's bridge, for a task without networks. As with Docker's
/// bridge, such tasks reach the outside and each other.
pub(crate) fn on_bridge(subnet: Ipv4Network, taken: &BTreeSet<IpAddr>) -> Option<NetAddresses> {
    let (first, last) = (subnet.network().to_bits() + 2, subnet.broadcast().to_bits());
    let mut all = (first..last).map(Ipv4Addr::from_bits);
    let v4 = all.find(|address| !taken.contains(&IpAddr::V4(*address)))?;
    Some(NetAddresses { network_id: BRIDGE.to_owned(), v4, v6: None, aliases: vec![] })
}

/// The attachment of a task without networks.
pub(crate) fn bridge_attachment(subnet: Ipv4Network, at: &NetAddresses) -> Attachment {
    let subnet = IpNetwork::V4(subnet);
    let (address, gateway) = (at.v4.into(), gateway(subnet));
    Attachment { address, subnet, gateway, default_route: true, reach: Reach::Gateway }
}

/// The first host address of a subnet. No task has it.
pub fn gateway(subnet: IpNetwork) -> IpAddr {
    match subnet {
        IpNetwork::V4(subnet) => subnets::gateway(subnet).into(),
        IpNetwork::V6(subnet) => subnets::gateway6(subnet).into(),
    }
}

pub(crate) fn host_part(subnet: Ipv4Network, address: Ipv4Addr) -> u32 {
    address.to_bits() & !subnet.mask().to_bits()
}

pub(crate) fn addresses(at: &NetAddresses) -> impl Iterator<Item = IpAddr> + use<> {
    std::iter::once(IpAddr::V4(at.v4)).chain(at.v6.map(IpAddr::V6))
}

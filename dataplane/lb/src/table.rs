//! The desired state, in the cluster's terms.
use crate::{DirectTable, SegmentEntry, ServiceEntry};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
};

/// The desired state of a node's load balancer. It is complete: objects that it does not contain
/// are removed from the maps.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LbTable {
    /// The node itself.
    pub node: NodeSettings,
    /// All addresses this node may send to or receive from, nodes' overlay addresses included.
    pub endpoints: Vec<EndpointEntry>,
    /// Which local containers are attached to which networks.
    pub callers: Vec<Caller>,
    /// Services' virtual addresses on the node's networks.
    pub vips: Vec<VipEntry>,
    /// VIPs of services' second names. They have their service's options, but no canaries.
    pub second_vips: Vec<VipEntry>,
    /// Static addresses of groups' members. They too have their service's options, but no canaries.
    pub member_vips: Vec<VipEntry>,
    /// Ports published through the routing mesh.
    pub ports: Vec<PortEntry>,
    /// Tasks of services with published ports and of their canaries, on all nodes.
    pub ingress_tasks: Vec<IngressTaskEntry>,
    /// The services with options. If any service has a policy: all services.
    pub services: Vec<ServiceEntry>,
    /// Ports published on this node only. At their addresses they come before the routing mesh.
    pub host_ports: Vec<HostPortEntry>,
    /// IDs of the tasks whose `host_ports` refuse new connections, and keep the open ones.
    pub withdrawn: BTreeSet<String>,
    /// Subnets of all networks. A container's packets to its own subnet never leave the cluster.
    pub subnets: Vec<Subnet>,
    /// The networks that have containers on this node.
    pub segments: Vec<SegmentEntry>,
    /// Services with transport `direct`.
    pub direct: DirectTable,
    /// The HTTP proxies.
    pub proxies: ProxyTable,
}

/// The HTTP proxies of all nodes, and what they may reach.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ProxyTable {
    /// The endpoints of the proxies.
    pub addresses: Vec<IpAddr>,
    /// The endpoints that they may connect to, unless a policy keeps clients outside from them.
    pub routed: Vec<IpAddr>,
    /// The ports of this node's proxy. Where something else publishes one, too, that keeps its open
    /// connections and gets no new ones.
    pub ports: Vec<HostPortEntry>,
}

/// A subnet: its first address and the length of its prefix.
pub type Subnet = (IpAddr, u8);

/// The programs' settings for the node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeSettings {
    /// Its address in the overlay, `None` until it has one.
    pub overlay: Option<Ipv4Addr>,
    /// Index of the overlay device.
    pub overlay_ifindex: u32,
    /// Index of the veth for calls between nodes; 0: there is none.
    pub control_ifindex: u32,
    /// Index of the uplink.
    pub uplink_ifindex: u32,
    /// MTU of the overlay device, bytes.
    pub overlay_mtu: u32,
    /// The overlay engine's secret for [labels](shoal_maps::Label); 0: it does not replace them.
    pub label_key: u64,
    /// Addresses on which published ports answer.
    pub addresses: Vec<IpAddr>,
    /// How containers' packets leave the cluster; `None`: not at all.
    pub masquerade: Option<MasqueradeSettings>,
}

/// How packets of containers leave the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MasqueradeSettings {
    /// Index of the programs' end of the host veth.
    pub host_veth_ifindex: u32,
    /// Index of the host's end of that veth, if it is among `egress_interfaces`. Containers cannot use
    /// its routes.
    pub inward_ifindex: Option<u32>,
    /// First source port for flows whose own is not free.
    pub first_port: u16,
    /// Number of ports.
    pub ports: u16,
    /// Egress interfaces with their addresses, the host veth included. The most important ones come
    /// first, because only [`shoal_maps::MAX_EGRESS_INTERFACES`] are used.
    pub egress_interfaces: Vec<EgressInterfaceEntry>,
    /// MTUs of the egress interfaces by their indexes, bytes. An interface without one has no limit.
    pub mtus: BTreeMap<u32, u32>,
    /// Routes with another source address than their interface's, the most important first.
    pub sources: Vec<SourceEntry>,
    /// Destinations of the host's routes, by the index of their interface.
    pub routes: BTreeMap<u32, Vec<Subnet>>,
    /// The host's routes of type `local`. Published ports answer at their addresses, too.
    pub local: Vec<Subnet>,
    /// Destinations of the host's IPsec policies, and whether it encrypts packets to them.
    pub ipsec: Vec<(Subnet, bool)>,
    /// The host's addresses that packets for a gateway are sent to; one for each family.
    pub behind_gateways: Vec<IpAddr>,
    /// Whether containers are kept from link-local addresses and metadata services.
    pub forbids_link_local: bool,
    /// The host's resolvers, whose port 53 stays open in spite of that.
    pub resolvers: Vec<IpAddr>,
    /// Whether the host's firewall decides about connections to published ports.
    pub asks_firewall: bool,
    /// Whether it decides about containers' outgoing flows.
    pub asks_firewall_egress: bool,
}

/// The source address of a route, for kernels that do not tell it to the programs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SourceEntry {
    /// Index of the route's interface.
    pub ifindex: u32,
    /// Its destination.
    pub destination: Subnet,
    /// Its source address.
    pub address: IpAddr,
}

/// An interface by which containers' packets may leave.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EgressInterfaceEntry {
    /// Index.
    pub ifindex: u32,
    /// Source address of packets that leave by it; one for each family.
    pub address: IpAddr,
    /// Whether it has Ethernet headers.
    pub ethernet: bool,
}

/// One address in the overlay.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EndpointEntry {
    /// The address.
    pub address: IpAddr,
    /// Id of its network.
    pub network: String,
    /// Id of the task; `None` for a node's own overlay address.
    pub task: Option<String>,
    /// Its veth pair when the task runs here.
    pub local: Option<LocalVeth>,
}

/// The veth pair of a local container.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LocalVeth {
    /// Index of the host's end.
    pub ifindex: u32,
    /// MAC address of the container's end.
    pub mac: [u8; 6],
    /// MAC address of the host's end.
    pub host_mac: [u8; 6],
    /// Whether packets from the endpoint's address may leave the cluster.
    pub outbound: bool,
    /// Whether the host has a route to the endpoint's address. Then both reach each other at their
    /// own addresses.
    pub host_route: bool,
}

/// A local container is attached to a network.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Caller {
    /// Cookie of its network namespace.
    pub netns_cookie: u64,
    /// Id of the network.
    pub network: String,
    /// Id of the task.
    pub task: String,
}

/// A service's address on a network.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VipEntry {
    /// Id of the service.
    pub service: String,
    /// Id of the network.
    pub network: String,
    /// The address.
    pub address: IpAddr,
    /// Tasks that serve; of the VIP's address family.
    pub backends: Vec<BackendEntry>,
}

/// A serving task of a service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackendEntry {
    /// Id of the task.
    pub task: String,
    /// Its address on the VIP's network.
    pub address: IpAddr,
}

/// Transport protocol of a published port.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}

impl Protocol {
    /// IP protocol number.
    pub fn number(self) -> u8 {
        match self {
            Protocol::Tcp => 6,
            Protocol::Udp => 17,
        }
    }
}

impl std::fmt::Display for Protocol {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
        })
    }
}

/// A published port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PortEntry {
    /// Transport protocol.
    pub protocol: Protocol,
    /// Port on every node.
    pub published: u16,
    /// Port in the container.
    pub target: u16,
    /// Id of the service.
    pub service: String,
    /// Keys of the ingress tasks that serve, the same for all ports of a service.
    pub tasks: Arc<[u32]>,
    /// The addresses on which alone it is published; an unspecified one stands for its family.
    /// `None`: all of the node's addresses.
    pub addresses: Option<Arc<[IpAddr]>>,
}

/// A port published on this node only, for one of its tasks or single containers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HostPortEntry {
    /// Transport protocol.
    pub protocol: Protocol,
    /// Port on this node.
    pub published: u16,
    /// The address on which alone it is published; an unspecified one stands for its family.
    /// `None`: all of the node's addresses.
    pub address: Option<IpAddr>,
    /// Port in the container.
    pub target: u16,
    /// Id of the task.
    pub task: String,
    /// IPv4 address of the task, if it has one.
    pub v4: Option<Ipv4Addr>,
    /// IPv6 address of the task, if it has one.
    pub v6: Option<Ipv6Addr>,
}

/// A task that can be reached through the routing mesh.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IngressTaskEntry {
    /// Host part of its IPv4 address in the ingress network: 1 to 2^23 - 1.
    pub key: u32,
    /// Id of the task.
    pub task: String,
    /// Overlay address of its node, `None` when it runs here.
    pub node: Option<Ipv4Addr>,
    /// Its address in the ingress network.
    pub v4: Ipv4Addr,
    /// Its IPv6 address there, if any.
    pub v6: Option<Ipv6Addr>,
}

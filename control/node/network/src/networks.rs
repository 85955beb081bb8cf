//! Networks and endpoints as the data plane's callers see them.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::sync::Arc;

use chrono::{DateTime, Utc};
use ipnetwork::{Ipv4Network, Ipv6Network};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use shoal_common::{boxed, short_id};

use crate::own_networks::configuration::Configuration;
use crate::own_networks::subnets;
use crate::{EndpointOptions, NetworkPlugins, PluginSettings};

/// What single containers need from the node's data plane. [`crate::NodePlane`] is the real one.
/// Tests of the callers, which run without privileges, have [`crate::testing::MemoryNetworks`].
#[boxed]
pub trait DataPlane: Send + Sync + 'static {
    /// Replaces the definitions of this node's own networks.
    async fn set_networks(&self, networks: Vec<NetworkDefinition>) -> anyhow::Result<()>;

    /// Creates a container's network namespace and interface. Returns when packets are forwarded.
    ///
    /// # Errors
    /// With [`crate::InUse`] if a port is taken.
    async fn attach(&self, request: EndpointRequest) -> anyhow::Result<Endpoint>;

    /// Changes the name and the networks of an attached container.
    async fn reattach(
        &self,
        container: &str,
        name: &str,
        networks: Vec<NetworkRequest>,
    ) -> anyhow::Result<Endpoint>;

    /// Removes a container's network namespace and interface, if they exist.
    async fn detach(&self, container: &str);

    /// The node's network and IPAM plugins.
    fn plugins(&self) -> Option<Arc<NetworkPlugins>> {
        None
    }

    /// The networks that the host has routes to, and its resolvers.
    async fn used_by_host(&self) -> Vec<ipnetwork::IpNetwork> {
        Vec::new()
    }

    /// The address of some task or single container on the default bridge.
    fn address_on_bridge(&self) -> Option<Ipv4Addr> {
        None
    }

    /// The ports at which this node listens for other nodes.
    fn own_ports(&self) -> Vec<shoal_model::PortKey> {
        Vec::new()
    }

    /// Warnings about the node's own ports in ranges, which [`DataPlane::attach`] leaves out.
    fn ports_left_out(&self, _ports: &[PortBinding]) -> Vec<String> {
        Vec::new()
    }

    /// The addresses that `host-gateway` stands for. There may be none while no container is attached.
    fn host_gateway(&self) -> Vec<IpAddr>;

    /// The node's id in its cluster, and whether the HTTP proxy is on there. `None` without a cluster.
    fn proxy_outlook(&self) -> Option<(String, bool)> {
        None
    }

    /// Tells the managers of all containers with labels for the HTTP proxy.
    async fn report_containers(&self, _all: &[shoal_routes::Container]) -> anyhow::Result<()> {
        anyhow::bail!("this node is not part of a swarm")
    }

    /// Ids of the attached single containers.
    fn attached(&self) -> Vec<String>;

    /// Where programs of the host accept TCP connections. Blocks while it reads the kernel's lists.
    fn host_listeners(&self) -> Vec<std::net::SocketAddr>;

    /// Replaces this node's configuration networks, which node-local networks of the cluster name.
    ///
    /// # Errors
    /// If a container uses the settings of one that is missing now. Then nothing changes.
    async fn set_configurations(&self, configurations: Vec<Configuration>) -> anyhow::Result<()>;

    /// The attachment of a container, by id.
    fn endpoint(&self, container: &str) -> Option<Endpoint>;

    /// The networks of an attached container, as they were when it was attached. Asks no manager.
    fn networks_of(&self, container: &str) -> Vec<NetworkDefinition>;

    /// A network of the cluster, by name or id. Asks a manager. A node-local one has no settings
    /// yet, see [`crate::define_node_local`].
    async fn overlay(&self, reference: &str) -> Option<NetworkDefinition>;
}

/// Kind of a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NetworkDriver {
    /// A network of this node alone.
    Bridge,
    /// A network of the cluster.
    Overlay,
    /// Containers have interfaces with MAC addresses of their own on an interface of the host, the
    /// network's parent.
    Macvlan,
    /// The same with the parent's MAC address.
    Ipvlan,
    /// A plugin makes the containers' interfaces. The network's [`PluginSettings`] name it.
    Plugin,
}

impl NetworkDriver {
    /// Docker's name.
    pub fn name(self) -> &'static str {
        match self {
            NetworkDriver::Bridge => "bridge",
            NetworkDriver::Overlay => "overlay",
            NetworkDriver::Macvlan => "macvlan",
            NetworkDriver::Ipvlan => "ipvlan",
            NetworkDriver::Plugin => "plugin",
        }
    }

    /// Whether a container has an interface for each of its networks, besides its veth. Then the data
    /// plane's programs see no packets of them.
    pub fn has_own_interface(self) -> bool {
        self.has_parent() || self == NetworkDriver::Plugin
    }

    /// Whether its networks have a parent.
    pub fn has_parent(self) -> bool {
        matches!(self, NetworkDriver::Macvlan | NetworkDriver::Ipvlan)
    }
}

/// The network of containers for which a client names none.
pub const BRIDGE: &str = "bridge";
/// Driver option: the parent.
pub(crate) const PARENT: &str = "parent";
/// Driver options: how the containers' interfaces are connected to the parent and to each other.
pub(crate) const MACVLAN_MODE: &str = "macvlan_mode";
pub(crate) const IPVLAN_MODE: &str = "ipvlan_mode";
/// Length of the ids of this node's networks, hexadecimal digits. The cluster's are shorter.
const OWN_ID: usize = 64;

/// Name of a parent that exists for the network with this id alone.
pub(crate) fn own_parent(id: &str) -> String {
    format!("dm-{}", short_id(id))
}

/// A network as this node has it: one of its own, or one of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkDefinition {
    /// 64 hex digits, or the cluster's id of an overlay network.
    pub id: String,
    /// Name.
    pub name: String,
    /// Kind.
    pub driver: NetworkDriver,
    /// IPv4 addresses.
    pub subnet: Ipv4Network,
    /// IPv6 addresses, if it has any.
    #[serde(default)]
    pub subnet6: Option<Ipv6Network>,
    /// Part of the IPv4 subnet from which addresses are chosen.
    #[serde(default)]
    pub range: Option<Ipv4Network>,
    /// What the client that created it has chosen besides.
    #[serde(default)]
    pub ipam: IpamChoices,
    /// Whether its containers reach nothing outside it.
    #[serde(default)]
    pub internal: bool,
    /// MTU in bytes; default: the overlay's.
    #[serde(default)]
    pub mtu: Option<u32>,
    /// When it was created.
    pub created: DateTime<Utc>,
    /// Labels.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Driver options as given.
    #[serde(default)]
    pub options: BTreeMap<String, String>,
    /// As given by the client that created it.
    #[serde(default)]
    pub attachable: bool,
    /// Name of the configuration network that its settings are from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config_from: Option<String>,
    /// Its plugins.
    #[serde(default, skip_serializing_if = "PluginSettings::is_empty")]
    pub plugins: PluginSettings,
}

impl NetworkDefinition {
    /// The host's address on it, by which its containers reach everything else.
    pub fn gateway(&self) -> Ipv4Addr {
        self.ipam.gateway.unwrap_or_else(|| subnets::gateway(self.subnet))
    }

    /// The same for IPv6, if it has any.
    pub fn gateway6(&self) -> Option<Ipv6Addr> {
        let first = subnets::gateway6(self.subnet6?);
        Some(self.ipam.gateway6.unwrap_or(first))
    }

    /// Whether its containers find each other on the link, and get each other's frames.
    pub(crate) fn is_segment(&self) -> bool {
        self.driver == NetworkDriver::Bridge && !self.is_closed()
    }

    /// Name of its parent, the host's interface that its containers have interfaces on. `None`: its
    /// driver needs none. A network without one that a client has named has one of its own, by which
    /// its containers reach only each other: the data plane knows it by the prefix `dm-`.
    pub fn parent(&self) -> Option<String> {
        let given = self.options.get(PARENT).filter(|parent| !parent.is_empty());
        let own = || own_parent(&self.id);
        self.driver.has_parent().then(|| given.cloned().unwrap_or_else(own))
    }

    /// Whether it belongs to the cluster, and not to this node alone.
    pub fn is_of_cluster(&self) -> bool {
        self.driver == NetworkDriver::Overlay || self.id.len() < OWN_ID
    }

    /// The mode that a client has chosen for the interfaces on its parent; empty: the default.
    pub fn mode(&self) -> &str {
        let option = match self.driver {
            NetworkDriver::Ipvlan => IPVLAN_MODE,
            _ => MACVLAN_MODE,
        };
        self.options.get(option).map(String::as_str).unwrap_or_default()
    }
}

/// Choices of a client about the addresses of a network of this node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct IpamChoices {
    /// Gateway. Default: the subnet's first address.
    pub gateway: Option<Ipv4Addr>,
    /// The same for IPv6.
    pub gateway6: Option<Ipv6Addr>,
    /// Part of the IPv6 subnet from which addresses are chosen.
    pub range6: Option<Ipv6Network>,
    /// Addresses that no container gets, with their names.
    pub auxiliary: Vec<(String, IpAddr)>,
    /// Whether the request had no `IPAM.Options`, not even empty ones. `inspect` returns the same.
    pub without_options: bool,
}

/// A network to attach a container to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkRequest {
    /// The network.
    pub network: NetworkDefinition,
    /// A fixed IPv4 address. Default: a free one.
    pub v4: Option<Ipv4Addr>,
    /// A fixed IPv6 address. Default: a free one, if the network has IPv6.
    pub v6: Option<Ipv6Addr>,
    /// Link-local addresses besides.
    #[serde(default)]
    pub link_local: Vec<Ipv4Addr>,
    /// Whether the container has IPv6 turned off, and gets no such address.
    #[serde(default)]
    pub without_v6: bool,
    /// DNS names of the container in this network, besides its own name.
    pub aliases: Vec<String>,
    /// Names by which only this container finds others in this network.
    #[serde(default)]
    pub links: Vec<ContainerLink>,
    /// MAC address of the container's interface on the network's parent. Default: one that is
    /// derived from the ids of both.
    #[serde(default)]
    pub mac: Option<[u8; 6]>,
    /// Name of the container's interface on it. Default: `eth`, or the network's prefix, and a number.
    #[serde(default)]
    pub ifname: Option<String>,
    /// What the network's driver is told, if that is a plugin.
    #[serde(default)]
    pub plugin: EndpointOptions,
}

/// A link to another container (`--link`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerLink {
    /// A DNS name of the other container. It need not run yet.
    pub container: String,
    /// The name by which the container with the link finds it, too.
    pub alias: String,
}

/// A port that is published on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortBinding {
    /// IP protocol: 6 TCP, 17 UDP.
    pub protocol: u8,
    /// Port in the container.
    pub target: u16,
    /// The host's address on which it answers. Default: all.
    pub host_ip: Option<IpAddr>,
    /// Port on the host. In a request 0 means any free port.
    pub published: u16,
}

/// What a container needs before it is started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointRequest {
    /// Id of the container.
    pub container: String,
    /// Its name, which is also its DNS name.
    pub name: String,
    /// MAC address of the interface that its networks without a parent share. Default: one that is
    /// derived from its id.
    #[serde(default)]
    pub mac: Option<[u8; 6]>,
    /// Its networks. The default route uses the first that is not internal.
    pub networks: Vec<NetworkRequest>,
    /// Its published ports.
    pub ports: Vec<PortBinding>,
    /// Its own resolvers for names that no network has. Default: the host's.
    pub resolvers: Vec<IpAddr>,
    /// The network namespace of its last run, in which other containers still run. Default: a new
    /// one.
    #[serde(default)]
    pub netns: Option<PathBuf>,
    /// Which clients its published ports admit.
    #[serde(default)]
    pub clients: shoal_model::ClientPolicy,
}

/// A container's attachment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// Path of its network namespace.
    pub netns: PathBuf,
    /// MAC address of the interface that its networks without a parent share.
    pub mac: [u8; 6],
    /// Its addresses, one entry for each network.
    pub networks: Vec<EndpointNetwork>,
    /// Its published ports, with the numbers chosen.
    pub ports: Vec<PortBinding>,
}

/// Id of a container's attachment to a network, 64 hex digits. The same at each start.
pub fn endpoint_id(network: &str, container: &str) -> String {
    hex::encode(Sha256::digest(format!("{network} {container}")))
}

/// A container's addresses on a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointNetwork {
    /// Id of the network.
    pub network_id: String,
    /// Its IPv4 address.
    pub v4: Ipv4Addr,
    /// Length of the IPv4 subnet's prefix.
    pub prefix: u8,
    /// The IPv4 subnet's gateway.
    pub gateway: Ipv4Addr,
    /// Its IPv6 address and the length of the subnet's prefix.
    pub v6: Option<(Ipv6Addr, u8)>,
    /// The IPv6 subnet's gateway.
    pub gateway6: Option<Ipv6Addr>,
    /// Its DNS names in this network, besides its own name.
    pub aliases: Vec<String>,
    /// MAC address of its interface on the network's parent.
    #[serde(default)]
    pub mac: Option<[u8; 6]>,
}

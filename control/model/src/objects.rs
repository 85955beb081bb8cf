//! Cluster, nodes, networks and services.
use crate::{
    dependency::Content,
    docker,
    generic::GenericResource,
    host_networks::HostNetworks,
    moves::VolumeMove,
    network_requests::is_node_local,
    progress::{JobStatus, UpdateStatus},
    protocol::ProtocolLevel,
    sites::NodeSite,
    task::PublishedPort,
    time::Timestamp,
    volumes::{CopyMark, VolumeClaim},
};
use ipnetwork::{Ipv4Network, Ipv6Network};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fmt,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
};

/// Version and times of an object. The version is the number of the last transaction that changed
/// it. A change carries the version that it was made from; 0 for a new object.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Meta {
    /// Version.
    pub version: u64,
    /// Time of its creation.
    pub created: Timestamp,
    /// Time of its last change.
    pub updated: Timestamp,
}

/// The cluster; there is one.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Cluster {
    /// Id, 25 characters; the organisation in node certificates.
    pub id: String,
    /// Version and times.
    pub meta: Meta,
    /// Settings as requested, with defaults.
    pub spec: docker::SwarmSpec,
    /// Root certificate, PEM.
    pub root_certificate: String,
    /// Root key, PEM (PKCS #8); empty when an external CA has it. Never leaves the managers.
    pub root_key: String,
    /// Tokens for joining.
    pub join_tokens: JoinTokens,
    /// Pools for the subnets of networks.
    pub address_pools: Vec<Ipv4Network>,
    /// Prefix length of a network's IPv4 subnet.
    pub subnet_size: u8,
    /// IPv6 pool (unique local, /48) with a /64 for each network.
    pub ipv6_pool: Ipv6Network,
    /// UDP port of the overlay.
    pub data_path_port: u16,
    /// Removed nodes, until their certificates have expired. So even a manager whose state is
    /// behind refuses them.
    #[serde(default)]
    pub removed_nodes: BTreeMap<String, Timestamp>,
    /// Key that unlocks managers after a restart, `SWMKEY-1-…`. `None`: managers are not locked.
    #[serde(default)]
    pub unlock_key: Option<String>,
    /// The next root, while nodes get certificates of it.
    #[serde(default)]
    pub root_rotation: Option<RootRotation>,
    /// Claims of removed nodes. Their tasks wait until an operator has chosen another copy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stranded_volumes: Vec<VolumeClaim>,
}

/// The next root of a rotation.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootRotation {
    /// Its certificate, PEM.
    pub certificate: String,
    /// Digest of the certificate, as nodes report it ([`NodeTls::root`]).
    pub digest: String,
    /// Its key, PEM (PKCS #8); empty when an external CA has it. Never leaves the managers.
    pub key: String,
    /// Its certificate, cross-signed by the present root, PEM. New certificates come with it, so
    /// that nodes that do not know the new root accept them.
    pub cross_signed: String,
}

/// Without the key.
impl fmt::Debug for RootRotation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RootRotation").field("digest", &self.digest).finish_non_exhaustive()
    }
}

/// Without the root key and the tokens.
impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster")
            .field("id", &self.id)
            .field("meta", &self.meta)
            .finish_non_exhaustive()
    }
}

/// Join tokens, `SWMTKN-1-…`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinTokens {
    /// For workers.
    pub worker: String,
    /// For managers.
    pub manager: String,
}

/// Role of a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Runs tasks only.
    Worker,
    /// Also holds the store.
    Manager,
}

/// Whether a node takes tasks.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum Availability {
    /// Takes tasks.
    #[default]
    Active,
    /// Keeps its tasks, takes no new ones.
    Pause,
    /// Its tasks are replaced on other nodes.
    Drain,
}

/// Whether a node sends heartbeats.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    /// No heartbeat since the node joined or the manager started.
    Unknown,
    /// The node missed its heartbeats, or left.
    Down,
    /// The node sends heartbeats.
    Ready,
    /// The node announced a restart.
    Disconnected,
}

/// What is known of a node that sends no heartbeats and keeps its tasks for now.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Grace {
    /// Its daemon said that it ends, and that the containers go on.
    pub announced: bool,
    /// Its tunnel answers, so that its containers are likely to serve.
    pub tunnel: bool,
    /// Its supervisor applies the leader's tables, so that it learns of new tasks.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub follows: bool,
}

/// State of a node with its reason.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeStatus {
    /// State.
    pub state: NodeState,
    /// The reason.
    pub message: String,
    /// Source address of the node's connection.
    pub addr: String,
}

/// What a node reports about itself.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NodeDescription {
    /// Host name.
    pub hostname: String,
    /// `linux`.
    pub os: String,
    /// Machine, as reported by uname (`x86_64`).
    pub architecture: String,
    /// CPU, 10⁻⁹ cores.
    pub nano_cpus: i64,
    /// Memory, bytes.
    pub memory_bytes: i64,
    /// Version of this program on the node, with its commit.
    pub engine_version: String,
    /// What that version understands.
    #[serde(flatten, with = "crate::protocol::described")]
    pub level: ProtocolLevel,
    /// Labels of the daemon (`--label`).
    pub engine_labels: BTreeMap<String, String>,
    /// Its drivers, in order. Empty: the node does not report them.
    #[serde(default)]
    pub plugins: Vec<Plugin>,
    /// Generic resources of the daemon (`--node-generic-resource`), in order.
    #[serde(default)]
    pub generic_resources: Vec<GenericResource>,
    /// Names of volumes whose content is on this node alone, in order. A node with many reports
    /// only some.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<String>,
    /// Those of them that do not tie tasks to this node, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disposable_volumes: Vec<String>,
    /// The marks of `volumes`, in the same order. `None` in a description stored before 0.4.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_marks: Option<Vec<CopyMark>>,
    /// Address at which it listens for other nodes. `None` in a description stored by 0.1.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control_addr: Option<SocketAddr>,
    /// The port that it is bound to, if that is not the one of `control_addr`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listen_port: Option<u16>,
    /// Its control port in the other address family, if the host has both.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other_addr: Option<SocketAddr>,
    /// Whether its tunnel accepts AES-256-GCM beside WireGuard's own cipher.
    #[serde(default)]
    pub accepts_aes: bool,
    /// Whether it has a standby copy or a lease. A restored state may know of neither.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_standby_duties: bool,
    /// By the id of a task, the lost volumes for which it waits on this node.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub awaited_volumes: BTreeMap<String, Vec<String>>,
    /// The kept anonymous volumes that it has lost, in order. They still keep their tasks here.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost_anonymous_volumes: Vec<String>,
    /// The [sequence numbers](crate::backups::SEQUENCE) of its old and kept copies, by their names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub copy_sequences: BTreeMap<String, i64>,
    /// Mount points of its network file systems. A node with many reports only some.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub network_mounts: Vec<String>,
    /// The newest data format that it reads as a manager. 0: one before 7. A 0.7.0 leader does not
    /// promote a node without it.
    #[serde(default)]
    pub data_format: u32,
    /// The privileges and devices that it has and its daemon allows to tasks, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub grants: Vec<String>,
    /// Round trip to the leader when its session began, milliseconds, rounded down to a coarse step.
    #[serde(default)]
    pub round_trip_ms: u32,
    /// What its host reaches outside the cluster.
    #[serde(default, skip_serializing_if = "HostNetworks::is_empty")]
    pub host_networks: HostNetworks,
}

/// A driver a node has.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Plugin {
    /// Kind of driver.
    pub kind: PluginKind,
    /// Name (`overlay`).
    pub name: String,
}

/// Kinds of drivers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum PluginKind {
    /// Logs of containers.
    Log,
    /// Networks.
    Network,
    /// Volumes.
    Volume,
}

impl PluginKind {
    /// Docker's name.
    pub fn as_str(self) -> &'static str {
        match self {
            PluginKind::Log => "Log",
            PluginKind::Network => "Network",
            PluginKind::Volume => "Volume",
        }
    }
}

/// A node's data in the overlay.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeOverlay {
    /// WireGuard public key, base64, made on the node. `None` until the node has reported it.
    pub public_key: Option<String>,
    /// Address and port of its WireGuard. `None` until the node has reported it.
    pub endpoint: Option<SocketAddr>,
    /// Its own address in the ingress network. `None` until allocated.
    pub address: Option<Ipv4Addr>,
}

/// A host in the cluster.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Node {
    /// Id, 25 characters; common name of its certificate.
    pub id: String,
    /// Version and times.
    pub meta: Meta,
    /// Name given by the user, usually empty.
    pub name: String,
    /// Labels given by the user.
    pub labels: BTreeMap<String, String>,
    /// Role.
    pub role: Role,
    /// Availability.
    pub availability: Availability,
    /// What the node reports about itself. `None` until its first report.
    pub description: Option<NodeDescription>,
    /// Whether the node sends heartbeats.
    pub status: NodeStatus,
    /// For managers: address of its control API, `host:port`.
    pub manager_addr: Option<String>,
    /// Its keys and addresses in the overlay.
    pub overlay: NodeOverlay,
    /// Since when the node is down, by the managers' clock. [`crate::State::apply`] sets it.
    #[serde(default)]
    pub down_since: Option<Timestamp>,
    /// Set while it sends no heartbeats and keeps its tasks. Those of a node that is down and has
    /// none are replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grace: Option<Grace>,
    /// Its certificate, as last reported. `None` until then.
    #[serde(default)]
    pub tls: Option<NodeTls>,
    /// Its single containers on networks of the cluster, by the time of their request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attachments: Vec<ContainerAttachment>,
    /// The volumes of which it has the current copy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volume_claims: Vec<VolumeClaim>,
    /// The moves of such volumes to other nodes that are under way or have failed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volume_moves: Vec<VolumeMove>,
    /// Its site. `None` on one LAN, and until the leader has had it measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<NodeSite>,
}

/// A single container on networks of the cluster. Its node requests the networks, and the allocator
/// assigns the addresses.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ContainerAttachment {
    /// Id of the container, 64 characters. Ids of the cluster's objects are shorter.
    pub container: String,
    /// Its name.
    pub name: String,
    /// The requested networks.
    pub requests: Vec<AttachmentRequest>,
    /// Its addresses, in the order of the requests. Other than these until they are allocated.
    #[serde(default)]
    pub networks: Vec<NetAddresses>,
    /// Why the addresses could not be allocated; empty otherwise.
    #[serde(default)]
    pub err: String,
    /// For a node's HTTP proxy: ids of the networks whose tasks it connects to, without an address there.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reaches: Vec<String>,
}

/// A request for an address on a network.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct AttachmentRequest {
    /// Network id.
    pub network_id: String,
    /// A fixed IPv4 address. `None`: any.
    #[serde(default)]
    pub v4: Option<Ipv4Addr>,
    /// DNS names on this network, besides the container's name.
    #[serde(default)]
    pub aliases: Vec<String>,
}

impl AttachmentRequest {
    /// Whether these addresses are what it requests.
    pub fn accepts(&self, at: &NetAddresses) -> bool {
        at.network_id == self.network_id && self.v4.is_none_or(|v4| v4 == at.v4)
    }
}

impl ContainerAttachment {
    /// Whether it has the requested addresses.
    pub fn is_allocated(&self) -> bool {
        let pairs = self.requests.iter().zip(&self.networks);
        self.requests.len() == self.networks.len()
            && pairs
                .into_iter()
                .all(|(request, at)| request.accepts(at) && request.aliases == at.aliases)
    }
}

/// Roots of a node's certificate and connections.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NodeTls {
    /// Digest of the root that signed its certificate. `None`: the cluster does not know that root.
    pub root: Option<String>,
    /// Digests of the roots that it trusts.
    pub trust: Vec<String>,
    /// First second of its certificate's validity: an earlier certificate is not renewed once it
    /// has expired.
    #[serde(default)]
    pub since: Option<Timestamp>,
}

/// A network of the cluster: an overlay, or a node-local one.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Network {
    /// Id, 25 characters.
    pub id: String,
    /// Version and times.
    pub meta: Meta,
    /// Specification as requested.
    pub spec: docker::NetworkCreateRequest,
    /// Whether it is the routing mesh's network.
    pub ingress: bool,
    /// Its IPv4 subnet. The first host address is the gateway's. A node-local network has a
    /// [`placeholder_subnet`].
    pub subnet: Ipv4Network,
    /// Its IPv6 subnet, if it has one. The first host address is the gateway's.
    pub subnet6: Option<Ipv6Network>,
}

/// Addresses of a service (VIPs) or a task on one network.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NetAddresses {
    /// Network id.
    pub network_id: String,
    /// IPv4 address.
    pub v4: Ipv4Addr,
    /// IPv6 address where the network has IPv6.
    pub v6: Option<Ipv6Addr>,
    /// Additional DNS names on this network.
    pub aliases: Vec<String>,
}

/// What the allocator gave a service.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct EndpointState {
    /// Virtual addresses, one entry per network (none with endpoint mode `dnsrr`).
    pub vips: Vec<NetAddresses>,
    /// Virtual addresses of the service's second name, if it has one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub second_vips: Vec<NetAddresses>,
    /// For a group's member: the VIPs that lead to the group, on the networks where its own VIP is a
    /// static address and leads to the member.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub group_vips: Vec<NetAddresses>,
    /// Published ports (`ingress` mode).
    #[serde(with = "crate::port_ranges::list")]
    pub ports: Vec<PublishedPort>,
    /// Why a request could not be satisfied; empty when everything is allocated.
    pub err: String,
}

impl EndpointState {
    /// The virtual addresses of all of the service's names.
    pub fn all_vips(&self) -> impl Iterator<Item = &NetAddresses> {
        self.vips.iter().chain(&self.second_vips).chain(&self.group_vips)
    }

    /// Whether one of them is this address.
    pub fn has_vip(&self, address: std::net::IpAddr) -> bool {
        self.all_vips().any(|vip| address == vip.v4 || vip.v6.is_some_and(|v6| address == v6))
    }
}

/// A service.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Service {
    /// Id, 25 characters.
    pub id: String,
    /// Version and times.
    pub meta: Meta,
    /// Specification as requested, with replicas and mode filled in.
    #[serde(with = "crate::port_ranges::spec")]
    pub spec: docker::ServiceSpec,
    /// Version of the service (for a new one, of the state) before the present specification.
    /// `None` if an earlier release stored it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_version: Option<u64>,
    /// The specification before the last update.
    #[serde(default, with = "crate::port_ranges::optional_spec")]
    pub previous_spec: Option<docker::ServiceSpec>,
    /// Increases when the task template changes. Tasks of an older version are replaced.
    pub spec_version: u64,
    /// Allocated addresses and ports. `None` until the allocator has processed the present
    /// specification.
    pub endpoint: Option<EndpointState>,
    /// `spec_version` of `previous_spec`. A rollback keeps the tasks that still have it.
    #[serde(default)]
    pub previous_spec_version: u64,
    /// Versions that differ from the present one only in placement. Their tasks are current on
    /// nodes that satisfy the present placement.
    #[serde(default)]
    pub placement_versions: Vec<u64>,
    /// Earlier versions that tasks still had at the last update, each with a digest of what its
    /// tasks were made from. If the service returns to that, the version is the present one again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_versions: Vec<(u64, u64)>,
    /// State of its last update, if tasks had to be replaced.
    #[serde(default)]
    pub update_status: Option<UpdateStatus>,
    /// For jobs: the present iteration.
    #[serde(default)]
    pub job_status: Option<JobStatus>,
    /// Whether it is to be rebalanced once; reset afterwards.
    #[serde(default)]
    pub rebalance: bool,
    /// Credentials for its image, as the client sent them (`X-Registry-Auth`). The managers send
    /// them only to nodes that run its tasks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registry_auth: Option<Content>,
    /// Credentials of `previous_spec`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_registry_auth: Option<Content>,
    /// Id of its image, if an archive gave the image its name. So all tasks get the same image,
    /// whatever is loaded under that name later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_id: Option<String>,
    /// Image id of `previous_spec`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_image_id: Option<String>,
    /// Names of the services that its tasks keep calling, in order. They are observed only in a
    /// cluster with several sites.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub observed_callees: Vec<String>,
}

/// Which credentials a changed service gets for its image.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum RegistryAuth {
    /// The present ones; a new service has none.
    #[default]
    Present,
    /// Those of its previous specification.
    Previous,
    /// New ones, as the client sent them.
    New(Content),
}

impl RegistryAuth {
    /// Sets the credentials of `service`, which an update or a rollback made from `present`.
    pub fn apply_to(self, present: &Service, service: &mut Service) {
        match self {
            // A rollback has already restored the credentials of its specification.
            RegistryAuth::Present => {}
            RegistryAuth::Previous => {
                service.registry_auth = present.previous_registry_auth.clone();
            }
            RegistryAuth::New(auth) => service.registry_auth = Some(auth),
        }
    }
}

impl Service {
    /// A new service. A job's first iteration is 0.
    pub fn new(id: String, spec: docker::ServiceSpec, now: Timestamp) -> Service {
        let mut service = Service {
            id,
            meta: Meta::default(),
            spec,
            replaced_version: None,
            previous_spec: None,
            spec_version: 1,
            endpoint: None,
            previous_spec_version: 0,
            placement_versions: Vec::new(),
            earlier_versions: Vec::new(),
            update_status: None,
            job_status: None,
            rebalance: false,
            registry_auth: None,
            previous_registry_auth: None,
            image_id: None,
            previous_image_id: None,
            observed_callees: Vec::new(),
        };
        if service.mode().is_job() {
            service.job_status =
                Some(JobStatus { iteration: 0, last_execution: now, schedule: None });
        }
        service
    }

    /// Whether a client that read this version of the service knows its present specification.
    /// Later versions may differ in what the managers record, such as the progress of an update.
    pub fn has_specification_of(&self, version: u64) -> bool {
        let first = self.replaced_version.map_or(self.meta.version, |replaced| replaced + 1);
        (first..=self.meta.version).contains(&version)
    }

    /// Name. The control API refuses services without one.
    pub fn name(&self) -> &str {
        self.spec.name.as_deref().unwrap_or_default()
    }
}

/// Driver option of a network: MTU of its containers, bytes.
pub const MTU_OPTION: &str = "com.docker.network.driver.mtu";

/// Prefix of the driver options of an attachment that Docker applies to the container's interface.
/// It ignores all others on overlay networks.
pub const INTERFACE_OPTIONS: &str = "com.docker.network.endpoint.";

/// What a node-local network has in place of a subnet, because earlier versions need one that
/// overlaps with no other. No host has an address in 0.0.0.0/8 (RFC 1122, 3.2.1.3).
pub fn placeholder_subnet(number: u32) -> Ipv4Network {
    let address = Ipv4Addr::from_bits(number & 0x00ff_ffff);
    Ipv4Network::new(address, 32).expect("32 is the length of a prefix")
}

impl Network {
    /// Name.
    pub fn name(&self) -> &str {
        &self.spec.name
    }

    /// Whether each node assigns the addresses of its own tasks on it.
    pub fn is_node_local(&self) -> bool {
        is_node_local(&self.spec)
    }

    /// Value of [`MTU_OPTION`]. `None`: the MTU of the overlay.
    pub fn mtu(&self) -> Option<u32> {
        let asked = self.spec.options.as_ref()?.get(MTU_OPTION)?.parse().ok();
        asked.filter(|mtu| *mtu > 0)
    }

    /// Whether the subnets of the two networks overlap.
    pub fn overlaps(&self, other: &Network) -> bool {
        let meet =
            |a: Ipv6Network, b: Ipv6Network| a.contains(b.network()) || b.contains(a.network());
        self.subnet.overlaps(other.subnet)
            || self.subnet6.zip(other.subnet6).is_some_and(|(a, b)| meet(a, b))
    }
}

impl Node {
    /// An active worker about which nothing else is known.
    pub fn new(id: String, state: NodeState) -> Node {
        Node {
            id,
            meta: Meta::default(),
            name: String::new(),
            labels: BTreeMap::new(),
            role: Role::Worker,
            availability: Availability::Active,
            description: None,
            status: NodeStatus { state, message: String::new(), addr: String::new() },
            manager_addr: None,
            overlay: NodeOverlay { public_key: None, endpoint: None, address: None },
            down_since: None,
            grace: None,
            volume_claims: Vec::new(),
            volume_moves: Vec::new(),
            site: None,
            attachments: Vec::new(),
            tls: None,
        }
    }

    /// Host name, or the id if the host name is unknown.
    pub fn hostname(&self) -> &str {
        self.description.as_ref().map_or(self.id.as_str(), |d| d.hostname.as_str())
    }

    /// Whether its tasks are likely to run and to be reached, if only without their daemon.
    pub fn is_alive(&self) -> bool {
        self.status.state != NodeState::Down || self.grace.is_some_and(|grace| grace.tunnel)
    }

    /// Whether it has this label, given as `KEY` or `KEY=VALUE`.
    pub fn has_label(&self, label: &str) -> bool {
        match label.split_once('=') {
            Some((key, value)) => self.labels.get(key).is_some_and(|own| own == value),
            None => self.labels.contains_key(label),
        }
    }
}

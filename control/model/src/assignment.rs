//! The assignment of a node: its tasks, and the table for its data plane.
use crate::{
    data::AnonymousOwner,
    dependency::{Content, Payload},
    objects::{NetAddresses, Network},
    options::ServiceOptions,
    table_list::TableList,
    task::{PublishedPort, Task},
    task_config::{AssignedLabels, TaskConfig},
};
use ipnetwork::{IpNetwork, Ipv4Network, Ipv6Network};
use serde::{Deserialize, Serialize, Serializer};
use std::{
    borrow::Cow,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

/// Everything that a node must run and know. It is complete: the node removes tasks and data that
/// it does not contain.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct NodeAssignment {
    /// Version of the state from which it was made. A node refuses an older one.
    pub generation: u64,
    /// Tasks of this node: running, waiting, or kept as history. The credentials of their images
    /// are not serialised: they stay in memory.
    #[serde(serialize_with = "without_credentials")]
    pub tasks: Vec<AssignedTask>,
    /// Secrets and configs that its tasks use. Not serialised: secrets stay in memory.
    #[serde(skip)]
    pub dependencies: Vec<Arc<Payload>>,
    /// For the data plane and DNS.
    pub table: NodeTable,
}

/// A task with everything that its node needs to run it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct AssignedTask {
    /// The task.
    pub task: Task,
    /// Name of its service.
    pub service_name: String,
    /// Labels of its service.
    pub service_labels: AssignedLabels,
    /// Whether its service is removed, so that the labels are unknown.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub service_removed: bool,
    /// Networks it is attached to, as its addresses name them.
    pub networks: Vec<Network>,
    /// Credentials for the registry of its image, until the task has started. Empty content: there
    /// are credentials, and a manager has not sent them yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registry_auth: Option<Content>,
    /// Id of its image, if the managers have chosen one ([`crate::Service::image_id`]).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_id: Option<String>,
    /// Volumes that belong to this task. It does not start while a task that is to stop writes one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub own_volumes: Vec<String>,
}

impl AssignedTask {
    /// The owner of the anonymous volumes that it keeps.
    pub fn anonymous_owner(&self) -> AnonymousOwner {
        let label = self.service_labels.get(shoal_labels::ANONYMOUS_OF);
        AnonymousOwner::new(&self.task.service_id, label)
    }

    /// Its service's labels as typed settings.
    pub fn config(&self) -> &TaskConfig {
        self.service_labels.config()
    }

    /// What another node needs to fetch the image of the task's successor ahead of time.
    pub fn for_image(service: &crate::Service, task: &Task) -> AssignedTask {
        AssignedTask {
            task: task.with_current_spec(service).into_owned(),
            service_name: service.name().to_owned(),
            service_labels: AssignedLabels::default(),
            service_removed: false,
            networks: Vec::new(),
            registry_auth: service.registry_auth.clone(),
            image_id: service.image_id.clone(),
            own_volumes: Vec::new(),
        }
    }
}

fn without_credentials<S: Serializer>(tasks: &[AssignedTask], to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(tasks.iter().map(|task| match task.registry_auth {
        None => Cow::Borrowed(task),
        Some(_) => {
            Cow::Owned(AssignedTask { registry_auth: Some(Content::default()), ..task.clone() })
        }
    }))
}

/// The services, DNS names and peers on the networks of a node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NodeTable {
    /// The node's own overlay address. `None` until allocated.
    pub overlay: Option<Ipv4Addr>,
    /// UDP port of the overlay on this node.
    pub data_path_port: u16,
    /// Whether a label forbids this node to relay other nodes' packets.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_relay: bool,
    /// Networks with a task on this node, and the ingress network.
    pub networks: TableList<TableNetwork>,
    /// The other nodes.
    pub peers: TableList<TablePeer>,
    /// Services with a VIP or a task on one of these networks, and all with published ports.
    pub services: TableList<TableService>,
}

/// A network.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TableNetwork {
    /// Id.
    pub id: String,
    /// Name.
    pub name: String,
    /// Whether it is the network of the routing mesh.
    pub ingress: bool,
    /// Whether containers on it must not reach the outside.
    pub internal: bool,
    /// IPv4 subnet; the first host address is the gateway's.
    pub subnet: Ipv4Network,
    /// IPv6 subnet, if any.
    pub subnet6: Option<Ipv6Network>,
    /// Only for the routing mesh: subnets of all networks of the cluster. No address in them is
    /// outside.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overlays: Vec<IpNetwork>,
    /// Packets of multicast and broadcast a second that each node sends to the others; 0: none.
    #[serde(default)]
    pub multicast_rate: u32,
    /// Only for the routing mesh, whose row all nodes get: the cluster's trusted subnets, if it has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trust: Option<Box<crate::TableTrust>>,
}

impl TableNetwork {
    /// Whether it is node-local: only names are known of it, and the data plane forwards no packets
    /// there. Its subnet is a [`crate::placeholder_subnet`].
    pub fn is_node_local(&self) -> bool {
        self.subnet.prefix() == 32 && self.subnet.ip().octets()[0] == 0
    }
}

/// Another node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TablePeer {
    /// Id.
    pub node_id: String,
    /// Host name.
    pub hostname: String,
    /// WireGuard public key, base64.
    pub public_key: String,
    /// Address and port of its WireGuard.
    pub endpoint: SocketAddr,
    /// Its overlay address.
    pub overlay: Ipv4Addr,
    /// Whether its tunnel accepts AES-256-GCM.
    #[serde(default)]
    pub accepts_aes: bool,
    /// Where it tells which connections are its proxy's. `None`: it has reported no address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain_addr: Option<SocketAddr>,
    /// Its WireGuard in the other address family, if the host has both.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_endpoints: Vec<SocketAddr>,
    /// Its advertised control port, if it is a manager.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control_port: Option<u16>,
    /// Whether a label forbids it to relay other nodes' packets.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_relay: bool,
    /// Source addresses it may use: its overlay address and those of its tasks.
    pub allowed_ips: Vec<IpNetwork>,
}

/// A service.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TableService {
    /// Id.
    pub id: String,
    /// Name, which DNS answers.
    pub name: String,
    /// Virtual addresses on the node's networks (with aliases); empty with `dnsrr`.
    pub vips: Vec<NetAddresses>,
    /// Ports that are published at all addresses. [`TableService::all_ports`] has the others, too.
    #[serde(with = "crate::port_ranges::list")]
    pub ports: Vec<PublishedPort>,
    /// Network options from its labels.
    #[serde(default)]
    pub options: ServiceOptions,
    /// Its tasks that have a node. Ended ones are included as long as their addresses are in use.
    pub tasks: Vec<TableTask>,
}

impl TableService {
    /// The VIPs of its second name on the node's networks.
    pub fn second_vips(&self) -> impl Iterator<Item = &NetAddresses> {
        let all = self.options.second_vips.iter();
        all.filter(|second| self.vips.iter().any(|vip| vip.network_id == second.network_id))
    }

    /// Whether it stands for a single container, which is on a network of the cluster and belongs
    /// to no service.
    pub fn is_container(&self) -> bool {
        self.id.len() > CLUSTER_ID
    }
}

/// Length of the ids of the cluster's objects.
const CLUSTER_ID: usize = 25;

/// A task of a service, on any node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TableTask {
    /// Id.
    pub id: String,
    /// Container name, `service.slot.id`.
    pub name: String,
    /// Further names in DNS: its container's short id and host name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub host_names: Vec<String>,
    /// Slot.
    pub slot: u64,
    /// Node it runs on.
    pub node_id: String,
    /// Whether it is a backend: running, healthy and not stopping.
    pub serving: bool,
    /// Whether its container has ended. Managers of earlier versions never say so.
    #[serde(default)]
    pub ended: bool,
    /// The effect of its readiness checks. Each node fills this in itself.
    #[serde(skip)]
    pub admission: crate::checks::Admission,
    /// Its addresses on the node's networks.
    pub networks: Vec<NetAddresses>,
}

impl TableTask {
    /// Whether its container is started but does not serve. A task has host names from its start
    /// until it is unhealthy or is to stop.
    pub fn is_starting(&self) -> bool {
        !self.serving && !self.ended && !self.host_names.is_empty()
    }
}

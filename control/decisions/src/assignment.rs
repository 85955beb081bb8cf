//! The assignment of a node: its tasks, and the table of its networks.
//!
//! [`assignment`] builds it from the whole state. [`crate::Tables`] produces the same in rows and
//! differences, without reading the whole state.
use crate::relays::{Reach, relays};
use crate::{
    serving::is_backend,
    spec::{network_of, node_local_networks},
    volumes::own_named_volumes,
};
use ipnetwork::IpNetwork;
use sha2::{Digest as _, Sha256};
use shoal_model::{
    AssignedTask, ContainerAttachment, Content, DependencyKind, MeshPorts, Meta, NetAddresses,
    NodeAssignment, NodeTable, Payload, PublishedPort, STACK_NETWORKS_OPTION, Service,
    ServiceOptions, State, TableNetwork, TablePeer, TableService, TableTask, TableTrust, Task,
    TaskState, TaskStatus, TaskTimes, Timestamp, TrustedSubnets, attachments,
    checks::{GROUP_VIPS_OPTION, SECOND_VIPS_OPTION},
    docker,
    exits::labels_for_nodes,
    needs, node_options, stack_in,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hasher as _},
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

/// The full assignment of a node, everything in order of ids; empty for an unknown node.
pub fn assignment(state: &State, node_id: &str) -> NodeAssignment {
    let Some(node) = state.nodes.get(node_id) else {
        return NodeAssignment { generation: state.version, ..NodeAssignment::default() };
    };
    // Ended tasks are included as long as the history keeps them. When they are missing, the node
    // deletes their containers and logs.
    let own: Vec<&Task> = state.tasks_of_node(node_id).filter(|t| t.is_assigned()).collect();
    let mut joined: BTreeSet<&str> = own
        .iter()
        .filter(|t| may_have_container(t))
        .flat_map(|t| t.addresses())
        .chain(node.attachments.iter().flat_map(|container| &container.networks))
        .map(|n| n.network_id.as_str())
        .chain(node.attachments.iter().flat_map(|proxy| &proxy.reaches).map(String::as_str))
        .filter(|id| state.network_of_tasks(id).is_some())
        .collect();
    // Every node may send to one with a task on the routing mesh.
    let ingress = state.ingress().map(|n| n.id.as_str());
    let uses_routing_mesh = ingress.is_some_and(|id| joined.contains(id));
    joined.extend(ingress);
    let table = NodeTable {
        overlay: node.overlay.address,
        data_path_port: data_path_port(state, node),
        no_relay: no_relay(node),
        networks: networks(state, &joined).into(),
        peers: peers(state, node_id, &joined, uses_routing_mesh).into(),
        services: services(state, &joined).into(),
    };
    let needed: BTreeSet<(DependencyKind, &str)> = own.iter().flat_map(|t| needs(t)).collect();
    let dependencies = needed.into_iter().filter_map(|(kind, id)| payload(state, kind, id));
    let dependencies = dependencies.map(Arc::new).collect();
    let tasks = own.into_iter().map(|t| assigned_task(state, t)).collect();
    NodeAssignment { generation: state.version, tasks, dependencies, table }
}

/// UDP port of the overlay on a node: its own, else the cluster's.
pub(crate) fn data_path_port(state: &State, node: &shoal_model::Node) -> u16 {
    let own = node.overlay.endpoint.map(|e| e.port());
    own.or(state.cluster.as_ref().map(|c| c.data_path_port)).unwrap_or_default()
}

/// See [`TablePeer::drain_addr`].
pub(crate) fn drain_addr(node: &shoal_model::Node) -> Option<SocketAddr> {
    node.description.as_ref()?.control_addr
}

/// See [`TablePeer::other_endpoints`]. No router translates this address, so its port is the cluster's.
pub(crate) fn other_endpoints(state: &State, node: &shoal_model::Node) -> Vec<SocketAddr> {
    let addr = node.description.as_ref().and_then(|description| description.other_addr);
    let Some((addr, cluster)) = addr.zip(state.cluster.as_ref()) else { return Vec::new() };
    vec![SocketAddr::new(addr.ip(), cluster.data_path_port)]
}

/// See [`TablePeer::control_port`].
pub(crate) fn control_port(node: &shoal_model::Node) -> Option<u16> {
    let addr: SocketAddr = node.manager_addr.as_ref()?.parse().ok()?;
    Some(addr.port())
}

/// See [`TablePeer::no_relay`].
pub(crate) fn no_relay(node: &shoal_model::Node) -> bool {
    shoal_labels::read(&node.labels, shoal_labels::RELAY, shoal_labels::parse_flag)
        == Ok(Some(false))
}

/// Whether the task has a node and may have a container there.
pub(crate) fn may_have_container(task: &Task) -> bool {
    task.is_assigned() && !task.status.state.is_terminal()
}

/// Whether packets of the task may still be in transit. A node refuses connections to an ended task
/// for some seconds, and its peers must receive that. Then the task's addresses are released.
pub(crate) fn is_announced(task: &Task) -> bool {
    task.is_assigned() && task.status.state != TaskState::Orphaned && task.times.released.is_none()
}

/// The short id and the host name of a task's container. They are names from its start, since the
/// members of a cluster may have to find each other before they are healthy, until it is to stop.
pub(crate) fn host_names(task: &Task) -> Vec<String> {
    /// Characters of a short id (Docker's).
    const SHORT_ID: usize = 12;
    /// Longest name in DNS (RFC 1035, 2.3.4).
    const MAX_NAME: usize = 253;
    let runs = task.desired == TaskState::Running && !task.status.state.is_terminal();
    let Some(container) = task.status.container.as_ref().filter(|c| runs && !c.unhealthy) else {
        return Vec::new();
    };
    let hostname = container.hostname.trim_end_matches('.');
    let names = container.id.get(..SHORT_ID).into_iter().chain([hostname]);
    names.filter(|name| (1..=MAX_NAME).contains(&name.len())).map(str::to_owned).collect()
}

/// A task as its own node gets it. Most of what the node reported is left out: otherwise it would
/// receive each of its own reports. It does get whether the task has run or ended, which a
/// restarted daemon needs. It also gets when and why the task ended, and tells that to a manager
/// that was restored from a backup.
pub(crate) fn assigned_task(state: &State, task: &Task) -> AssignedTask {
    let service = state.services.get(&task.service_id);
    let labels = service.and_then(|s| s.spec.labels.clone()).unwrap_or_default();
    let known = task.status.state;
    let (since, message, err) = end_of(&task.status).unwrap_or_default();
    let status = TaskStatus {
        state: if known < TaskState::Running { TaskState::Assigned } else { known },
        since,
        message: message.to_owned(),
        err: err.to_owned(),
        cause: task.status.cause,
        container: None,
    };
    AssignedTask {
        task: Task {
            meta: Meta::default(),
            status,
            not_before: Timestamp::default(),
            times: TaskTimes::default(),
            ..task.clone()
        },
        service_name: service_name(service, &task.name).to_owned(),
        service_labels: labels_for_nodes(labels.into_iter().collect()).into_iter().collect(),
        service_removed: service.is_none(),
        networks: task
            .networks
            .iter()
            .filter_map(|n| state.network_of_tasks(&n.network_id))
            .chain(node_local_networks(state, task).map(|(network, _)| network))
            .cloned()
            .collect(),
        registry_auth: registry_auth(service, task).cloned(),
        image_id: image_id(service, task).cloned(),
        own_volumes: service.map(|service| own_named_volumes(service, task)).unwrap_or_default(),
    }
}

/// Time, message and error of a final status.
fn end_of(status: &TaskStatus) -> Option<(Timestamp, &str, &str)> {
    status.state.is_terminal().then_some((status.since, &status.message, &status.err))
}

/// Credentials for a task's image, as long as its node may have to pull it.
fn registry_auth<'a>(service: Option<&'a Service>, task: &Task) -> Option<&'a Content> {
    let service = service.filter(|_| task.status.state < TaskState::Running)?;
    // A task of an earlier version must not send one registry's login to another.
    let shares_registry = |spec: &docker::ServiceSpec| {
        spec.task_template.as_ref().map(registry_of) == Some(registry_of(&task.spec))
    };
    if task.spec_version == service.spec_version || shares_registry(&service.spec) {
        service.registry_auth.as_ref()
    } else if service.previous_spec.as_ref().is_some_and(shares_registry) {
        service.previous_registry_auth.as_ref()
    } else {
        None
    }
}

/// The first component of the image's path: its registry, or its account on Docker Hub.
fn registry_of(template: &docker::TaskSpec) -> Option<&str> {
    let image = template.container_spec.as_ref()?.image.as_ref()?;
    image.split_once('/').map(|(registry, _)| registry)
}

/// The image that the managers chose for the task's version, if they still know it.
fn image_id<'a>(service: Option<&'a Service>, task: &Task) -> Option<&'a String> {
    let service = service?;
    let version = task.spec_version;
    if version == service.spec_version || service.placement_versions.contains(&version) {
        service.image_id.as_ref()
    } else if version == service.previous_spec_version {
        service.previous_image_id.as_ref()
    } else {
        None
    }
}

/// Name of a task's service. If the service was removed, it is taken from the task's name,
/// `SERVICE.SLOT.ID`.
fn service_name<'a>(service: Option<&'a Service>, task: &'a str) -> &'a str {
    service.map_or_else(|| task.rsplitn(3, '.').last().unwrap_or(task), Service::name)
}

/// Digest of [`assigned_task`] without the specification. It changes whenever the result does, so
/// that the result itself need not be stored.
pub(crate) fn digest(state: &State, task: &Task) -> u64 {
    // All fields are listed, so that a new one is not forgotten.
    let Task {
        id: _,
        meta: _,
        service_id,
        slot,
        node_id,
        spec: _,
        spec_version,
        name,
        desired,
        not_before: _,
        status,
        networks,
        lacks_addresses,
        made_by,
        // These never change.
        kept_files: _,
        replaces: _,
        expectation: _,
        restarts: _,
        job_iteration,
        times: _,
        assigned_generic_resources,
        host_ports,
        host_addresses,
        empty_volumes,
    } = task;
    let service = state.services.get(service_id);
    let labels = service.and_then(|s| s.spec.labels.as_ref());
    let labels: BTreeMap<&String, &String> = labels.into_iter().flatten().collect();
    let known = (status.state.max(TaskState::Starting), end_of(status));
    let on = networks.iter().filter_map(|at| state.network_of_tasks(&at.network_id));
    let on = on.chain(node_local_networks(state, task).map(|(network, _)| network));
    let on: Vec<(&str, u64)> = on.map(|n| (n.id.as_str(), n.meta.version)).collect();
    let of_task = (service_id, slot, node_id, spec_version, name, desired, known, networks);
    let of_job = (made_by, job_iteration, assigned_generic_resources, host_ports, host_addresses);
    let image = image_id(service, task);
    let of_others = (service_name(service, name), labels, on, registry_auth(service, task), image);
    let volumes = (service.map(|service| own_named_volumes(service, task)), empty_volumes);
    let mut hasher = Hashing(DefaultHasher::new());
    serde_json::to_writer(&mut hasher, &(of_task, of_job, of_others, volumes, lacks_addresses))
        .expect("it has text keys and plain values only");
    hasher.0.finish()
}

/// A writer that computes a digest.
struct Hashing(DefaultHasher);

impl io::Write for Hashing {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A secret or a config as nodes get it; `None` if it was removed while tasks still use it.
pub(crate) fn payload(state: &State, kind: DependencyKind, id: &str) -> Option<Payload> {
    state.dependencies(kind).get(id).map(|dependency| Payload::of(kind, dependency))
}

fn networks(state: &State, joined: &BTreeSet<&str>) -> Vec<TableNetwork> {
    let joined = joined.iter().filter_map(|id| state.network_of_tasks(id));
    joined.map(|of| network(state, of)).collect()
}

pub(crate) fn network(state: &State, network: &shoal_model::Network) -> TableNetwork {
    let all = state.networks_of_tasks().filter(|of| network.ingress && !of.is_node_local());
    TableNetwork {
        overlays: all.flat_map(subnets).collect(),
        id: network.id.clone(),
        name: network.name().to_owned(),
        ingress: network.ingress,
        internal: network.spec.internal == Some(true),
        subnet: network.subnet,
        subnet6: network.subnet6,
        // An earlier version may have stored any labels.
        multicast_rate: shoal_model::multicast_rate(&network.spec).unwrap_or(0),
        trust: network.ingress.then(|| trust(state)).flatten().map(Box::new),
    }
}

fn subnets(of: &shoal_model::Network) -> impl Iterator<Item = IpNetwork> + use<> {
    std::iter::once(IpNetwork::V4(of.subnet)).chain(of.subnet6.map(IpNetwork::V6))
}

fn trust(state: &State) -> Option<TableTrust> {
    let cluster = state.cluster.as_ref()?;
    let trusted = TrustedSubnets::of(&cluster.spec).ok().filter(|t| !t.subnets.is_empty())?;
    // As with Docker, the option counts whatever its value is.
    let may_be_plain = |of: &&shoal_model::Network| {
        !of.is_node_local() && !of.spec.options.iter().any(|all| all.contains_key("encrypted"))
    };
    // Managers of all versions keep this secret, and an operator can replace it.
    let key = Sha256::new_with_prefix("trusted subnets").chain_update(&cluster.join_tokens.manager);
    let overlays = state.networks_of_tasks().filter(may_be_plain).flat_map(subnets).collect();
    Some(TableTrust { trusted, key: key.finalize().into(), overlays })
}

fn peers(state: &State, node_id: &str, joined: &BTreeSet<&str>, all: bool) -> Vec<TablePeer> {
    let row = |n: &shoal_model::Node| -> Option<TablePeer> {
        let overlay = n.overlay.address?;
        let endpoint: SocketAddr = n.overlay.endpoint?;
        let mut allowed_ips = vec![IpNetwork::from(IpAddr::from(overlay))];
        let tasks = state.tasks_of_node(&n.id).filter(|t| is_announced(t));
        let tasks = tasks.map(|t| (t.id.as_str(), t.networks.as_slice()));
        let containers =
            n.attachments.iter().map(|c| (c.container.as_str(), c.networks.as_slice()));
        let all: BTreeMap<&str, &[NetAddresses]> = tasks.chain(containers).collect();
        for address in all.into_values().flat_map(|networks| addresses_on(networks, joined)) {
            allowed_ips.push(IpNetwork::from(IpAddr::from(address.v4)));
            allowed_ips.extend(address.v6.map(|v6| IpNetwork::from(IpAddr::from(v6))));
        }
        Some(TablePeer {
            node_id: n.id.clone(),
            hostname: n.hostname().to_owned(),
            public_key: n.overlay.public_key.clone()?,
            endpoint,
            overlay,
            accepts_aes: n.description.as_ref().is_some_and(|of_node| of_node.accepts_aes),
            drain_addr: drain_addr(n),
            other_endpoints: other_endpoints(state, n),
            control_port: control_port(n),
            no_relay: no_relay(n),
            allowed_ips,
        })
    };
    let on_one = |n: &&shoal_model::Node| {
        let tasks = state.tasks_of_node(&n.id).filter(|t| is_announced(t));
        let containers = n.attachments.iter().flat_map(|container| &container.networks);
        let mut all = tasks.flat_map(|t| t.addresses()).chain(containers);
        all.any(|at| joined.contains(at.network_id.as_str()))
    };
    let relays = relays(state, &state.nodes.values().filter_map(Reach::of).collect());
    let all = all || relays.contains(node_id);
    let is_relay = |id| state.ingress().is_some() && relays.contains(id);
    let others = state.nodes.values().filter(|n| n.id != node_id);
    others.filter(|n| all || is_relay(&n.id) || on_one(n)).filter_map(row).collect()
}

/// Addresses on the node's networks, in order of network ids.
fn addresses_on<'a>(
    all: impl IntoIterator<Item = &'a NetAddresses>,
    joined: &BTreeSet<&str>,
) -> Vec<NetAddresses> {
    let here = all.into_iter().filter(|a| joined.contains(a.network_id.as_str()));
    let mut here: Vec<NetAddresses> = here.cloned().collect();
    here.sort_by(|a, b| a.network_id.cmp(&b.network_id));
    here
}

pub(crate) fn services(state: &State, joined: &BTreeSet<&str>) -> Vec<TableService> {
    let mut tasks: BTreeMap<&str, Vec<TableTask>> = BTreeMap::new();
    for task in state.tasks.values().filter(|t| is_announced(t)) {
        let networks = addresses_on(task.addresses(), joined);
        let (Some(node_id), false) = (&task.node_id, networks.is_empty()) else { continue };
        tasks.entry(task.service_id.as_str()).or_default().push(TableTask {
            id: task.id.clone(),
            name: task.name.clone(),
            host_names: host_names(task),
            slot: task.slot,
            node_id: node_id.clone(),
            serving: is_backend(state, task),
            ended: task.status.state.is_terminal(),
            admission: Default::default(),
            networks,
        });
    }
    let row = |s: &Service| {
        let endpoint = s.endpoint.clone().unwrap_or_default();
        let vips = addresses_on(&endpoint.vips, joined);
        let tasks = tasks.remove(s.id.as_str()).unwrap_or_default();
        let concerns = !vips.is_empty() || !tasks.is_empty() || !endpoint.ports.is_empty();
        let (ports, options) = ports_and_options(state, s);
        concerns.then(|| TableService {
            id: s.id.clone(),
            name: s.name().to_owned(),
            vips,
            ports,
            options: ServiceOptions::from_accepted_labels(&options),
            tasks,
        })
    };
    let mut services: Vec<TableService> = state.services.values().filter_map(row).collect();
    for node in state.nodes.values() {
        let on_these = node.attachments.iter().filter_map(|container| {
            let networks = addresses_on(&container.networks, joined);
            (!networks.is_empty()).then(|| service_of(&node.id, container, networks))
        });
        services.extend(on_these);
    }
    services.sort_by(|a, b| a.id.cmp(&b.id));
    services
}

/// The service that stands for a single container in tables. It has no virtual address, so its name
/// stands for the container itself.
fn service_of(
    node: &str,
    container: &ContainerAttachment,
    networks: Vec<NetAddresses>,
) -> TableService {
    TableService {
        id: container.container.clone(),
        name: container.name.clone(),
        vips: Vec::new(),
        ports: Vec::new(),
        options: ServiceOptions::from_accepted_labels(&container.options()),
        tasks: vec![TableTask {
            id: container.container.clone(),
            name: container.name.clone(),
            host_names: Vec::new(),
            slot: 0,
            node_id: node.to_owned(),
            serving: true,
            ended: false,
            admission: Default::default(),
            networks,
        }],
    }
}

/// The ports of a service at all addresses, and its network options. These have its other ports, and
/// if it publishes any, the names of its networks, by which clients outside find it.
pub(crate) fn ports_and_options(
    state: &State,
    service: &Service,
) -> (Vec<PublishedPort>, BTreeMap<String, String>) {
    let given = service.endpoint.as_ref().map(|endpoint| endpoint.ports.as_slice());
    let ports = MeshPorts::of(&service.spec, given.unwrap_or_default());
    let endpoint = service.endpoint.iter().filter(|endpoint| !endpoint.ports.is_empty());
    let vips = endpoint.flat_map(|endpoint| &endpoint.vips);
    let networks = vips.filter_map(|vip| state.network_of_tasks(&vip.network_id));
    let networks: Vec<&str> = networks.map(|network| network.name()).collect();
    let mut options = node_options(&service.spec, &networks);
    options.extend(ports.option());
    options.extend(crate::exits::option(state, service));
    options.extend(stack_networks(state, service).map(|ids| (STACK_NETWORKS_OPTION.into(), ids)));
    if let Some(endpoint) = &service.endpoint {
        options.extend(vips_option(SECOND_VIPS_OPTION, &endpoint.second_vips));
        options.extend(vips_option(GROUP_VIPS_OPTION, &endpoint.group_vips));
    }
    (ports.open, options)
}

fn vips_option(name: &str, vips: &[NetAddresses]) -> Option<(String, String)> {
    if vips.is_empty() {
        return None;
    }
    Some((name.to_owned(), serde_json::to_string(vips).ok()?))
}

/// Ids of a service's networks that belong to its stack, with commas between.
fn stack_networks(state: &State, service: &Service) -> Option<String> {
    let stack = stack_in(service.spec.labels.as_ref())?;
    let networks = attachments(&service.spec).iter().filter_map(|at| network_of(state, at));
    let own = networks.filter(|network| stack_in(network.spec.labels.as_ref()) == Some(stack));
    let ids = Vec::from_iter(own.map(|network| network.id.as_str()));
    (!ids.is_empty()).then(|| ids.join(","))
}

#[cfg(test)]
mod tests;

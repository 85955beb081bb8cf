//! Allocates addresses of nodes and tasks, and virtual addresses and ports of services. Releases
//! the addresses of ended tasks.
use crate::{
    StrayAddresses,
    addresses::{FixedVips, Pools, Shortage, release},
    fixed_addresses::is_at,
    ports::{PortError, Ports},
    spec::network_of,
};
use shoal_labels::FrontendKind;
use shoal_model::{
    ADDRESS_CACHE_TIME, AddressOwner, AttachmentRequest, Change, ContainerAttachment,
    EndpointState, FixedAddresses, NetAddresses, Network, Node, NodeNetwork, NodeState, Object,
    ObjectKind, PortAddresses, Service, State, Task, TaskState, Timestamp, attachments, docker,
    has_frontend, publishes_ports, uses_routing_mesh, uses_vip,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

/// Reason while the routing mesh has no network: after the removal of one and before the next is
/// made.
const NO_INGRESS: &str = "no ingress network is present (docker network create --driver overlay --ingress NAME makes one)";

/// Allocates everything that is missing in the state. Failures are recorded in `endpoint.err` of
/// the service and `status.err` of the task, which stays `New`.
pub fn allocate(state: &State, now: Timestamp) -> Vec<Change> {
    Allocator::default().allocate(state, now)
}

/// The allocator with memory of its last call. It processes only what has changed since then, and
/// retries what has failed.
#[derive(Debug, Default)]
pub struct Allocator {
    /// Version of the state in the last call.
    version: Option<u64>,
    /// Nodes and services to process.
    nodes: BTreeSet<String>,
    services: BTreeSet<String>,
    fixed: FixedVips,
    retry_at: Option<Timestamp>,
}

impl Allocator {
    /// As [`allocate`].
    pub fn allocate(&mut self, state: &State, now: Timestamp) -> Vec<Change> {
        self.allocate_beside(state, &StrayAddresses::default(), now)
    }

    /// The same, beside containers that the state does not know.
    pub fn allocate_beside(
        &mut self,
        state: &State,
        strays: &StrayAddresses,
        now: Timestamp,
    ) -> Vec<Change> {
        self.follow(state);
        let mut fixed = std::mem::take(&mut self.fixed);
        self.services.iter().for_each(|id| fixed.update(state, id));
        let mut pools = Pools::of(state, strays, &fixed, now);
        let mut changes: Vec<Change> = release(state, now).collect();
        changes.extend(self.nodes(state, &mut pools));
        let endpoints = self.endpoints(state, &fixed, &mut pools, &mut changes);
        let mut tasks =
            Vec::from_iter(state.new_tasks().iter().filter_map(|id| state.tasks.get(id)));
        // An address goes first to a task whose predecessor was stopped to free it.
        tasks.sort_by_key(|task| !task.lacks_addresses || state.awaits_handover(task));
        for task in tasks {
            let Some(service) = state.services.get(&task.service_id) else { continue };
            let endpoint = endpoints.get(service.id.as_str()).or(service.endpoint.as_ref());
            let Some(endpoint) = endpoint else { continue };
            changes.extend(allocate_task(state, task, service, endpoint, &mut pools, now));
        }
        self.retry_at = pools.retry_at();
        self.fixed = fixed;
        changes
    }

    /// When a freed address becomes usable for something that waited in the last call.
    pub fn next_due(&self) -> Option<Timestamp> {
        self.retry_at
    }

    fn follow(&mut self, state: &State) {
        let touched = self.version.replace(state.version).and_then(|v| state.touched_since(v));
        let Some(touched) = touched else { return self.queue_all(state) };
        for (kind, id) in touched {
            let set = match kind {
                ObjectKind::Node => &mut self.nodes,
                ObjectKind::Service => &mut self.services,
                // Services and tasks that wait for a new network are in the queue anyway.
                ObjectKind::Network if state.networks.get(id).is_some_and(|n| !n.ingress) => {
                    continue;
                }
                ObjectKind::Network => return self.queue_all(state),
                // Tasks without addresses have an index of their own.
                ObjectKind::Task | ObjectKind::Cluster => continue,
                ObjectKind::Secret | ObjectKind::Config | ObjectKind::Record => continue,
            };
            if !set.contains(id) {
                set.insert(id.to_owned());
            }
        }
    }

    fn queue_all(&mut self, state: &State) {
        self.fixed = FixedVips::default();
        self.nodes = state.nodes.keys().cloned().collect();
        self.services = state.services.keys().map(str::to_owned).collect();
    }

    /// Nodes that get no address, or whose change may be refused, stay in the queue.
    fn nodes(&mut self, state: &State, pools: &mut Pools<'_>) -> Vec<Change> {
        let ingress = state.ingress();
        // Without a network of the routing mesh nodes keep their addresses, and get others in the
        // next one.
        let fits = |at: Ipv4Addr| ingress.is_none_or(|n| n.subnet.contains(at));
        let without = |node: &Node| !node.overlay.address.is_some_and(fits);
        let waits = |id: &str| {
            let node = state.nodes.get(id)?;
            (without(node) || node.attachments.iter().any(is_new)).then_some(node)
        };
        self.nodes.retain(|id| waits(id).is_some());
        let mut changes = Vec::new();
        for node in self.nodes.iter().filter_map(|id| waits(id)) {
            let mut new = node.clone();
            for attachment in new.attachments.iter_mut().filter(|attachment| is_new(attachment)) {
                allocate_attachment(state, attachment, pools);
            }
            let address = match without(node) {
                true => ingress.and_then(|ingress| {
                    pools.take(&ingress.id, &AddressOwner::Node, Vec::new()).ok()
                }),
                false => None,
            };
            match address {
                _ if !without(node) => {}
                Some(address) => {
                    new.overlay.address = Some(address.v4);
                    if [ingress, None].iter().any(|n| new.status.message == without_address(*n)) {
                        new.status.message.clear();
                    }
                }
                // A node that is down keeps its status, which has the reason for that. This message
                // is set when the node is back.
                None if node.status.state == NodeState::Down => {}
                None => new.status.message = without_address(ingress),
            }
            if new != *node {
                changes.push(Change::Put(Object::Node(Box::new(new))));
            }
        }
        changes
    }

    /// Allocates endpoints for the queued services. Services stay in the queue if their change may
    /// be refused or if something is missing.
    fn endpoints<'a>(
        &mut self,
        state: &'a State,
        fixed: &FixedVips,
        pools: &mut Pools<'a>,
        changes: &mut Vec<Change>,
    ) -> BTreeMap<&'a str, EndpointState> {
        let mut ports = Ports::of(state);
        let mut endpoints = BTreeMap::new();
        self.services.retain(|id| {
            let Some(service) = state.services.get(id) else { return false };
            let endpoint = endpoint(state, service, pools, &mut ports);
            let differs = service.endpoint.as_ref() != Some(&endpoint);
            let again = differs || !endpoint.err.is_empty() || fixed.is_waiting(id, &endpoint.vips);
            if differs {
                let service = Service { endpoint: Some(endpoint.clone()), ..service.clone() };
                changes.push(Change::Put(Object::Service(Arc::new(service))));
            }
            endpoints.insert(service.id.as_str(), endpoint);
            again
        });
        endpoints
    }
}

/// Whether a single container waits for addresses. One that cannot get them waits for its node,
/// which gives up.
fn is_new(attachment: &ContainerAttachment) -> bool {
    !attachment.is_allocated() && attachment.err.is_empty()
}

/// Allocates the addresses of a single container. It keeps those that it has and still requests.
fn allocate_attachment(state: &State, attachment: &mut ContainerAttachment, pools: &mut Pools<'_>) {
    let owner = AddressOwner::container(&attachment.name);
    let mut networks = Vec::with_capacity(attachment.requests.len());
    for request in &attachment.requests {
        let AttachmentRequest { network_id, v4, aliases } = request;
        let kept = attachment.networks.iter().find(|at| request.accepts(at));
        let at = match (kept, v4) {
            (Some(at), _) => Ok(NetAddresses { aliases: aliases.clone(), ..at.clone() }),
            (None, Some(v4)) => pools
                .take_fixed(network_id, *v4, aliases.clone())
                .ok_or_else(|| "Address already in use".to_owned()),
            (None, None) => pools
                .take(network_id, &owner, aliases.clone())
                .map_err(|shortage| explain(state, network_id, shortage)),
        };
        match at {
            Ok(at) => networks.push(at),
            Err(reason) => {
                attachment.err = reason;
                return;
            }
        }
    }
    attachment.networks = networks;
}

/// The status message of a node that gets no tasks because it has no overlay address.
fn without_address(ingress: Option<&Network>) -> String {
    let Some(ingress) = ingress else {
        return format!("it takes no tasks: {NO_INGRESS}, which gives each node its address");
    };
    format!(
        "it takes no tasks: no address is left in network {} ({}), which needs one for each node; \
         remove nodes, or recreate the network with a larger subnet",
        ingress.name(),
        ingress.subnet,
    )
}

/// The endpoint of a service: what it has already and still requests, and new allocations for the
/// rest.
fn endpoint<'a>(
    state: &'a State,
    service: &'a Service,
    pools: &mut Pools<'a>,
    ports: &mut Ports<'a>,
) -> EndpointState {
    let had = service.endpoint.clone().unwrap_or_default();
    let mut given = EndpointState::default();
    match ports.allocate(service, &had.ports) {
        Ok((ports, left_out)) => {
            given.ports = ports;
            given.err = left_out.map(|error| error.to_string()).unwrap_or_default();
        }
        Err(error @ PortError::InUse { .. }) => {
            given.err = format!("{error}: publish another port, or remove that service");
        }
        Err(error) => given.err = error.to_string(),
    }
    if let Err(error) = PortAddresses::of(&service.spec) {
        given.err = format!("its ports are closed, because {error}");
    }
    if state.ingress().is_none() && publishes_ports(&service.spec) {
        given.err = format!("no port can be published: {NO_INGRESS}");
    }
    if !uses_vip(&service.spec) {
        return given;
    }
    for (network, aliases) in wanted_networks(state, &service.spec, attachments(&service.spec)) {
        let kept = had.vips.iter().find(|v| v.network_id == network);
        let vip = match kept {
            Some(kept) => Ok(NetAddresses { aliases, ..kept.clone() }),
            None => pools.take(&network, &AddressOwner::vip(service), aliases),
        };
        match vip {
            Ok(vip) => given.vips.push(pools.with_fixed(service, vip)),
            Err(shortage) => {
                let why = explain(state, &network, shortage);
                given.err = format!("no virtual address for service {}: {why}", service.name());
            }
        }
    }
    if has_frontend(&service.spec, FrontendKind::SecondName) {
        add_second_vips(state, service, &had.second_vips, pools, &mut given);
    }
    if state.service_config(&service.id).traffic.group().is_some() {
        add_group_vips(state, service, &had.group_vips, pools, &mut given);
    }
    given
}

/// A member's static address leads to that member, so the group's name needs another VIP there.
fn add_group_vips(
    state: &State,
    service: &Service,
    had: &[NetAddresses],
    pools: &mut Pools<'_>,
    given: &mut EndpointState,
) {
    let fixed = FixedAddresses::of(service.spec.labels.as_ref());
    let is_static = |vip: &&NetAddresses| fixed.0.iter().any(|address| is_at(vip, *address));
    let owner = AddressOwner::group_vip(service);
    for network in given.vips.iter().filter(is_static).map(|vip| &vip.network_id) {
        let kept = had.iter().find(|vip| vip.network_id == *network).cloned();
        match kept.map_or_else(|| pools.take(network, &owner, Vec::new()), Ok) {
            Ok(vip) => given.group_vips.push(vip),
            Err(shortage) => {
                let why = explain(state, network, shortage);
                given.err = format!("no virtual address for the group: {why}");
            }
        }
    }
}

/// Gives the second name a VIP on each network that has names.
fn add_second_vips(
    state: &State,
    service: &Service,
    had: &[NetAddresses],
    pools: &mut Pools<'_>,
    given: &mut EndpointState,
) {
    let ingress = state.ingress().map(|network| &network.id);
    let owner = AddressOwner::second_vip(service);
    let networks = given.vips.iter().map(|vip| &vip.network_id);
    for network in networks.filter(|network| Some(*network) != ingress) {
        let kept = had.iter().find(|vip| vip.network_id == *network).cloned();
        match kept.map_or_else(|| pools.take(network, &owner, Vec::new()), Ok) {
            Ok(vip) => given.second_vips.push(vip),
            Err(shortage) => {
                let why = explain(state, network, shortage);
                given.err = format!("no virtual address for the second name: {why}");
            }
        }
    }
}

/// Allocates the addresses of a new task, which is then `Pending`. If something is missing, the
/// task stays `New` and its status has the reason. A successor goes ahead without the addresses that
/// its predecessor will free, and gets them in a later call.
fn allocate_task(
    state: &State,
    task: &Task,
    service: &Service,
    endpoint: &EndpointState,
    pools: &mut Pools<'_>,
    now: Timestamp,
) -> Option<Change> {
    let of_task = task.spec.networks.as_deref().filter(|list| !list.is_empty());
    let attached = of_task.unwrap_or_else(|| service.spec.networks.as_deref().unwrap_or_default());
    let wanted = wanted_networks(state, &service.spec, attached);
    if task.lacks_addresses {
        return complete_addresses(state, task, wanted, pools);
    }
    let mut err = endpoint.err.clone();
    let mut networks = Vec::new();
    let mut lacks_addresses = false;
    if err.is_empty() {
        let owner = AddressOwner::task(task);
        for (network, aliases) in wanted {
            match pools.take(&network, &owner, aliases) {
                Ok(address) => networks.push(address),
                // If an address is about to be usable, the predecessor need not stop first.
                Err(Shortage::Full) if can_inherit_address(state, task, &network) => {
                    lacks_addresses = true;
                }
                Err(shortage) => err = explain(state, &network, shortage),
            }
        }
    }
    let mut task = task.clone();
    if err.is_empty() {
        task.networks = networks;
        task.lacks_addresses = lacks_addresses;
        tracing::debug!(
            task = task.id,
            addresses = ?Vec::from_iter(task.networks.iter().map(|network| network.v4)),
            lacks_addresses,
            "allocated a task's addresses"
        );
        task.status.state = TaskState::Pending;
        task.status.since = now;
        task.status.message = "pending task scheduling".to_owned();
    } else if task.status.err == err {
        return None;
    } else {
        tracing::debug!(task = task.id, reason = err, "cannot allocate a task's addresses");
    }
    task.status.err = err;
    Some(Change::Put(Object::Task(task.into())))
}

/// Whether the task can be prepared now, and get its predecessor's address on this network later.
fn can_inherit_address(state: &State, task: &Task, network: &str) -> bool {
    let holds_one = |old: &Task| old.networks.iter().any(|held| held.network_id == network);
    state.predecessor(task).is_some_and(|old| old.is_wanted() && holds_one(old))
        && state.networks.contains_key(network)
}

/// Gives a successor all of its missing addresses, or none.
fn complete_addresses(
    state: &State,
    task: &Task,
    wanted: Vec<(String, Vec<String>)>,
    pools: &mut Pools<'_>,
) -> Option<Change> {
    let owner = AddressOwner::task(task);
    let mut networks = task.networks.clone();
    for (position, (network, aliases)) in wanted.into_iter().enumerate() {
        if networks.iter().any(|held| held.network_id == network) {
            continue;
        }
        match pools.take(&network, &owner, aliases) {
            Ok(address) => networks.insert(position, address),
            Err(shortage) => {
                return explain_missing_address(state, task, explain(state, &network, shortage));
            }
        }
    }
    tracing::debug!(task = task.id, "allocated a successor's remaining addresses");
    let mut task = Task { networks, lacks_addresses: false, ..task.clone() };
    if task.is_assigned() {
        task.status.err.clear();
    }
    Some(Change::Put(Object::Task(task.into())))
}

/// Until the task has a node, its error belongs to the scheduler.
fn explain_missing_address(state: &State, task: &Task, err: String) -> Option<Change> {
    if !task.is_assigned() || state.awaits_handover(task) || task.status.err == err {
        return None;
    }
    let mut task = task.clone();
    task.status.err = err;
    Some(Change::Put(Object::Task(task.into())))
}

/// Networks for a service's tasks with their aliases, without duplicates. The routing mesh's comes
/// first if the service uses it.
fn wanted_networks(
    state: &State,
    spec: &docker::ServiceSpec,
    attached: &[docker::NetworkAttachmentConfig],
) -> Vec<(String, Vec<String>)> {
    let mut wanted: Vec<(String, Vec<String>)> = Vec::new();
    if uses_routing_mesh(spec) {
        wanted.extend(state.ingress().map(|n| (n.id.clone(), Vec::new())));
    }
    for attachment in attached {
        let network = network_of(state, attachment);
        // A node assigns the addresses on its own networks.
        if network.is_none() && NodeNetwork::of(attachment).is_some()
            || network.is_some_and(Network::is_node_local)
        {
            continue;
        }
        // A missing network keeps its name, for the error message.
        let id =
            network.map(|n| n.id.clone()).or_else(|| attachment.target.clone()).unwrap_or_default();
        let aliases = attachment.aliases.clone().unwrap_or_default();
        match wanted.iter_mut().find(|(other, _)| *other == id) {
            Some((_, all)) => all.extend(aliases),
            None => wanted.push((id, aliases)),
        }
    }
    wanted
}

/// The text has no countdown, because each change of it is a write to the store.
fn explain(state: &State, network: &str, shortage: Shortage) -> String {
    match (shortage, state.networks.get(network)) {
        (Shortage::Cached(_), Some(network)) => format!(
            "no available IPv4 addresses on network {} ({}) yet, because clients may still cache the \
             freed ones: wait up to {} s, or use a network with a larger subnet",
            network.name(),
            network.subnet,
            ADDRESS_CACHE_TIME.as_secs(),
        ),
        _ => exhausted(state, network),
    }
}

fn exhausted(state: &State, network: &str) -> String {
    match state.networks.get(network) {
        Some(network) => format!(
            "no available IPv4 addresses on network {} ({}): remove tasks, or use a network with a larger subnet",
            network.name(),
            network.subnet
        ),
        None => format!(
            "network {network} not found: create it again, or update the service to one that exists"
        ),
    }
}

#[cfg(test)]
mod tests;

//! Turns the desired state into map contents. Pure.
mod edge;
mod proxies;

pub(crate) use edge::prefix;

use crate::{
    LbTable, ServiceEntry, TableError, TaskIndexes,
    ids::{Claimant, Ids, VipName},
    port_tasks,
    segments::{Segments, add_segments},
    services::Services,
    table::{EndpointEntry, HostPortEntry, LocalVeth, PortEntry, Protocol, VipEntry},
};
use shoal_labels::name;
use shoal_maps::{
    ANY_V4, ANY_V6, Address, AllowedKey, BACKEND_GROUP, Backend, BackendGroup, BackendKey, Caller,
    CallerKey, EgressInterface, EgressInterfaceKey, Endpoint, FIRST_HOST_PORT, FROM_TASK,
    HOST_ROUTE, IngressTask, MAX_ALLOWED_PAIRS, MAX_BACKENDS, MAX_CALLERS, MAX_ENDPOINTS,
    MAX_HOST_PORTS, MAX_NODE_ADDRESSES, MAX_PORT_ENTRIES, MAX_PORT_TASKS, MAX_ROUTES, MAX_VIPS,
    Masquerade, NodeConfig, OUTBOUND, PortKey, PortTasks, PortTasksKey, PublishedPort, SlotKey,
    Vip, backend_seal, id, port_address,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
};

/// Largest key of an ingress task: one bit of the Geneve VNI is a flag.
pub(crate) const MAX_INGRESS_KEY: u32 = FROM_TASK - 1;
/// Keys of host ports' ingress tasks for one address: a port of TCP or UDP each.
const PORT_KEYS: u32 = 1 << 17;
/// Number of such ranges that addresses are distributed to. If two addresses have the same one, the
/// next free key is taken.
const ADDRESS_KEYS: u32 = 1 << 14;
const FEWER_TASKS: &str = "run fewer tasks on networks this node takes part in";

/// Contents of the maps, desired or actual.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Contents {
    /// `CONFIG`.
    pub config: NodeConfig,
    /// `CONTROL_VETH`.
    pub control_veth: u32,
    /// `ENDPOINTS`.
    pub endpoints: BTreeMap<Address, Endpoint>,
    /// `CALLERS`.
    pub callers: BTreeMap<CallerKey, Caller>,
    /// `VIPS`.
    pub vips: BTreeMap<Address, Arc<Vip>>,
    /// `BACKENDS`.
    pub backends: BTreeMap<BackendKey, Arc<BackendGroup>>,
    /// `BACKEND_STATS` without the counters. Contains all known tasks, serving or not, so that a
    /// draining task keeps its counters.
    pub stats: TaskIndexes,
    /// Keys of `TRAFFIC`: local tasks.
    pub traffic: BTreeSet<u64>,
    /// `PORTS`.
    pub ports: BTreeMap<PortKey, PublishedPort>,
    /// `PORT_TASKS`.
    pub port_tasks: BTreeMap<PortTasksKey, Arc<PortTasks>>,
    /// `INGRESS_TASKS`.
    pub ingress_tasks: BTreeMap<u32, IngressTask>,
    /// `NODE_ADDRESSES`.
    pub node_addresses: BTreeSet<Address>,
    /// `SLOTS`.
    pub slots: BTreeMap<SlotKey, u32>,
    /// `ALLOWED`.
    pub allowed: BTreeSet<AllowedKey>,
    /// `SEGMENTS` and the maps that go with it.
    pub segments: Segments,
    /// `MASQUERADE`.
    pub masquerade: Masquerade,
    /// `EGRESS_LINKS`.
    pub egress_interfaces: BTreeMap<EgressInterfaceKey, EgressInterface>,
    /// `ROUTES`.
    pub routes: BTreeMap<Prefix, u32>,
    /// `SOURCES`, by interface and destination.
    pub sources: BTreeMap<(u32, Prefix), Address>,
}

impl Contents {
    /// Index of a task in `BACKEND_STATS`; 0 for a task that has none. The programs compare the id
    /// that is stored at the index, so they never count for the wrong task.
    fn index(&self, task: u64) -> u32 {
        self.stats.index(task).unwrap_or_default()
    }

    /// The backend in a slot of a VIP, if there is one.
    pub fn backend<'a>(&'a self, vip: &'a Vip, slot: u32) -> Option<&'a Backend> {
        let (service, network) = (vip.service, vip.network);
        let key = BackendKey { service, network, group: slot / BACKEND_GROUP, pad: 0 };
        let group = if key.group == 0 { &vip.backends } else { self.backends.get(&key)? };
        Some(&group[(slot % BACKEND_GROUP) as usize]).filter(|backend| backend.task != 0)
    }
}

/// Length of a prefix (of the mapped address for IPv4), and its first address.
pub type Prefix = (u32, Address);

/// Makes the map contents for a desired state. `previous` is what the maps hold. Tasks keep the
/// indexes that they have there.
///
/// # Errors
/// When the state contradicts itself or exceeds a bound.
pub fn contents(table: &LbTable, previous: &Contents) -> Result<Contents, TableError> {
    let mut ids = Ids::new(table);
    let mut c = Contents {
        config: NodeConfig {
            overlay: table.node.overlay.map_or(Address::NONE, |a| IpAddr::from(a).into()),
            overlay_ifindex: table.node.overlay_ifindex,
            uplink_ifindex: table.node.uplink_ifindex,
            overlay_mtu: table.node.overlay_mtu,
            has_policy: u32::from(table.services.iter().any(|service| service.policy.is_some())),
            label_key: table.node.label_key,
        },
        control_veth: table.node.control_ifindex,
        node_addresses: table.node.addresses.iter().map(|a| Address::from(*a)).collect(),
        ..Contents::default()
    };
    let services = Services::new(table);
    let of_endpoints = table.endpoints.iter().filter_map(|entry| entry.task.as_deref());
    let of_mesh = table.ingress_tasks.iter().map(|entry| entry.task.as_str());
    let tasks: BTreeSet<u64> = of_endpoints.chain(of_mesh).map(id).collect();
    check("tasks", tasks.len(), MAX_BACKENDS, FEWER_TASKS)?;
    c.stats = TaskIndexes::new(&tasks, &previous.stats);
    let mut endpoints = Vec::with_capacity(table.endpoints.len());
    for entry in &table.endpoints {
        endpoints.push(endpoint(&mut c, &mut ids, entry, &services)?);
    }
    // Collected in one step, because a hundred thousand insertions take long.
    c.endpoints = endpoints.into_iter().collect();
    add_segments(&mut c, &table.segments, &services)?;
    for caller in &table.callers {
        let network = ids.network(&caller.network)?;
        let service = services.of_task(&caller.task).map(|service| ids.service(&service.id));
        let value =
            Caller { task: ids.task(&caller.task)?, service: service.transpose()?.unwrap_or(0) };
        c.callers.insert(CallerKey { netns_cookie: caller.netns_cookie, network }, value);
    }
    for service in &table.services {
        let of_service = ids.service(&service.id)?;
        if service.policy.as_ref().is_some_and(|policy| policy.watches) {
            c.allowed.insert(AllowedKey::watched(of_service));
        }
        for from in service.policy.iter().flat_map(|policy| &policy.services) {
            c.allowed.insert(AllowedKey { service: of_service, from: ids.service(from)? });
        }
        for allowed in service.policy.iter().flat_map(|policy| &policy.ports) {
            let pair = AllowedKey { service: of_service, from: ids.service(&allowed.from)? };
            let port = allowed.port.to_be_bytes();
            c.allowed.insert(if allowed.by_proxy { pair.by_proxy_at(port) } else { pair.at(port) });
        }
    }
    for vip in &table.vips {
        add_vip(&mut c, &mut ids, vip, VipName::Main, &services)?;
    }
    for vip in &table.second_vips {
        add_vip(&mut c, &mut ids, vip, VipName::Second, &services)?;
    }
    for vip in &table.member_vips {
        add_vip(&mut c, &mut ids, vip, VipName::Member, &services)?;
    }
    for task in &table.ingress_tasks {
        let refused = TableError::IngressKey { task: task.task.clone(), key: task.key };
        if task.key == 0 || task.key > MAX_INGRESS_KEY {
            return Err(refused);
        }
        let of_task = ids.task(&task.task)?;
        let value = IngressTask {
            node: task.node.map_or(Address::NONE, |a| IpAddr::from(a).into()),
            v4: IpAddr::from(task.v4).into(),
            v6: task.v6.map_or(Address::NONE, |a| IpAddr::from(a).into()),
            task: of_task,
            stats: c.index(of_task),
            ..IngressTask::default()
        };
        if c.ingress_tasks.insert(task.key, value).is_some() {
            return Err(refused);
        }
    }
    add_ports(&mut c, &mut ids, &table.ports, &services)?;
    add_host_ports(&mut c, &mut ids, &table.host_ports, &table.withdrawn, &services)?;
    proxies::add(&mut c, &mut ids, table)?;
    add_port_addresses(&mut c, table);
    edge::add(&mut c, table);
    check_bounds(&c)?;
    Ok(c)
}

fn endpoint<'a>(
    c: &mut Contents,
    ids: &mut Ids<'a>,
    entry: &'a EndpointEntry,
    services: &Services<'a>,
) -> Result<(Address, Endpoint), TableError> {
    let mut value = Endpoint { network: ids.network(&entry.network)?, ..Endpoint::default() };
    if let Some(task) = &entry.task {
        value.task = ids.task(task)?;
        value.stats = c.index(value.task);
        if let Some(service) = services.of_task(task) {
            value.service = ids.service(&service.id)?;
            value.has_policy = u64::from(service.policy.is_some());
        }
    }
    if let Some(local) = entry.local {
        if local.ifindex == 0 {
            return Err(TableError::NoLink { address: entry.address });
        }
        set_veth(&mut value, &local);
        if value.task != 0 {
            c.traffic.insert(value.task);
        }
    }
    ids.claim(entry.address, entry.task.as_deref().map_or(Claimant::Node, Claimant::Task))?;
    Ok((entry.address.into(), value))
}

/// Makes an endpoint that of a container on this node.
pub(crate) fn set_veth(value: &mut Endpoint, local: &LocalVeth) {
    (value.ifindex, value.mac, value.host_mac) = (local.ifindex, local.mac, local.host_mac);
    let flag = |set: bool, flag: u32| if set { flag } else { 0 };
    value.flags = flag(local.outbound, OUTBOUND) | flag(local.host_route, HOST_ROUTE);
}

/// Adds a VIP with its backends. The slots are in the order of the tasks' ids, so that equal states
/// give equal slots. The backends of canaries follow the service's own. Preferred backends
/// come first within each service.
fn add_vip<'a>(
    c: &mut Contents,
    ids: &mut Ids<'a>,
    vip: &'a VipEntry,
    name: VipName,
    services: &Services<'a>,
) -> Result<(), TableError> {
    let network = ids.network(&vip.network)?;
    let service = ids.service(name.service_id(&vip.service, vip.address.is_ipv6()))?;
    ids.claim(vip.address, Claimant::Service(&vip.service))?;
    if !ids.vips.insert((service, network)) {
        return Err(TableError::VipTwice {
            service: vip.service.clone(),
            network: vip.network.clone(),
        });
    }
    let local = |address: IpAddr| c.endpoints.get(&address.into()).is_some_and(|e| e.ifindex != 0);
    let (backends, choice) = services.slots(vip, name, local);
    let mut first = BackendGroup::default();
    for (slot, backend) in (0..).zip(&backends) {
        if backend.address.is_ipv4() != vip.address.is_ipv4() {
            return Err(TableError::OtherFamily { vip: vip.address, backend: backend.address });
        }
        // The id was checked for collisions with the task's endpoint.
        let task = id(&backend.task);
        let address = backend.address.into();
        let endpoint = c.endpoints.get(&address);
        let Some(endpoint) = endpoint.filter(|e| e.network == network && e.task == task) else {
            return Err(TableError::NoEndpoint {
                address: backend.address,
                task: backend.task.clone(),
                service: vip.service.clone(),
                network: vip.network.clone(),
            });
        };
        let seal = backend_seal(&vip.address.into(), &address, task);
        let value = Backend { address, task, stats: endpoint.stats, seal };
        if choice.is_some_and(|choice| choice.affinity != 0) {
            c.slots.insert(SlotKey { service, network, task: value.task }, slot);
        }
        let key = BackendKey { service, network, group: slot / BACKEND_GROUP, pad: 0 };
        let group = match key.group {
            0 => &mut first,
            _ => Arc::make_mut(c.backends.entry(key).or_default()),
        };
        group[(slot % BACKEND_GROUP) as usize] = value;
    }
    let count = backends.len() as u32;
    let mut value = Vip { service, network, count, backends: first, ..Vip::default() };
    if let Some(choice) = choice {
        (value.has_options, value.choice) = (1, choice);
    }
    value.choice.wait_seconds =
        services.get(&vip.service).map_or(0, |service| service.wait_seconds);
    if services.get(&vip.service).is_some_and(|service| service.policy.is_some()) {
        value.policy = id(&vip.service);
    }
    c.vips.insert(vip.address.into(), Arc::new(value));
    Ok(())
}

fn add_ports<'a>(
    c: &mut Contents,
    ids: &mut Ids<'a>,
    ports: &'a [PortEntry],
    services: &Services<'a>,
) -> Result<(), TableError> {
    let mut owners: BTreeMap<PortKey, &PortEntry> = BTreeMap::new();
    for port in ports {
        if port.published == 0 || port.target == 0 {
            return Err(TableError::PortZero {
                service: port.service.clone(),
                published: port.published,
                target: port.target,
            });
        }
        let protocol = port.protocol.number();
        let key = PortKey::new(port.published.to_be_bytes(), protocol);
        if let Some(first) = owners.insert(key, port) {
            return Err(TableError::PortTwice {
                port: port.published,
                protocol: port.protocol,
                first: first.service.clone(),
                second: port.service.clone(),
            });
        }
    }
    // All ports of a service have the same tasks, so their entries are nearly the same.
    let mut published: BTreeMap<&str, PublishedPort> = BTreeMap::new();
    for (key, port) in owners {
        let target_port = port.target.to_be_bytes();
        let by_address = u8::from(port.addresses.is_some());
        if let Some(first) = published.get(port.service.as_str()) {
            c.ports.insert(key, PublishedPort { target_port, by_address, ..*first });
            continue;
        }
        let shares = services.published(port);
        for task in shares.iter().flat_map(|share| &share.tasks) {
            if !c.ingress_tasks.contains_key(task) {
                return Err(TableError::NoIngressTask {
                    port: port.published,
                    protocol: port.protocol,
                    service: port.service.clone(),
                    key: *task,
                });
            }
        }
        let (of_service, options) = (ids.service(&port.service)?, services.get(&port.service));
        let chosen = || port_tasks::indexed(&shares).filter(|(_, share)| share.weight > 0);
        let value = PublishedPort {
            service: of_service,
            backends: chosen().map(|(_, share)| share.tasks.len() as u32).sum(),
            target_port,
            affinity: u8::from(options.is_some_and(|service| service.affinity != 0)),
            closed: u8::from(options.is_some_and(ServiceEntry::is_closed)),
            by_address,
            wait_seconds: options.map_or(0, |service| service.wait_seconds),
            ignores_load: u8::from(options.is_some_and(ServiceEntry::ignores_load)),
            subsets: port_tasks::subsets(&shares),
            ..PublishedPort::default()
        };
        c.ports.insert(key, value);
        published.insert(&port.service, value);
        for (subset, share) in chosen() {
            let entry = |group| PortTasksKey { service: of_service, subset: subset as u32, group };
            let groups = port_tasks::groups(of_service, &share.tasks);
            c.port_tasks.extend(groups.map(|(group, tasks)| (entry(group), tasks)));
        }
    }
    Ok(())
}

/// Adds an entry for each address of the routing mesh's ports that are published on single ones, or
/// that have to leave some to a container. If the map is full, the rest stay closed: to refuse the
/// table would stop all other changes, too.
fn add_port_addresses(c: &mut Contents, table: &LbTable) {
    const ALL: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V6(Ipv6Addr::UNSPECIFIED)];
    let kept: BTreeSet<_> =
        table.host_ports.iter().map(|p| (p.protocol, p.published, p.address)).collect();
    for port in &table.ports {
        let addresses = port.addresses.as_deref().unwrap_or(&ALL);
        let is_free = |address: &&IpAddr| {
            let covering = [None, Some(ALL[usize::from(address.is_ipv6())]), Some(**address)];
            !covering.iter().any(|at| kept.contains(&(port.protocol, port.published, *at)))
        };
        let key = PortKey::new(port.published.to_be_bytes(), port.protocol.number());
        // The HTTP proxy may have taken the port over.
        let Some(&of_all) = c.ports.get(&key).filter(|port| port.by_address != 0) else { continue };
        let room = (MAX_PORT_ENTRIES as usize).saturating_sub(c.ports.len());
        for address in addresses.iter().filter(is_free).take(room) {
            let key = PortKey { address: port_address(&(*address).into()), ..key };
            c.ports.insert(key, PublishedPort { by_address: 0, ..of_all });
        }
    }
}

/// Adds the ports published on this node only. Each gets an ingress task with a key of its own. A
/// port published on single addresses has an entry for each address, and one with `by_address` set.
/// A port of a task without IPv6 has the same entries, for IPv4 alone: packets to the node's IPv6
/// addresses pass to the host, where the daemon relays them.
fn add_host_ports<'a>(
    c: &mut Contents,
    ids: &mut Ids<'a>,
    ports: &'a [HostPortEntry],
    withdrawn: &BTreeSet<String>,
    services: &Services<'a>,
) -> Result<(), TableError> {
    let fewer = "publish fewer ports on this node";
    check("ports published on this node only", ports.len(), MAX_HOST_PORTS, fewer)?;
    let mut by_number: BTreeMap<PortKey, Vec<&HostPortEntry>> = BTreeMap::new();
    for port in ports {
        if port.published == 0 || port.target == 0 {
            return Err(TableError::PortZero {
                service: port.task.clone(),
                published: port.published,
                target: port.target,
            });
        }
        let key = PortKey::new(port.published.to_be_bytes(), port.protocol.number());
        by_number.entry(key).or_default().push(port);
    }
    for (key, ports) in by_number {
        // A port that is published once, on all addresses or on those of one family, needs one
        // look-up.
        let alone = match ports[..] {
            _ if c.ports.contains_key(&key) => false,
            [port] => port.address.map_or(port.v6.is_some(), |address| address.is_unspecified()),
            _ => false,
        };
        if let Some(of_mesh) = c.ports.get_mut(&key) {
            // The entry stays for the packets that other nodes pass on.
            of_mesh.by_address = 1;
        } else if !alone {
            let single = PublishedPort {
                host_task: FIRST_HOST_PORT,
                by_address: 1,
                ..PublishedPort::default()
            };
            insert_port(c, key, single, ports[0])?;
        }
        for port in ports {
            let range = port.address.map_or(0, |on| port_address(&on.into()) % ADDRESS_KEYS);
            let mut value = host_port(c, ids, port, range)?;
            if withdrawn.contains(&port.task) {
                value.backends = 0;
            }
            let is_closed = services.of_task(&port.task).is_some_and(ServiceEntry::is_closed);
            value.closed = is_closed.into();
            let addresses = match port.address {
                _ if alone => vec![0],
                Some(address) => vec![port_address(&address.into())],
                // The relay would accept the connections of a closed port.
                None if port.v6.is_none() && !is_closed => vec![ANY_V4],
                None => vec![ANY_V4, ANY_V6],
            };
            for address in addresses {
                insert_port(c, PortKey { address, ..key }, value, port)?;
            }
        }
    }
    Ok(())
}

fn insert_port(
    c: &mut Contents,
    key: PortKey,
    value: PublishedPort,
    port: &HostPortEntry,
) -> Result<(), TableError> {
    match c.ports.insert(key, value) {
        None => Ok(()),
        Some(_) => Err(TableError::PortTwice {
            port: port.published,
            protocol: port.protocol,
            first: "another service".into(),
            second: format!("task {}", port.task),
        }),
    }
}

/// Adds the ingress task of a host port. Its key depends only on the port and the range of keys, so that
/// connections keep their task when other ports change.
fn host_port<'a>(
    c: &mut Contents,
    ids: &mut Ids<'a>,
    port: &'a HostPortEntry,
    range: u32,
) -> Result<PublishedPort, TableError> {
    let task = ids.task(&port.task)?;
    let udp = if port.protocol == Protocol::Udp { 1 << 16 } else { 0 };
    let mut key = FIRST_HOST_PORT + udp + u32::from(port.published) + range * PORT_KEYS;
    while c.ingress_tasks.contains_key(&key) {
        key += PORT_KEYS;
    }
    let of_family = |v4| port.address.is_none_or(|address| address.is_ipv4() == v4);
    let v4 = port.v4.filter(|_| of_family(true));
    let v6 = port.v6.filter(|_| of_family(false));
    let value = IngressTask {
        node: Address::NONE,
        v4: v4.map_or(Address::NONE, |a| IpAddr::from(a).into()),
        v6: v6.map_or(Address::NONE, |a| IpAddr::from(a).into()),
        task,
        stats: c.index(task),
        ..IngressTask::default()
    };
    c.ingress_tasks.insert(key, value);
    Ok(PublishedPort {
        service: task,
        host_task: key,
        backends: 1,
        target_port: port.target.to_be_bytes(),
        ..PublishedPort::default()
    })
}

fn check_bounds(c: &Contents) -> Result<(), TableError> {
    check("endpoints", c.endpoints.len(), MAX_ENDPOINTS, FEWER_TASKS)?;
    let backends = c.vips.values().map(|vip| vip.count as usize).sum();
    check("backends", backends, MAX_BACKENDS, FEWER_TASKS)?;
    let of_mesh = c.ingress_tasks.range(..FIRST_HOST_PORT).count();
    check("ingress tasks", of_mesh, MAX_ENDPOINTS, FEWER_TASKS)?;
    check("virtual addresses", c.vips.len(), MAX_VIPS, "attach services to fewer networks")?;
    let local = "run fewer containers on this node";
    check("attachments of local containers", c.callers.len(), MAX_CALLERS, local)?;
    check(
        "pairs of services in policies",
        c.allowed.len(),
        MAX_ALLOWED_PAIRS,
        concat!("name fewer services in labels ", name!(ALLOW_FROM)),
    )?;
    check("local tasks", c.traffic.len(), MAX_CALLERS, local)?;
    check(
        "addresses of this node",
        c.node_addresses.len(),
        MAX_NODE_ADDRESSES,
        "remove addresses from its links",
    )?;
    check(
        "groups of tasks behind published ports",
        c.port_tasks.len(),
        MAX_PORT_TASKS,
        FEWER_TASKS,
    )?;
    check("routes and subnets", c.routes.len(), MAX_ROUTES, "remove networks")
}

pub(crate) fn check(
    what: &'static str,
    found: usize,
    max: u32,
    remedy: &'static str,
) -> Result<(), TableError> {
    let max = max as usize;
    if found > max { Err(TableError::TooMany { what, found, max, remedy }) } else { Ok(()) }
}

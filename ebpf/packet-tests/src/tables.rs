//! The tables, filled as user space does.
use std::{
    array,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use aya::{
    Pod,
    maps::{Array, HashMap, LpmTrie, MapData, PerCpuArray, PerCpuHashMap, ProgramArray, lpm_trie},
    programs::SchedClassifier,
};
use shoal_maps::{
    Address, Attempt, AttemptEntry, BACKEND_GROUP, Backend, BackendGroup, BackendKey, BackendStats,
    CANDIDATES, CachedCaller, Caller, CallerKey, ConnectionState, CountedTask, DropReason,
    EgressInterface, EgressInterfaceKey, EjectedKey, Ejection, Endpoint, FIRST_HOST_PORT, Flow,
    FlowKey, GATEWAY, HOST_ROUTE, IngressTask, MAX_BACKENDS, MAX_SUBSETS, Masquerade, NodeConfig,
    OUTBOUND, PortKey, PortSubset, PortTasks, PortTasksKey, PublishedPort, SUBSET_RANGE, Traffic,
    Vip, attempt_index, backend_seal, caller_cache_index, connection_state, exit_program,
    port_address, source_key, stub_bit, stub_index, subnet_id, vip_filter_bit,
};

use crate::{Frame, Lease, system};

/// MAC address of a container's `eth0` in these tests, by its interface index.
pub fn local_mac(ifindex: u32) -> [u8; 6] {
    [2, 0, 0, 0, 0xcc, ifindex as u8]
}

/// MAC address of the host side.
pub fn host_mac(ifindex: u32) -> [u8; 6] {
    [2, 0, 0, 0, 0xaa, ifindex as u8]
}

/// Index of a task in `BACKEND_STATS` in these tests.
fn index(task: u64) -> u32 {
    task as u32 % MAX_BACKENDS
}

/// Programs that others reach by tail calls, with their indexes in `PROGRAMS`, and the calling
/// program; empty: all.
const TAIL_CALLED: [(u32, &str, &str); 14] = [
    (shoal_maps::EGRESS, "egress", "from_container"),
    (shoal_maps::NO_ENDPOINT, "no_endpoint", "from_container"),
    (shoal_maps::ANSWER, "answer", ""),
    (shoal_maps::ICMP_CONTAINER, "icmp_container", "from_container"),
    (shoal_maps::ICMP_OVERLAY, "icmp_overlay", "from_overlay"),
    (shoal_maps::ICMP_UPLINK, "icmp_uplink", "from_uplink"),
    (shoal_maps::SERVICE, "service", "from_container"),
    (shoal_maps::MESH, "mesh", "from_overlay"),
    (shoal_maps::SEGMENT, "segment", "from_container"),
    (shoal_maps::FLOOD, "flood", "from_container"),
    (shoal_maps::GROUP, "group", "from_overlay"),
    (shoal_maps::BARE_LINK, "bare_link", "from_link"),
    (shoal_maps::TO_PLAIN, "to_plain", "from_plain"),
    (shoal_maps::FROM_PLAIN, "from_plain", "from_plain"),
];

/// The maps of a loaded object.
#[derive(Default)]
pub struct Tables {
    /// The object.
    pub object: Lease,
}

impl Tables {
    /// Empty tables, with programs that another test may have loaded before. For tests that attach
    /// none, or detach them again.
    pub fn reused() -> Tables {
        Tables { object: Lease::take() }
    }

    /// Loads a packet program, and those that it reaches by tail calls.
    ///
    /// # Panics
    ///
    /// When one does not load.
    pub fn program(&mut self, name: &str) -> &mut SchedClassifier {
        let reached = TAIL_CALLED.into_iter().filter(|(.., of)| of.is_empty() || *of == name);
        for (index, tail_called, _) in reached {
            self.load_into("PROGRAMS", index, tail_called);
        }
        let program = self.object.classifier(name);
        if program.fd().is_err() {
            shoal_common::without_signals(|| program.load())
                .unwrap_or_else(|error| panic!("{name}: {error}"));
        }
        program
    }

    /// Loads the programs for traffic through an exit.
    pub fn load_exit_programs(&mut self) {
        for (index, name) in exit_program::ALL {
            self.load_into("EXIT_PROGRAMS", index, name);
        }
    }

    fn load_into(&mut self, array: &str, index: u32, name: &str) {
        let program = self.object.classifier(name);
        if program.fd().is_ok() {
            return;
        }
        shoal_common::without_signals(|| program.load())
            .unwrap_or_else(|error| panic!("{name}: {error}"));
        let program = program.fd().and_then(|fd| Ok(fd.try_clone()?)).expect("loaded");
        let map = self.object.map_mut(array).expect("a map");
        ProgramArray::try_from(map).and_then(|mut map| map.set(index, &program, 0)).expect(array);
    }

    /// A hash map by name.
    ///
    /// # Panics
    ///
    /// When the object has none such.
    pub fn hash<K: Pod, V: Pod>(&mut self, name: &str) -> HashMap<&mut MapData, K, V> {
        let map = self.object.map_mut(name).unwrap_or_else(|| panic!("no map {name}"));
        HashMap::try_from(map).unwrap_or_else(|error| panic!("map {name}: {error}"))
    }

    fn insert<K: Pod, V: Pod>(&mut self, name: &str, key: K, value: V) {
        self.hash(name)
            .insert(&key, &value, 0)
            .unwrap_or_else(|error| panic!("map {name}: {error}"));
    }

    /// Sets the programs' settings for the node.
    ///
    /// # Panics
    ///
    /// When the map refuses; likewise the functions below.
    pub fn config(&mut self, overlay: IpAddr, overlay_ifindex: u32, uplink_ifindex: u32) {
        let map = self.object.map_mut("CONFIG").expect("a map");
        let value = NodeConfig {
            overlay: overlay.into(),
            overlay_ifindex,
            uplink_ifindex,
            overlay_mtu: 1_420,
            has_policy: 0,
            label_key: 0,
        };
        Array::try_from(map).and_then(|mut map| map.set(0, &value, 0)).expect("CONFIG");
    }

    /// Adds a task's address; `ifindex` 0: on another node.
    pub fn endpoint(&mut self, address: IpAddr, network: u64, task: u64, ifindex: u32) {
        let (mac, host) = match ifindex {
            0 => ([0; 6], [0; 6]),
            _ => (local_mac(ifindex), host_mac(ifindex)),
        };
        let value = Endpoint {
            network,
            task,
            ifindex,
            mac,
            host_mac: host,
            stats: index(task),
            ..Endpoint::default()
        };
        self.insert("ENDPOINTS", Address::from(address), value);
        self.subnet(address);
    }

    /// Lets packets from an endpoint's address leave the cluster.
    pub fn outbound(&mut self, address: IpAddr) {
        self.flag(address, OUTBOUND);
    }

    /// Lets an endpoint and the host reach each other at their own addresses.
    pub fn host_route(&mut self, address: IpAddr) {
        self.flag(address, HOST_ROUTE);
    }

    /// Sets a flag of an endpoint.
    pub fn flag(&mut self, address: IpAddr, flag: u32) {
        let mut endpoints = self.hash::<Address, Endpoint>("ENDPOINTS");
        let endpoint = endpoints.get(&address.into(), 0).expect("an endpoint");
        let value = Endpoint { flags: endpoint.flags | flag, ..endpoint };
        endpoints.insert(&Address::from(address), &value, 0).expect("ENDPOINTS");
    }

    /// Adds the /24 or /64 of an address as a network's subnet.
    pub fn subnet(&mut self, address: IpAddr) {
        self.route(address, if address.is_ipv4() { 120 } else { 64 }, subnet_of(address));
    }

    /// Makes an address the gateway of its subnet, behind which the host has another address.
    pub fn gateway(&mut self, address: IpAddr, host: IpAddr) {
        self.route(address, 128, subnet_of(address) | GATEWAY);
        self.change_masquerade(|value| (value.host_v4, value.host_v6) = (host.into(), host.into()));
    }

    fn route(&mut self, address: IpAddr, length: u32, value: u32) {
        let key = lpm_trie::Key::new(length, Address::from(address).0);
        // The XDP program's object has no such map.
        let Some(map) = self.object.map_mut("ROUTES") else { return };
        let mut map: LpmTrie<_, [u8; 16], u32> = LpmTrie::try_from(map).expect("ROUTES");
        map.insert(&key, &value, 0).expect("ROUTES");
    }

    /// Sets the source address of the route to one address.
    pub fn source(&mut self, ifindex: u32, destination: IpAddr, source: IpAddr) {
        let key = lpm_trie::Key::new(32 + 128, source_key(ifindex, &destination.into()));
        let map = self.object.map_mut("SOURCES").expect("a map");
        let mut map: LpmTrie<_, [u8; 20], Address> = LpmTrie::try_from(map).expect("SOURCES");
        map.insert(&key, &Address::from(source), 0).expect("SOURCES");
    }

    /// Declares that an interface has a route to only one address of that address's family.
    pub fn stub(&mut self, ifindex: u32, reached: IpAddr) {
        let index = stub_index(ifindex, reached.is_ipv6());
        self.source(index, reached, reached);
        let all = lpm_trie::Key::new(32, source_key(index, &Address::NONE));
        let map = self.object.map_mut("SOURCES").expect("a map");
        let mut map: LpmTrie<_, [u8; 20], Address> = LpmTrie::try_from(map).expect("SOURCES");
        map.insert(&all, &Address::NONE, 0).expect("SOURCES");
        self.change_masquerade(|value| value.stubs |= stub_bit(ifindex, reached.is_ipv6()));
    }

    /// Sets the source ports of packets that leave, and the host veth.
    pub fn masquerade(&mut self, host_veth_ifindex: u32, first_port: u16, ports: u16) {
        self.change_masquerade(|value| {
            *value = Masquerade { host_veth_ifindex, first_port, ports, ..*value };
        });
    }

    /// Changes the settings for packets that leave.
    pub fn change_masquerade(&mut self, change: impl FnOnce(&mut Masquerade)) {
        let map = self.object.map_mut("MASQUERADE").expect("a map");
        let mut map = Array::try_from(map).expect("MASQUERADE");
        let mut value = map.get(&0, 0).expect("MASQUERADE");
        change(&mut value);
        map.set(0, &value, 0).expect("MASQUERADE");
    }

    /// Adds an egress interface with the node's address.
    pub fn egress_interface(&mut self, ifindex: u32, address: IpAddr) {
        let version = if address.is_ipv4() { 4 } else { 6 };
        let value =
            EgressInterface { address: address.into(), link_header: 14, is_inward: 0, mtu: 0 };
        self.insert("EGRESS_LINKS", EgressInterfaceKey { ifindex, version }, value);
    }

    /// Adds an egress interface whose MTU is the host's smallest.
    pub fn narrow_interface(&mut self, ifindex: u32, interface: EgressInterface) {
        let version = if interface.address.is_v4() { 4 } else { 6 };
        self.insert("EGRESS_LINKS", EgressInterfaceKey { ifindex, version }, interface);
        self.change_masquerade(|masquerade| masquerade.smallest_mtu = interface.mtu as u16);
    }

    /// Adds a VIP with its backends.
    pub fn vip(&mut self, vip: IpAddr, service: u64, network: u64, backends: &[(IpAddr, u64)]) {
        let mut first = BackendGroup::default();
        for (group, backends) in (0..).zip(backends.chunks(BACKEND_GROUP as usize)) {
            let mut value = BackendGroup::default();
            for (backend, &(address, task)) in value.iter_mut().zip(backends) {
                let (address, stats) = (Address::from(address), index(task));
                let seal = backend_seal(&vip.into(), &address, task);
                *backend = Backend { address, task, stats, seal };
                if self.stats(task).is_none() {
                    self.insert_stats(task);
                }
            }
            match group {
                0 => first = value,
                _ => self.insert("BACKENDS", BackendKey { service, network, group, pad: 0 }, value),
            }
        }
        let count = backends.len() as u32;
        let value = Vip { service, network, count, backends: first, ..Vip::default() };
        let (word, bit) = vip_filter_bit(&vip.into());
        let map = self.object.map_mut("VIP_FILTER").expect("a map");
        let mut filter: Array<_, u64> = Array::try_from(map).expect("VIP_FILTER");
        let before = filter.get(&word, 0).expect("VIP_FILTER");
        filter.set(word, &(before | 1 << bit), 0).expect("VIP_FILTER");
        self.insert("VIPS", Address::from(vip), value);
    }

    /// Records an old SYN to a task, from a socket connected through a VIP.
    pub fn attempt(&mut self, syn: &Frame, vip: IpAddr, task: u64) {
        let value = Attempt {
            vip: vip.into(),
            task,
            since: 1,
            sequence: syn.numbers[0],
            port: syn.destination.port().to_be_bytes(),
            ..Attempt::default()
        };
        self.set_attempt(flow_key(syn.source, syn.destination), value);
    }

    /// Makes a recorded SYN older.
    ///
    /// # Panics
    ///
    /// When there is none; likewise the functions below.
    pub fn age_attempt(&mut self, syn: &Frame, by: Duration) {
        let key = flow_key(syn.source, syn.destination);
        let map = self.object.map("ATTEMPTS").expect("a map");
        let map: Array<_, AttemptEntry> = Array::try_from(map).expect("ATTEMPTS");
        let known = map.get(&attempt_index(&key), 0).expect("ATTEMPTS");
        assert_eq!(known.key, key, "there is no attempt");
        let since = known.attempt.since - by.as_nanos() as u64;
        self.set_attempt(key, Attempt { since, ..known.attempt });
    }

    fn set_attempt(&mut self, key: FlowKey, attempt: Attempt) {
        let map = self.object.map_mut("ATTEMPTS").expect("a map");
        let mut map = Array::try_from(map).expect("ATTEMPTS");
        map.set(attempt_index(&key), &AttemptEntry { key, attempt }, 0).expect("ATTEMPTS");
    }

    /// The flow of TCP packets between two addresses.
    pub fn flow(&mut self, from: SocketAddr, to: SocketAddr) -> Option<Flow> {
        self.hash("FLOWS").get(&flow_key(from, to), 0).ok()
    }

    /// The same in `HALF_OPEN`.
    pub fn half_open(&mut self, from: SocketAddr, to: SocketAddr) -> Option<Flow> {
        self.hash("HALF_OPEN").get(&flow_key(from, to), 0).ok()
    }

    /// The state of a TCP connection, by its flow in either table.
    pub fn state(&mut self, from: SocketAddr, to: SocketAddr) -> Option<ConnectionState> {
        let flow = self.flow(from, to).or_else(|| self.half_open(from, to))?;
        Some(connection_state(true, flow.state_flags))
    }

    /// Number of flows in a table.
    pub fn entries(&mut self, name: &str) -> usize {
        self.hash::<FlowKey, Flow>(name).keys().count()
    }

    /// Makes all flows in `FLOWS` older.
    pub fn age(&mut self, seconds: u64) {
        self.age_all("FLOWS", seconds);
    }

    /// The same in any table of flows.
    pub fn age_all(&mut self, table: &str, seconds: u64) {
        // No flow can be older than the machine, which may have just been started for the tests.
        let age = seconds * 1_000_000_000;
        std::thread::sleep(Duration::from_nanos((age + 100_000_000).saturating_sub(self.now())));
        let mut flows = self.hash::<FlowKey, Flow>(table);
        let all: Vec<_> = flows.iter().map(|entry| entry.expect("an entry")).collect();
        for (key, mut flow) in all {
            flow.seen = flow.seen.saturating_sub(age);
            flows.insert(&key, &flow, 0).expect("room for what was there");
        }
    }

    /// Sets the idle timeout of a state.
    pub fn timeout(&mut self, state: ConnectionState, seconds: u64) {
        let map = self.object.map_mut("FLOW_TIMEOUTS").expect("a map");
        let mut map: Array<_, u64> = Array::try_from(map).expect("FLOW_TIMEOUTS");
        map.set(state as u32, &(seconds * 1_000_000_000), 0).expect("FLOW_TIMEOUTS");
    }

    /// Ejects a backend's port; `until` in monotonic time, ns.
    pub fn eject(&mut self, task: u64, port: u16, until: u64) {
        // Far from both limits, so that the programs can add to it.
        let until = until.min(u64::MAX / 2);
        self.insert(
            "EJECTIONS",
            ejected_key(task, port),
            Ejection { until, ..Ejection::default() },
        );
        let map = self.object.map_mut("EJECTED_UNTIL").expect("a map");
        Array::try_from(map)
            .and_then(|mut map| map.set(0, &(u64::MAX / 2), 0))
            .expect("EJECTED_UNTIL");
    }

    /// Gives a task a verdict that does not expire.
    pub fn verdict(&mut self, task: u64, share: u8, symptom: u8) {
        let verdict = Ejection { until: u64::MAX / 2, share, symptom, ..Ejection::default() };
        self.insert("EJECTIONS", EjectedKey::of_task(task), verdict);
        self.eject(0, 0, 0);
    }

    /// The ejection of a backend's port.
    pub fn ejection(&mut self, task: u64, port: u16) -> Option<Ejection> {
        self.hash("EJECTIONS").get(&ejected_key(task, port), 0).ok()
    }

    /// Makes an ejection older, ns.
    ///
    /// # Panics
    ///
    /// When it cannot be written.
    pub fn age_ejection(&mut self, task: u64, port: u16, by: u64) {
        if let Some(mut ejection) = self.ejection(task, port) {
            ejection.at -= by;
            ejection.until -= by;
            self.insert("EJECTIONS", ejected_key(task, port), ejection);
        }
    }

    /// Monotonic time, ns, as the programs see it.
    pub fn now(&self) -> u64 {
        system::now()
    }

    /// Time until which a backend's port is ejected, if it is.
    pub fn ejected(&mut self, task: u64, port: u16) -> Option<u64> {
        self.ejection(task, port).map(|ejection| ejection.until).filter(|until| *until != 0)
    }

    /// Removes an entry of a table keyed by address.
    pub fn remove(&mut self, name: &str, address: IpAddr) {
        self.object
            .map_mut(name)
            .map(|map| match name {
                "ENDPOINTS" => HashMap::<_, Address, Endpoint>::try_from(map)
                    .and_then(|mut map| map.remove(&address.into())),
                "NODE_ADDRESSES" => HashMap::<_, Address, u8>::try_from(map)
                    .and_then(|mut map| map.remove(&address.into())),
                other => panic!("{other} is not keyed by address"),
            })
            .expect("a map")
            .expect("an entry");
    }

    /// Attaches a network namespace to a network.
    pub fn caller(&mut self, netns_cookie: u64, network: u64) {
        self.insert("CALLERS", CallerKey { netns_cookie, network }, Caller::default());
    }

    /// Puts an entry in a key's place of the callers' cache.
    pub fn cache_caller(&mut self, key: &CallerKey, entry: CachedCaller) {
        let map = self.object.map_mut("CALLER_CACHE").expect("a map");
        let mut map = Array::try_from(map).expect("CALLER_CACHE");
        map.set(caller_cache_index(key), &entry, 0).expect("CALLER_CACHE");
    }

    /// One of the node's own addresses.
    pub fn node_address(&mut self, address: IpAddr) {
        self.insert("NODE_ADDRESSES", Address::from(address), 1_u8);
    }

    /// A published port of a service whose tasks have these keys.
    pub fn port(&mut self, published: u16, protocol: u8, target: u16, service: u64, tasks: &[u32]) {
        let count = tasks.len() as u32;
        let subset = MAX_SUBSETS - 1;
        for group in 0..count.div_ceil(CANDIDATES) {
            let first = (group * CANDIDATES) as usize;
            let tasks = array::from_fn(|at| tasks[(first + at) % tasks.len()]);
            let value = PortTasks { service, tasks };
            let key = PortTasksKey { service, subset: subset as u32, group };
            self.insert("PORT_TASKS", key, value);
        }
        let key = PortKey::new(published.to_be_bytes(), protocol);
        let mut value = PublishedPort {
            service,
            backends: count,
            target_port: target.to_be_bytes(),
            ..PublishedPort::default()
        };
        value.subsets[subset] = PortSubset { until: SUBSET_RANGE, count };
        self.insert("PORTS", key, value);
    }

    /// A port published on this node alone, for a task here.
    pub fn host_port(&mut self, published: u16, protocol: u8, target: u16, task: (IpAddr, u64)) {
        self.host_port_at(0, published, protocol, target, task);
    }

    /// The same on one of the node's addresses.
    pub fn host_port_on(
        &mut self,
        address: IpAddr,
        published: u16,
        protocol: u8,
        target: u16,
        task: (IpAddr, u64),
    ) {
        let value = PublishedPort { by_address: 1, ..PublishedPort::default() };
        self.insert("PORTS", PortKey::new(published.to_be_bytes(), protocol), value);
        let address = port_address(&address.into());
        self.host_port_at(address, published, protocol, target, task);
    }

    fn host_port_at(
        &mut self,
        address: u32,
        published: u16,
        protocol: u8,
        target: u16,
        task: (IpAddr, u64),
    ) {
        let host_task = FIRST_HOST_PORT + u32::from(published) + ((address % (1 << 14)) << 17);
        self.ingress_task(host_task, None, task.0, task.1);
        let key = PortKey { address, ..PortKey::new(published.to_be_bytes(), protocol) };
        let target_port = target.to_be_bytes();
        let value = PublishedPort {
            service: task.1,
            host_task,
            backends: 1,
            target_port,
            ..PublishedPort::default()
        };
        self.insert("PORTS", key, value);
    }

    /// Adds a task behind published ports; without a node it runs on this one.
    pub fn ingress_task(&mut self, key: u32, node: Option<IpAddr>, address: IpAddr, task: u64) {
        let node = node.map_or(Address::NONE, Address::from);
        let (v4, v6) = match address {
            IpAddr::V4(_) => (address.into(), Address::NONE),
            IpAddr::V6(_) => (Address::NONE, address.into()),
        };
        let value =
            IngressTask { node, v4, v6, task, stats: index(task), ..IngressTask::default() };
        self.insert("INGRESS_TASKS", key, value);
        self.insert_stats(task);
    }

    /// Adds counters for a task, at zero.
    pub fn insert_stats(&mut self, task: u64) {
        let value = CountedTask { task, stats: BackendStats::default() };
        self.counted().set(index(task), &value, 0).expect("BACKEND_STATS");
    }

    fn counted(&mut self) -> Array<&mut MapData, CountedTask> {
        let map = self.object.map_mut("BACKEND_STATS").expect("a map");
        Array::try_from(map).expect("BACKEND_STATS")
    }

    /// Counters of a task.
    pub fn stats(&mut self, task: u64) -> Option<BackendStats> {
        let counted = self.counted().get(&index(task), 0).expect("BACKEND_STATS");
        (counted.task == task).then_some(counted.stats)
    }

    /// Changes the counters of a task.
    ///
    /// # Panics
    ///
    /// When it has none.
    pub fn change_stats(&mut self, task: u64, change: impl FnOnce(&mut BackendStats)) {
        let mut stats = self.stats(task).expect("counters");
        change(&mut stats);
        self.counted().set(index(task), &CountedTask { task, stats }, 0).expect("BACKEND_STATS");
    }

    /// A task's packets, over all CPUs.
    pub fn traffic(&mut self, task: u64) -> Traffic {
        let map = self.object.map("TRAFFIC").expect("a map");
        let map: PerCpuHashMap<_, u64, Traffic> = PerCpuHashMap::try_from(map).expect("TRAFFIC");
        let Ok(values) = map.get(&task, 0) else { return Traffic::default() };
        values.iter().fold(Traffic::default(), |sum, value| Traffic {
            rx_packets: sum.rx_packets + value.rx_packets,
            rx_bytes: sum.rx_bytes + value.rx_bytes,
            tx_packets: sum.tx_packets + value.tx_packets,
            tx_bytes: sum.tx_bytes + value.tx_bytes,
        })
    }

    /// Packets dropped for a reason, over all CPUs.
    pub fn dropped(&mut self, reason: DropReason) -> u64 {
        let map = self.object.map("DROP_COUNTS").expect("a map");
        let map: PerCpuArray<_, u64> = PerCpuArray::try_from(map).expect("DROP_COUNTS");
        map.get(&(reason as u32), 0).expect("DROP_COUNTS").iter().sum()
    }
}

fn subnet_of(address: IpAddr) -> u32 {
    let mut first = Address::from(address);
    first.0[if address.is_ipv4() { 15 } else { 8 }..].fill(0);
    subnet_id(&first)
}

fn flow_key(from: SocketAddr, to: SocketAddr) -> FlowKey {
    FlowKey {
        source: from.ip().into(),
        destination: to.ip().into(),
        source_port: from.port().to_be_bytes(),
        destination_port: to.port().to_be_bytes(),
        protocol: 6,
        pad: [0; 3],
    }
}

fn ejected_key(task: u64, port: u16) -> EjectedKey {
    EjectedKey::of_port(task, port.to_be_bytes())
}

//! The maps: names and shapes, reading all of them, writing one change.
use crate::{
    Change, Contents, Counters, DestinationMaps, DirectTable, LbError, RequestMaps,
    callers::Callers, clients::ClientMaps, kernel, model::Memory, program_maps::ProgramMaps,
    responses::ResponseMaps, segment_maps::SegmentMaps, sizes::Machine, stats_memory::StatsMemory,
    vips::Vips, xdp,
};
use aya::{
    Ebpf,
    maps::{
        Array, HashMap, IterableMap as _, LpmTrie, Map, MapData, MapError, MapInfo, PerCpuArray,
        PerCpuHashMap, PerCpuValues, lpm_trie,
    },
};
use shoal_maps::{
    Address, Affinity, AffinityKey, AllowedKey, AttemptEntry, BackendGroup, BackendKey,
    CachedCaller, CachedSocket, Caller, CallerKey, CountedTask, EgressInterface,
    EgressInterfaceKey, EjectedKey, Ejection, Endpoint, ExpectedReplyKey, Flow, FlowKey,
    IngressTask, MAX_AFFINITIES, MAX_ALLOWED_PAIRS, MAX_ATTEMPTS, MAX_BACKEND_GROUPS, MAX_BACKENDS,
    MAX_CACHED_CALLERS, MAX_CACHED_SOCKETS, MAX_CALLERS, MAX_DROP_REASONS, MAX_EGRESS_INTERFACES,
    MAX_EJECTED, MAX_ENDPOINTS, MAX_EXPECTED_REPLIES, MAX_FLOWS, MAX_HALF_OPEN, MAX_HOST_PORTS,
    MAX_NODE_ADDRESSES, MAX_PORT_ENTRIES, MAX_PORT_TASKS, MAX_PROGRAMS, MAX_ROUND_ROBIN,
    MAX_ROUTES, MAX_TCP_STATS, MAX_UDP_FLOWS, MAX_VIPS, Masquerade, NodeConfig, PortKey, PortTasks,
    PortTasksKey, PublishedPort, RoundRobinKey, SlotKey, SocketVip, TcpKey, TcpSide, TcpStats,
    Traffic, UdpForward, UdpForwardKey, UdpReverse, UdpReverseKey, VIP_FILTER_WORDS, Vip,
};
use shoal_maps::{BanEnd, CLIENT_LISTS, ClientKey, MAX_BAN_ENTRIES, MAX_CLIENT_RULES};
use shoal_maps::{
    CONNECTION_STATES, EVENTS_BYTES, EventAllowance, EventSettings, FragmentPorts,
    MAX_DIRECT_NODES, MAX_FRAGMENTS, MAX_SOURCES, XDP_PORT_WORDS, source_key,
};
use shoal_maps::{
    EgressPolicy, MAX_ALLOWED_PREFIXES, MAX_RESOLVED, MAX_SEEN, Resolved, ResolvedKey, SeenKey,
    Watch,
};
use shoal_maps::{Exchanges, MAX_EXCHANGES, MAX_RESPONSES, ResponseKey, ResponseStats};
use shoal_maps::{Exit, ExitCaller, MAX_EXIT_CALLERS, MAX_EXIT_PREFIXES, exit_program};
use shoal_maps::{
    FLOATING, FloatingAddresses, MAX_MACS, MAX_SEGMENTS, MacKey, Member, MemberKey, Segment,
    SegmentSubnet, Station,
};
use shoal_maps::{HTTP_FILTER_WORDS, HttpPortKey, MAX_HTTP_PORTS, plain, waiting};
use std::{collections::BTreeMap, os::fd::AsFd as _, path::Path, sync::Arc};

/// `BPF_NOEXIST`: an existing counter stays.
pub(crate) const NO_EXIST: u64 = 1;

/// Name and sizes of a map.
pub(crate) struct Shape {
    pub(crate) name: &'static str,
    /// Size of a key, bytes.
    key: u32,
    /// Size of a value, bytes.
    value: u32,
    /// Maximum number of entries.
    pub(crate) entries: u32,
}

const fn shape<K, V>(name: &'static str, entries: u32) -> Shape {
    Shape { name, key: size_of::<K>() as u32, value: size_of::<V>() as u32, entries }
}

/// Every pinned map, with the types and bounds of `shoal-maps`.
pub(crate) const SHAPES: [Shape; 79] = [
    shape::<u32, NodeConfig>("CONFIG", 1),
    shape::<u32, u32>("CONTROL_VETH", 1),
    shape::<Address, Endpoint>("ENDPOINTS", MAX_ENDPOINTS),
    shape::<CallerKey, Caller>("CALLERS", MAX_CALLERS),
    shape::<u32, CachedCaller>("CALLER_CACHE", MAX_CACHED_CALLERS),
    shape::<u64, Segment>("SEGMENTS", MAX_SEGMENTS),
    shape::<MemberKey, Member>("MEMBERS", MAX_CALLERS),
    shape::<u32, Station>("STATIONS", MAX_CALLERS),
    shape::<lpm_trie::Key<[u8; 16]>, SegmentSubnet>("SEGMENT_SUBNETS", 2 * MAX_SEGMENTS),
    shape::<MemberKey, FloatingAddresses>("FLOATING_ADDRESSES", MAX_CALLERS),
    shape::<MacKey, u32>("MACS", MAX_MACS),
    shape::<u64, u64>("GROUP_RATES", MAX_SEGMENTS),
    shape::<Address, Vip>("VIPS", MAX_VIPS),
    shape::<u32, u64>("VIP_FILTER", VIP_FILTER_WORDS),
    shape::<BackendKey, BackendGroup>("BACKENDS", MAX_BACKEND_GROUPS),
    shape::<u32, CountedTask>("BACKEND_STATS", MAX_BACKENDS),
    shape::<u64, Traffic>("TRAFFIC", MAX_CALLERS),
    shape::<u32, u64>("DROP_COUNTS", MAX_DROP_REASONS),
    shape::<PortKey, PublishedPort>("PORTS", MAX_PORT_ENTRIES),
    shape::<PortTasksKey, PortTasks>("PORT_TASKS", MAX_PORT_TASKS),
    shape::<u32, IngressTask>("INGRESS_TASKS", MAX_ENDPOINTS + MAX_HOST_PORTS),
    shape::<Address, u8>("NODE_ADDRESSES", MAX_NODE_ADDRESSES),
    shape::<FlowKey, Flow>("FLOWS", MAX_FLOWS),
    shape::<FlowKey, Flow>("HALF_OPEN", MAX_HALF_OPEN),
    shape::<u32, u32>("ANY_MASKED", 1),
    shape::<u32, u32>("PROGRAMS", MAX_PROGRAMS),
    shape::<u32, AttemptEntry>("ATTEMPTS", MAX_ATTEMPTS),
    shape::<EjectedKey, Ejection>("EJECTIONS", MAX_EJECTED),
    shape::<u32, u64>("EJECTED_UNTIL", 1),
    shape::<u64, u64>("WAITING", waiting::MAX_WAITING),
    shape::<u64, u64>("LAST_WAKES", waiting::MAX_WOKEN),
    shape::<(), ()>("WAKES", waiting::WAKES_BYTES),
    shape::<UdpForwardKey, UdpForward>("UDP_FORWARD", MAX_UDP_FLOWS),
    shape::<UdpReverseKey, UdpReverse>("UDP_REVERSE", MAX_UDP_FLOWS),
    shape::<AffinityKey, Affinity>("AFFINITIES", MAX_AFFINITIES),
    shape::<SlotKey, u32>("SLOTS", MAX_BACKENDS),
    shape::<RoundRobinKey, u64>("ROUND_ROBIN", MAX_ROUND_ROBIN),
    shape::<AllowedKey, u8>("ALLOWED", MAX_ALLOWED_PAIRS),
    shape::<ExpectedReplyKey, u64>("EXPECTED_REPLY", MAX_EXPECTED_REPLIES),
    shape::<u32, CachedSocket>("SOCKET_CACHE", MAX_CACHED_SOCKETS),
    shape::<u32, SocketVip>("SOCKETS", 0),
    shape::<u32, u32>("OWN_CONGESTION", 0),
    shape::<u32, shoal_maps::QueueWatch>("QUEUE_WATCHES", 0),
    shape::<u32, Masquerade>("MASQUERADE", 1),
    shape::<EgressInterfaceKey, EgressInterface>("EGRESS_LINKS", MAX_EGRESS_INTERFACES),
    shape::<lpm_trie::Key<[u8; 16]>, u32>("ROUTES", MAX_ROUTES),
    shape::<lpm_trie::Key<[u8; 20]>, Address>("SOURCES", MAX_SOURCES),
    shape::<Address, u8>("DIRECT_NODES", MAX_DIRECT_NODES),
    shape::<u32, u64>("XDP_PORTS", XDP_PORT_WORDS),
    shape::<TcpKey, TcpStats>("TCP_STATS", MAX_TCP_STATS),
    shape::<u32, Exchanges>("EXCHANGES", MAX_EXCHANGES),
    shape::<ResponseKey, ResponseStats>("RESPONSES", MAX_RESPONSES),
    shape::<u64, u64>("REFUSALS", MAX_VIPS),
    shape::<u32, u64>("FLOW_TIMEOUTS", CONNECTION_STATES.len() as u32),
    shape::<FlowKey, FragmentPorts>("FRAGMENTS", MAX_FRAGMENTS),
    shape::<(), ()>("EVENTS", EVENTS_BYTES),
    shape::<u32, EventSettings>("EVENT_SETTINGS", 1),
    shape::<u32, EventAllowance>("EVENT_ALLOWANCE", 1),
    shape::<u32, u32>("CLIENT_LISTS", CLIENT_LISTS),
    shape::<ClientKey, BanEnd>("BANS", MAX_BAN_ENTRIES),
    shape::<ClientKey, u32>("CLIENT_RULES", 2 * MAX_CLIENT_RULES),
    shape::<u32, EgressPolicy>("EGRESS_POLICIES", MAX_CALLERS),
    shape::<ClientKey, u32>("ALLOWED_PREFIXES", 2 * MAX_ALLOWED_PREFIXES),
    shape::<ResolvedKey, Resolved>("RESOLVED", MAX_RESOLVED),
    shape::<u64, Watch>("WATCHES", MAX_CALLERS),
    shape::<SeenKey, u64>("SEEN", MAX_SEEN),
    shape::<u64, Exit>("EXITS", MAX_CALLERS),
    shape::<u32, ExitCaller>("EXIT_CALLERS", MAX_EXIT_CALLERS),
    shape::<ClientKey, u32>("EXIT_PREFIXES", MAX_EXIT_PREFIXES),
    shape::<u32, u32>("EXIT_PROGRAMS", exit_program::COUNT),
    shape::<u32, u64>("HTTP_FILTER", HTTP_FILTER_WORDS),
    shape::<HttpPortKey, Address>("HTTP_PORTS", MAX_HTTP_PORTS),
    shape::<u64, u32>("LISTENERS", MAX_CALLERS),
    shape::<u32, u64>("PROXY_CGROUP", 1),
    shape::<u32, plain::PlainConfig>("PLAIN_CONFIG", 1),
    shape::<u32, plain::PlainPeer>("PLAIN_PEERS", plain::MAX_PEERS),
    shape::<Address, u32>("PLAIN_NODES", plain::MAX_PEERS),
    shape::<Address, u32>("PLAIN_OWNERS", MAX_ENDPOINTS),
    shape::<lpm_trie::Key<[u8; 16]>, u32>("PLAIN_SUBNETS", MAX_ROUTES),
];

/// Refuses pinned maps of another shape. They may come from a build whose sources differ although
/// its layout version is the same.
pub(crate) fn check_shapes(dir: &Path) -> Result<(), LbError> {
    for Shape { name, key, value, entries } in SHAPES {
        if !dir.join(name).exists() {
            continue;
        }
        let info = MapInfo::from_pin(dir.join(name)).map_err(failed("look at", name))?;
        let found = (info.key_size(), info.value_size(), info.max_entries());
        let is_sized = name == "FLOWS" || Machine::SMALLEST.size(name, entries).first < entries;
        let entries = if is_sized { info.max_entries() } else { entries };
        if found != (key, value, entries) {
            let describe = |(k, v, n)| format!("{n} entries of {k} and {v} bytes");
            return Err(LbError::Shape {
                name,
                found: describe(found),
                expected: describe((key, value, entries)),
                dir: dir.into(),
            });
        }
    }
    Ok(())
}

/// The maps of a loaded object that user space reads or writes.
pub struct Maps {
    config: Array<MapData, NodeConfig>,
    control_veth: Array<MapData, u32>,
    pub(crate) endpoints: HashMap<MapData, Address, Endpoint>,
    callers: Callers,
    segments: SegmentMaps,
    slots: HashMap<MapData, SlotKey, u32>,
    allowed: HashMap<MapData, AllowedKey, u8>,
    pub(crate) vips: Vips,
    pub(crate) backends: HashMap<MapData, BackendKey, BackendGroup>,
    pub(crate) stats: StatsMemory,
    pub(crate) traffic: PerCpuHashMap<MapData, u64, Traffic>,
    pub(crate) drops: PerCpuArray<MapData, u64>,
    /// `EJECTIONS`, which the programs fill.
    pub ejected: HashMap<MapData, EjectedKey, Ejection>,
    pub(crate) tcp: PerCpuHashMap<MapData, TcpKey, TcpStats>,
    pub(crate) responses: ResponseMaps,
    ports: HashMap<MapData, PortKey, PublishedPort>,
    port_tasks: HashMap<MapData, PortTasksKey, PortTasks>,
    ingress_tasks: HashMap<MapData, u32, IngressTask>,
    node_addresses: HashMap<MapData, Address, u8>,
    masquerade: Array<MapData, Masquerade>,
    egress_interfaces: HashMap<MapData, EgressInterfaceKey, EgressInterface>,
    routes: LpmTrie<MapData, [u8; 16], u32>,
    sources: LpmTrie<MapData, [u8; 20], Address>,
    /// The maps that the programs fill themselves.
    pub program_maps: ProgramMaps,
    direct_nodes: HashMap<MapData, Address, u8>,
    direct_ports: Array<MapData, u64>,
    pub(crate) clients: ClientMaps,
    /// What containers may reach outside the cluster.
    pub destinations: DestinationMaps,
    /// What sends connections to the proxy.
    pub requests: RequestMaps,
}

impl Maps {
    /// Opens all maps in the loaded object.
    ///
    /// # Errors
    /// When one is missing or of another kind.
    pub fn take(ebpf: &Ebpf) -> Result<Maps, LbError> {
        Ok(Maps {
            config: take(ebpf, "CONFIG")?,
            control_veth: take(ebpf, "CONTROL_VETH")?,
            endpoints: take(ebpf, "ENDPOINTS")?,
            callers: Callers::take(ebpf)?,
            segments: SegmentMaps::take(ebpf)?,
            vips: Vips::take(ebpf)?,
            backends: take(ebpf, "BACKENDS")?,
            stats: StatsMemory::take(ebpf)?,
            traffic: take(ebpf, "TRAFFIC")?,
            drops: take(ebpf, "DROP_COUNTS")?,
            ejected: take(ebpf, "EJECTIONS")?,
            tcp: take(ebpf, "TCP_STATS")?,
            responses: ResponseMaps::take(ebpf)?,
            ports: take(ebpf, "PORTS")?,
            port_tasks: take(ebpf, "PORT_TASKS")?,
            slots: take(ebpf, "SLOTS")?,
            allowed: take(ebpf, "ALLOWED")?,
            ingress_tasks: take(ebpf, "INGRESS_TASKS")?,
            node_addresses: take(ebpf, "NODE_ADDRESSES")?,
            masquerade: take(ebpf, "MASQUERADE")?,
            egress_interfaces: take(ebpf, "EGRESS_LINKS")?,
            routes: take(ebpf, "ROUTES")?,
            sources: take(ebpf, "SOURCES")?,
            program_maps: ProgramMaps::take(ebpf)?,
            direct_nodes: take(ebpf, "DIRECT_NODES")?,
            direct_ports: take(ebpf, "XDP_PORTS")?,
            clients: ClientMaps::take(ebpf)?,
            destinations: DestinationMaps::take(ebpf)?,
            requests: RequestMaps::take(ebpf)?,
        })
    }

    /// Writes the ports with transport `direct`, and the nodes from which their packets are
    /// accepted. `old` is what was written last, if that is known.
    pub(crate) fn write_direct(
        &mut self,
        old: Option<&DirectTable>,
        new: &DirectTable,
    ) -> Result<(), LbError> {
        let name = "DIRECT_NODES";
        let trusted = match old {
            Some(old) => old.trusted_nodes(),
            None => all(self.direct_nodes.keys()).map_err(failed("read", name))?,
        };
        for node in trusted.difference(&new.trusted_nodes()) {
            put(&mut self.direct_nodes, name, *node, None)?;
        }
        for node in new.trusted_nodes().difference(&trusted) {
            put(&mut self.direct_nodes, name, *node, Some(1))?;
        }
        let ports = old.map(DirectTable::port_words).unwrap_or_default();
        xdp::words(&mut self.direct_ports, "XDP_PORTS", &ports, &new.port_words())
    }

    /// Reads all contents.
    ///
    /// # Errors
    /// When a map cannot be read.
    pub fn read(&self) -> Result<Contents, LbError> {
        let r = "read";
        // Floating addresses are the programs' own entries.
        let is_floating = |(_, endpoint): &(Address, Endpoint)| endpoint.flags & FLOATING != 0;
        let assigned = self.endpoints.iter().filter(|entry| match entry {
            Ok(entry) => !is_floating(entry),
            Err(error) => !matches!(error, MapError::KeyNotFound),
        });
        Ok(Contents {
            config: self.config.get(&0, 0).map_err(failed(r, "CONFIG"))?,
            control_veth: self.control_veth.get(&0, 0).map_err(failed(r, "CONTROL_VETH"))?,
            endpoints: all(assigned).map_err(failed(r, "ENDPOINTS"))?,
            segments: self.segments.read()?,
            callers: self.callers.read()?,
            vips: self.vips.read()?,
            backends: all(shared(self.backends.iter())).map_err(failed(r, "BACKENDS"))?,
            stats: self.stats.counted(),
            traffic: all(self.traffic.keys()).map_err(failed(r, "TRAFFIC"))?,
            ports: all(self.ports.iter()).map_err(failed(r, "PORTS"))?,
            port_tasks: all(shared(self.port_tasks.iter())).map_err(failed(r, "PORT_TASKS"))?,
            ingress_tasks: all(self.ingress_tasks.iter()).map_err(failed(r, "INGRESS_TASKS"))?,
            node_addresses: all(self.node_addresses.keys()).map_err(failed(r, "NODE_ADDRESSES"))?,
            slots: all(self.slots.iter()).map_err(failed(r, "SLOTS"))?,
            allowed: all(self.allowed.keys()).map_err(failed(r, "ALLOWED"))?,
            masquerade: self.masquerade.get(&0, 0).map_err(failed(r, "MASQUERADE"))?,
            egress_interfaces: all(self.egress_interfaces.iter())
                .map_err(failed(r, "EGRESS_LINKS"))?,
            routes: all(self.routes.iter().map(|entry| {
                let (key, ifindex) = entry?;
                Ok(((key.prefix_len(), Address(key.data())), ifindex))
            }))
            .map_err(failed(r, "ROUTES"))?,
            sources: all(self.sources.iter().map(|entry| {
                let (key, source) = entry?;
                let [a, b, c, d, destination @ ..] = key.data();
                let prefix = (key.prefix_len() - u32::BITS, Address(destination));
                Ok(((u32::from_ne_bytes([a, b, c, d]), prefix), source))
            }))
            .map_err(failed(r, "SOURCES"))?,
        })
    }

    /// Reads the tables that the programs fill themselves; `contents` is what the others hold.
    ///
    /// # Errors
    /// When a map cannot be read.
    pub fn memory(&self, contents: &Contents) -> Result<Memory, LbError> {
        let (counters, lists) = (Counters::read(self, contents)?, self.clients.read()?);
        self.program_maps.read(counters, &self.ejected, lists, self.destinations.read()?)
    }

    /// Index of the programs' end of the host veth.
    pub(crate) fn host_veth(&self) -> Result<u32, LbError> {
        Ok(self.masquerade.get(&0, 0).map_err(failed("read", "MASQUERADE"))?.host_veth_ifindex)
    }

    /// Writes one change. An entry that is to be removed may already be gone.
    ///
    /// # Errors
    /// When the kernel refuses it.
    pub fn write(&mut self, change: &Change) -> Result<(), LbError> {
        match *change {
            Change::Config(value) => {
                self.config.set(0, &value, 0).map_err(failed("write", "CONFIG"))
            }
            Change::ControlVeth(ifindex) => {
                self.control_veth.set(0, &ifindex, 0).map_err(failed("write", "CONTROL_VETH"))
            }
            Change::PortTasks(key, ref value) => {
                put(&mut self.port_tasks, "PORT_TASKS", key, value.as_deref().copied())
            }
            Change::Endpoint(key, value) => put(&mut self.endpoints, "ENDPOINTS", key, value),
            Change::Segment(ref change) => self.segments.write(change, &mut self.endpoints),
            Change::Caller(key, value) => self.callers.put(key, value),
            Change::Slot(key, value) => put(&mut self.slots, "SLOTS", key, value),
            Change::Allowed(key, there) => {
                put(&mut self.allowed, "ALLOWED", key, there.then_some(1))
            }
            Change::IngressTask(key, value) => {
                put(&mut self.ingress_tasks, "INGRESS_TASKS", key, value)
            }
            Change::Backend(key, ref value) => {
                put(&mut self.backends, "BACKENDS", key, value.as_deref().copied())
            }
            Change::Vip(key, ref value) => self.vips.put(key, value.as_deref().copied()),
            Change::Port(key, value) => put(&mut self.ports, "PORTS", key, value),
            Change::NodeAddress(key, there) => {
                put(&mut self.node_addresses, "NODE_ADDRESSES", key, there.then_some(1))
            }
            Change::Masquerade(value) => {
                self.masquerade.set(0, &value, 0).map_err(failed("write", "MASQUERADE"))
            }
            Change::EgressInterface(key, value) => {
                put(&mut self.egress_interfaces, "EGRESS_LINKS", key, value)
            }
            Change::Route((length, address), ifindex) => {
                let key = lpm_trie::Key::new(length, address.0);
                let written = match ifindex {
                    Some(ifindex) => self.routes.insert(&key, &ifindex, 0),
                    None => missing_is_fine(self.routes.remove(&key)),
                };
                written.map_err(failed("write", "ROUTES"))
            }
            Change::Source((ifindex, (length, address)), source) => {
                let key = lpm_trie::Key::new(u32::BITS + length, source_key(ifindex, &address));
                let written = match source {
                    Some(source) => self.sources.insert(&key, &source, 0),
                    None => missing_is_fine(self.sources.remove(&key)),
                };
                written.map_err(failed("write", "SOURCES"))
            }
            Change::Stats(index, task) => {
                let before = self.stats.write(index, task.unwrap_or(0));
                for side in [TcpSide::Client, TcpSide::Server].into_iter().filter(|_| before != 0) {
                    let key = TcpKey { task: before, side: side as u32, pad: 0 };
                    missing_is_fine(self.tcp.remove(&key)).map_err(failed("write", "TCP_STATS"))?;
                }
                Ok(())
            }
            Change::Traffic(key, true) => {
                // The programs add the entry, too, at a task's first packet.
                let made = zeros().and_then(|zeros| self.traffic.insert(&key, zeros, NO_EXIST));
                existing_is_fine(made).map_err(failed("write", "TRAFFIC"))
            }
            Change::Traffic(key, false) => {
                missing_is_fine(self.traffic.remove(&key)).map_err(failed("write", "TRAFFIC"))
            }
        }
    }
}

pub(crate) fn put<K: aya::Pod, V: aya::Pod>(
    map: &mut HashMap<MapData, K, V>,
    name: &'static str,
    key: K,
    value: Option<V>,
) -> Result<(), LbError> {
    match value {
        Some(value) => map.insert(&key, &value, 0),
        None => missing_is_fine(map.remove(&key)),
    }
    .map_err(failed("write", name))
}

/// A value of zero for each CPU.
fn zeros() -> Result<PerCpuValues<Traffic>, MapError> {
    let cpus = aya::util::nr_cpus().map_err(|(_, e)| MapError::IoError(e))?;
    Ok(PerCpuValues::try_from(vec![Traffic::default(); cpus])?)
}

pub(crate) fn missing_is_fine(result: Result<(), MapError>) -> Result<(), MapError> {
    match result {
        Err(MapError::KeyNotFound) => Ok(()),
        Err(MapError::SyscallError(e)) if e.io_error.raw_os_error() == Some(libc::ENOENT) => Ok(()),
        other => other,
    }
}

pub(crate) fn existing_is_fine(result: Result<(), MapError>) -> Result<(), MapError> {
    match result {
        Err(MapError::SyscallError(e)) if e.io_error.raw_os_error() == Some(libc::EEXIST) => Ok(()),
        other => other,
    }
}

/// Wraps large values in `Arc`s, because contents are copied.
pub(crate) fn shared<K, V>(
    entries: impl Iterator<Item = Result<(K, V), MapError>>,
) -> impl Iterator<Item = Result<(K, Arc<V>), MapError>> {
    entries.map(|entry| entry.map(|(key, value)| (key, Arc::new(value))))
}

pub(crate) fn all<T, C: FromIterator<T>>(
    entries: impl Iterator<Item = Result<T, MapError>>,
) -> Result<C, MapError> {
    entries.collect()
}

/// All entries of a hash map, read in batches. Those that change meanwhile may be missing.
pub(crate) fn entries<K: aya::Pod + Default + Ord, V: aya::Pod + Default>(
    map: &HashMap<MapData, K, V>,
    name: &'static str,
) -> Result<BTreeMap<K, V>, LbError> {
    let mut all = BTreeMap::new();
    let read =
        kernel::entries(map.map().fd(), &mut |key: &K, value: &V| _ = all.insert(*key, *value));
    read.map_err(MapError::IoError).map_err(failed("read", name))?;
    Ok(all)
}

/// Returns another handle of a map. The object keeps its own, because programs that are not loaded
/// yet refer to that descriptor.
pub(crate) fn take<T: TryFrom<Map, Error = MapError>>(
    ebpf: &Ebpf,
    name: &'static str,
) -> Result<T, LbError> {
    let Some(
        Map::Array(map)
        | Map::HashMap(map)
        | Map::LpmTrie(map)
        | Map::LruHashMap(map)
        | Map::PerCpuArray(map)
        | Map::PerCpuHashMap(map)
        | Map::PerCpuLruHashMap(map)
        | Map::RingBuf(map)
        | Map::SkStorage(map)
        | Map::SockHash(map),
    ) = ebpf.map(name)
    else {
        return Err(LbError::Missing { kind: "map", name });
    };
    let descriptor = map.fd().as_fd().try_clone_to_owned().map_err(MapError::IoError);
    descriptor
        .and_then(MapData::from_fd)
        .and_then(Map::from_map_data)
        .and_then(T::try_from)
        .map_err(failed("use", name))
}

/// Adds action and map to an error.
pub(crate) fn failed(action: &'static str, name: &'static str) -> impl FnOnce(MapError) -> LbError {
    move |source| LbError::Map { action, name, source }
}

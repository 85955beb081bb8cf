//! The maps. Layout and meaning: crate `shoal-maps`.
use aya_ebpf::{
    bindings::{BPF_F_MMAPABLE, BPF_F_NO_PREALLOC},
    btf_maps::SkStorage,
    macros::{btf_map, map},
    maps::{Array, HashMap, LpmTrie, LruHashMap, PerCpuArray, PerCpuHashMap, ProgramArray},
};
use shoal_maps::{
    Address, Affinity, AffinityKey, AllowedKey, AttemptEntry, BackendGroup, BackendKey,
    CONNECTION_STATES, CachedCaller, CachedSocket, Caller, CallerKey, CountedTask, EgressInterface,
    EgressInterfaceKey, EjectedKey, Ejection, Endpoint, ExpectedReplyKey, Flow, FlowKey,
    FragmentPorts, IngressTask, MAX_AFFINITIES, MAX_ALLOWED_PAIRS, MAX_ATTEMPTS,
    MAX_BACKEND_GROUPS, MAX_BACKENDS, MAX_CACHED_CALLERS, MAX_CACHED_SOCKETS, MAX_CALLERS,
    MAX_DROP_REASONS, MAX_EGRESS_INTERFACES, MAX_EJECTED, MAX_ENDPOINTS, MAX_EXPECTED_REPLIES,
    MAX_FLOWS, MAX_FRAGMENTS, MAX_HALF_OPEN, MAX_HOST_PORTS, MAX_NODE_ADDRESSES, MAX_PORT_ENTRIES,
    MAX_PORT_TASKS, MAX_PROGRAMS, MAX_ROUND_ROBIN, MAX_ROUTES, MAX_SOURCES, MAX_UDP_FLOWS,
    MAX_VIPS, Masquerade, NodeConfig, PortKey, PortTasks, PortTasksKey, PublishedPort,
    RoundRobinKey, SlotKey, SocketVip, Traffic, UdpForward, UdpForwardKey, UdpReverse,
    UdpReverseKey, VIP_FILTER_WORDS, Vip, vip_filter_bit,
};

/// The kernel allocates memory for each entry when it is added, since most clusters' tables are far
/// below their bounds.
pub(crate) const SPARSE: u32 = BPF_F_NO_PREALLOC;

#[map]
pub(crate) static CONFIG: Array<NodeConfig> = Array::with_max_entries(1, 0);
#[map]
pub(crate) static CONTROL_VETH: Array<u32> = Array::with_max_entries(1, 0);
#[map]
pub(crate) static ENDPOINTS: HashMap<Address, Endpoint> =
    HashMap::with_max_entries(MAX_ENDPOINTS, SPARSE);
#[map]
pub(crate) static CALLERS: HashMap<CallerKey, Caller> =
    HashMap::with_max_entries(MAX_CALLERS, SPARSE);
#[map]
pub(crate) static CALLER_CACHE: Array<CachedCaller> =
    Array::with_max_entries(MAX_CACHED_CALLERS, BPF_F_MMAPABLE);
#[map]
pub(crate) static VIPS: HashMap<Address, Vip> = HashMap::with_max_entries(MAX_VIPS, SPARSE);
#[map]
pub(crate) static VIP_FILTER: Array<u64> =
    Array::with_max_entries(VIP_FILTER_WORDS, BPF_F_MMAPABLE);
#[map]
pub(crate) static BACKENDS: HashMap<BackendKey, BackendGroup> =
    HashMap::with_max_entries(MAX_BACKEND_GROUPS, SPARSE);
#[map]
pub(crate) static BACKEND_STATS: Array<CountedTask> =
    Array::with_max_entries(MAX_BACKENDS, BPF_F_MMAPABLE);
/// One task for each pair of a local container and a network at most.
#[map]
pub(crate) static TRAFFIC: PerCpuHashMap<u64, Traffic> =
    PerCpuHashMap::with_max_entries(MAX_CALLERS, SPARSE);
#[map]
pub(crate) static DROP_COUNTS: PerCpuArray<u64> =
    PerCpuArray::with_max_entries(MAX_DROP_REASONS, 0);
#[map]
pub(crate) static PORTS: HashMap<PortKey, PublishedPort> =
    HashMap::with_max_entries(MAX_PORT_ENTRIES, SPARSE);
#[map]
pub(crate) static PORT_TASKS: HashMap<PortTasksKey, PortTasks> =
    HashMap::with_max_entries(MAX_PORT_TASKS, SPARSE);
#[map]
pub(crate) static INGRESS_TASKS: HashMap<u32, IngressTask> =
    HashMap::with_max_entries(MAX_ENDPOINTS + MAX_HOST_PORTS, SPARSE);
#[map]
pub(crate) static NODE_ADDRESSES: HashMap<Address, u8> =
    HashMap::with_max_entries(MAX_NODE_ADDRESSES, SPARSE);
#[map]
pub(crate) static FLOWS: HashMap<FlowKey, Flow> = HashMap::with_max_entries(MAX_FLOWS, SPARSE);
#[map]
pub(crate) static HALF_OPEN: LruHashMap<FlowKey, Flow> =
    LruHashMap::with_max_entries(MAX_HALF_OPEN, 0);
#[map]
pub(crate) static PROGRAMS: ProgramArray = ProgramArray::with_max_entries(MAX_PROGRAMS, 0);
/// Idle timeout of a flow, ns, by its `ConnectionState`; 0: none.
#[map]
pub(crate) static FLOW_TIMEOUTS: Array<u64> =
    Array::with_max_entries(CONNECTION_STATES.len() as u32, 0);
#[map]
pub(crate) static FRAGMENTS: LruHashMap<FlowKey, FragmentPorts> =
    LruHashMap::with_max_entries(MAX_FRAGMENTS, 0);
#[map]
pub(crate) static ATTEMPTS: Array<AttemptEntry> =
    Array::with_max_entries(MAX_ATTEMPTS, BPF_F_MMAPABLE);
#[map]
pub(crate) static EJECTIONS: LruHashMap<EjectedKey, Ejection> =
    LruHashMap::with_max_entries(MAX_EJECTED, 0);
#[map]
pub(crate) static EJECTED_UNTIL: Array<u64> = Array::with_max_entries(1, 0);
#[map]
pub(crate) static UDP_FORWARD: LruHashMap<UdpForwardKey, UdpForward> =
    LruHashMap::with_max_entries(MAX_UDP_FLOWS, 0);
#[map]
pub(crate) static UDP_REVERSE: LruHashMap<UdpReverseKey, UdpReverse> =
    LruHashMap::with_max_entries(MAX_UDP_FLOWS, 0);
#[map]
pub(crate) static AFFINITIES: LruHashMap<AffinityKey, Affinity> =
    LruHashMap::with_max_entries(MAX_AFFINITIES, 0);
#[map]
pub(crate) static SLOTS: HashMap<SlotKey, u32> = HashMap::with_max_entries(MAX_BACKENDS, SPARSE);
#[map]
pub(crate) static ROUND_ROBIN: LruHashMap<RoundRobinKey, u64> =
    LruHashMap::with_max_entries(MAX_ROUND_ROBIN, 0);
#[map]
pub(crate) static ALLOWED: HashMap<AllowedKey, u8> =
    HashMap::with_max_entries(MAX_ALLOWED_PAIRS, SPARSE);
#[map]
pub(crate) static EXPECTED_REPLY: LruHashMap<ExpectedReplyKey, u64> =
    LruHashMap::with_max_entries(MAX_EXPECTED_REPLIES, 0);
#[map]
pub(crate) static MASQUERADE: Array<Masquerade> = Array::with_max_entries(1, 0);
#[map]
pub(crate) static EGRESS_LINKS: HashMap<EgressInterfaceKey, EgressInterface> =
    HashMap::with_max_entries(MAX_EGRESS_INTERFACES, SPARSE);
/// By [`Address`] and prefix length.
#[map]
pub(crate) static ROUTES: LpmTrie<[u8; 16], u32> = LpmTrie::with_max_entries(MAX_ROUTES, 0);
/// By [`shoal_maps::source_key`] and prefix length.
#[map]
pub(crate) static SOURCES: LpmTrie<[u8; 20], Address> = LpmTrie::with_max_entries(MAX_SOURCES, 0);
/// Memory that can be mapped starts at a page, so that entries begin at cache lines.
#[map]
pub(crate) static SOCKET_CACHE: Array<CachedSocket> =
    Array::with_max_entries(MAX_CACHED_SOCKETS, BPF_F_MMAPABLE);
/// Freed with the socket: no bound, no eviction.
#[btf_map]
pub(crate) static SOCKETS: SkStorage<SocketVip> = SkStorage::new();

/// Highest indexes of `ATTEMPTS` and `SOCKET_CACHE`. The loader chooses their sizes, powers of two.
#[unsafe(no_mangle)]
pub(crate) static LAST_ATTEMPT: u32 = MAX_ATTEMPTS - 1;
#[unsafe(no_mangle)]
pub(crate) static LAST_CACHED_SOCKET: u32 = MAX_CACHED_SOCKETS - 1;

/// Wraps an index around the end of an array.
#[inline(always)]
pub(crate) fn wrap(index: u32, last: &'static u32) -> u32 {
    // SAFETY: a constant. The read is volatile, so that the compiler does not assume its value.
    index & unsafe { core::ptr::read_volatile(last) }
}

/// Looks up a value in a hash map. The kernel keeps its memory for the run of the program. As in
/// every BPF program, an entry that is being replaced may be seen half changed.
macro_rules! found {
    ($map:ident, $key:expr) => {
        // SAFETY: plain integers: any bytes are a valid value.
        unsafe { $crate::maps::$map.get($key) }
    };
}
pub(crate) use found;

/// The VIP with an address, if there is one. For most addresses that are no VIP, the filter
/// `VIP_FILTER` saves the look-up in `VIPS`.
#[inline(always)]
pub(crate) fn vip(address: &Address) -> Option<&'static Vip> {
    let (word, bit) = vip_filter_bit(address);
    match VIP_FILTER.get(word) {
        Some(bits) if bits >> bit & 1 == 0 => None,
        _ => found!(VIPS, address),
    }
}

//! Layout of the BPF maps: the contract between the kernel-side programs and user space.
//!
//! Byte order: addresses and every field called `*port` hold **network order** bytes, as on the wire
//! and in `bpf_sock_addr`. Everything else (ids, counts, interface indexes, times) is in the order of
//! the machine.
//!
//! Addresses are 16 bytes; IPv4 is mapped (`::ffff:a.b.c.d`), so both families share maps and code.
//!
//! Ids of services, networks, nodes and tasks are 64-bit hashes of the cluster's object ids
//! ([`id`]). A restarted daemon computes them again and so understands the pinned maps. Zero means
//! "none".
//!
//! Every type is `repr(C)` with explicit padding that must be zero: map keys are compared bytewise.
#![cfg_attr(not(feature = "user"), no_std)]

mod calls;
mod choice;
mod client_port;
mod clients;
mod congestion;
mod connection;
mod destinations;
mod drop;
mod egress;
mod event;
mod exchange;
mod exits;
pub mod firewall;
mod flow;
mod hash;
mod label;
pub mod lane;
mod metadata;
mod names;
pub mod plain;
mod policy;
mod port_tasks;
mod requests;
mod responses;
mod retry;
mod segment;
mod service;
mod tail_calls;
mod tcp;
pub mod waiting;
mod workers;
mod xdp;

pub use calls::{CallKey, CallStats, MAX_CALL_DESTINATIONS, MAX_CALL_WATCHES};
pub use choice::{
    Affinity, AffinityKey, Algorithm, Choice, MAX_AFFINITIES, MAX_ROUND_ROBIN, MAX_SUBSETS,
    RoundRobinKey, SUBSET_RANGE, SlotKey, Subset,
};
pub use client_port::{choose_mask, masked_port, rank_mask};
pub use clients::{
    ADMITTED, BanEnd, CLIENT_LISTS, ClientBits, ClientKey, HAS_BANS, HAS_CLIENT_RULES,
    MAX_BAN_ENTRIES, MAX_CLIENT_RULES, MAX_NESTED_BANS, REFUSED,
};
pub use congestion::{Congestion, DISTANT_US, QueueWatch, RoundTrips};
pub use connection::{
    CONNECTION_STATES, ConnectionState, TCP_ACK, TCP_EVENTS, TCP_FIN, TCP_RST, TCP_SYN,
    connection_state, next_state_flags, state_flags,
};
pub use destinations::{
    ANY_PORT, Answer, AnswerKey, EgressPolicy, MAX_ALLOWED_PREFIXES, MAX_ANSWERS, MAX_RESOLVED,
    MAX_SEEN, MAX_SEEN_OF_SERVICE, MAX_WATCHED_NAMES, RESOLVED_LIFETIME, Resolved, ResolvedKey,
    SEEN_LIFETIME, SeenKey, SeenKind, Watch, prefix_list,
};
pub use drop::{DROP_REASONS, DropReason, MAX_DROP_REASONS};
pub use egress::{
    ANY_OUTBOUND, ASK_FIREWALL, ASK_FIREWALL_EGRESS, EgressInterface, EgressInterfaceKey, GATEWAY,
    HAS_IPSEC, HOST_ROUTE, HOST_TASK, HOST_VETH_MACS, INTERNAL, IPSEC, LOCAL_ROUTE,
    LOOPBACK_IFINDEX, MAX_EGRESS_INTERFACES, MAX_ROUTES, MAX_SOURCES, Masquerade, NO_LINK_LOCAL,
    OUTBOUND, PROXY, ROUTED, is_masqueraded_by_address, source_key, stub_bit, stub_index,
    subnet_id, substitute_address,
};
pub use event::{
    EVENT_BURST, EVENT_COST, EVENT_HEADERS, EVENTS_BYTES, EventAllowance, EventHeader, EventHook,
    EventSettings, EventVerdict, PacketEvent, SocketEvent,
};
pub use exchange::{Exchange, Exchanges, HAS_DATA, MAX_EXCHANGES, Observed, exchange_hash, stage};
pub use exits::{
    ALL_DESTINATIONS, Exit, ExitCaller, FROM_EXIT_VNI, MAX_EXIT_CALLERS, MAX_EXIT_PREFIXES,
    MAX_PREFIXES_OF_EXIT, THROUGH_EXIT, exit_program, exit_way,
};
pub use flow::{
    Flow, FlowAction, FlowKey, FragmentPorts, UdpForward, UdpForwardKey, UdpReverse, UdpReverseKey,
    reverse_key,
};
pub use hash::{client_hash, flow_hash, mix, outer_source_port};
pub use label::{LABEL_V4, LABEL_V6, LABELLED_V4, LABELLED_V6, Label, LabelV4, LabelV6, label_key};
pub use metadata::{RESOLVER_PORT, RESOLVERS, is_link_local_or_metadata};
pub use names::{
    DNSSEC_OK, MAX_ANSWER_RECORDS, MAX_ANSWERED_NAME, MAX_NAME_ANSWERS, NameAnswer, NameKey,
    OPT_FLAGS, OPT_LENGTH, lower_case,
};
pub use policy::{AllowedKey, ExpectedReplyKey, MAX_ALLOWED_PAIRS, MAX_EXPECTED_REPLIES};
pub use port_tasks::{
    CANDIDATES, MAX_PORT_TASKS, PortCandidates, PortSubset, PortTasks, PortTasksKey,
    best_port_task, port_candidates,
};
pub use requests::{HTTP_FILTER_WORDS, HttpPortKey, MAX_HTTP_PORTS};
pub use responses::{
    LastClient, MAX_RESPONSES, RESPONSE_BUCKETS, RESPONSE_FIRST_US, Reach, ResponseKey,
    ResponseStats, response_bucket,
};
pub use retry::{
    Attempt, AttemptEntry, EjectedKey, Ejection, FULL_SHARE, attempt_index, stray, symptom,
};
pub use segment::{
    FLOATING, FloatingAddresses, GROUP_BURST, GROUP_VNI, MAX_FLOATING, MAX_MACS, MAX_SEGMENT_LINKS,
    MAX_SEGMENT_NODES, MAX_SEGMENTS, MAX_STATION_NETWORKS, MacKey, Member, MemberKey, STATION,
    Segment, SegmentSubnet, Station,
};
pub use service::{
    ANY_V4, ANY_V6, BACKEND_GROUP, Backend, BackendGroup, BackendKey, BackendStats, CachedSocket,
    CountedTask, IngressTask, MAX_CATCH_UP, PortKey, PublishedPort, SocketVip, Traffic, Vip,
    backend_seal, port_address, relay_stand_in,
};
pub use tail_calls::{
    ANSWER, AnswerKind, BARE_LINK, EGRESS, FLOOD, FROM_PLAIN, GROUP, ICMP_CONTAINER, ICMP_OVERLAY,
    ICMP_UPLINK, MAX_PROGRAMS, MESH, NO_ENDPOINT, SEGMENT, SERVICE, TO_PLAIN,
};
pub use tcp::{HANDSHAKE_BUCKETS, HANDSHAKE_FIRST, MAX_TCP_STATS, TcpKey, TcpSide, TcpStats};
pub use workers::{
    MAX_WORKERS, peer_of_index, session_index, worker_byte_offset, worker_hash, worker_of_index,
};
pub use xdp::{
    MAX_DIRECT_NODES, MAX_XDP_TASKS, XDP_FLOW_SETS, XDP_PORT_WORDS, XDP_SOURCE_WORDS, XdpConfig,
    XdpFlow, XdpFlowSet, XdpTask, xdp_port_bit, xdp_source_bit, xdp_source_bit_of_halves,
};

/// Layout version of this crate. It is part of the pin directory's name, so that maps of another
/// layout are never used.
pub const LAYOUT_VERSION: u32 = 9;

/// [`Endpoint`]s a node can know: local containers and the remote ones of its networks.
pub const MAX_ENDPOINTS: u32 = 131_072;
/// Virtual addresses: one per service and network.
pub const MAX_VIPS: u32 = 16_384;
/// Words of map `VIP_FILTER`, a bitmap filter with 64 bits for each possible VIP.
pub const VIP_FILTER_WORDS: u32 = MAX_VIPS;
/// Backends over all services and networks.
pub const MAX_BACKENDS: u32 = 131_072;
/// Groups of backends in `BACKENDS` in the worst case; the first group of a VIP is in its [`Vip`].
pub const MAX_BACKEND_GROUPS: u32 = MAX_BACKENDS / BACKEND_GROUP;
/// Pairs of a container and a network it is attached to, on this node.
pub const MAX_CALLERS: u32 = 16_384;
/// Entries of `CALLER_CACHE`: far more than a node has containers, so that collisions are rare.
pub const MAX_CACHED_CALLERS: u32 = 8_192;
/// Most entries of `SOCKET_CACHE`. Further connected sockets need socket storage, which costs more.
pub const MAX_CACHED_SOCKETS: u32 = 32_768;
/// Published ports of the cluster: all of TCP and UDP.
pub const MAX_PORTS: u32 = 2 * 65_535;
/// Ports published on this node alone (publish mode `host`, and single containers' ports).
pub const MAX_HOST_PORTS: u32 = MAX_PORTS;
/// Entries of `PORTS`. Each number has one. Where that has `by_address` set, each port of this node
/// with the number has another.
pub const MAX_PORT_ENTRIES: u32 = MAX_PORTS + MAX_HOST_PORTS;
/// Flag beside a task's key in a Geneve VNI: the packet is from the task, not for it. Keys are
/// smaller.
pub const FROM_TASK: u32 = 1 << 23;
/// First key of `INGRESS_TASKS` for ports that are published on this node alone; those of the mesh
/// are smaller.
pub const FIRST_HOST_PORT: u32 = 1 << 24;
/// Default size of `FLOWS`; most connections take two entries. At the bound closed connections are
/// evicted first, then the least recently used.
pub const MAX_FLOWS: u32 = 262_144;
/// Flows whose client has not yet shown that it receives the answers. The least recently used one
/// is evicted.
pub const MAX_HALF_OPEN: u32 = 65_536;
/// Fragmented packets whose first fragment was seen. The least recently used entry is evicted.
pub const MAX_FRAGMENTS: u32 = 8_192;
/// Tracked destinations of unconnected UDP sockets. The least recently used entry is evicted.
pub const MAX_UDP_FLOWS: u32 = 65_536;
/// Entries of `ATTEMPTS`: connections through VIPs and published ports that wait for their
/// backend's answer. A SYN whose entry was replaced is not retried.
pub const MAX_ATTEMPTS: u32 = 32_768;
/// Ejected ports of backends. The least recently used entry is evicted. Before Linux 6.16 each CPU
/// reserves up to 128 free entries, so the bound is large enough for hundreds of CPUs.
pub const MAX_EJECTED: u32 = 65_536;
/// The node's own addresses, on which published ports answer. It has two on each of its own
/// networks, of which there are 1,001 at most.
pub const MAX_NODE_ADDRESSES: u32 = 4_096;
/// UDP port of Geneve (RFC 8926), the encapsulation of the routing mesh inside the tunnel.
pub const GENEVE_PORT: u16 = 6_081;

/// An IPv6 address, or an IPv4 one mapped into IPv6; network order. It is aligned, so that the
/// programs copy and compare it as two words. The types that contain one have no hidden padding in
/// spite of that.
#[repr(C, align(8))]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Address(pub [u8; 16]);

impl Address {
    /// No address.
    pub const NONE: Address = Address([0; 16]);

    /// Maps an IPv4 address in network order.
    #[inline(always)]
    pub const fn v4(a: [u8; 4]) -> Address {
        Address([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff, a[0], a[1], a[2], a[3]])
    }

    /// The address in two words, for functions of the programs that take only numbers.
    #[inline(always)]
    pub const fn halves(&self) -> [u64; 2] {
        let a = &self.0;
        [
            u64::from_ne_bytes([a[0], a[1], a[2], a[3], a[4], a[5], a[6], a[7]]),
            u64::from_ne_bytes([a[8], a[9], a[10], a[11], a[12], a[13], a[14], a[15]]),
        ]
    }

    /// The address that has these [`Address::halves`].
    #[inline(always)]
    pub const fn of_halves([first, second]: [u64; 2]) -> Address {
        let (a, b) = (first.to_ne_bytes(), second.to_ne_bytes());
        Address([
            a[0], a[1], a[2], a[3], a[4], a[5], a[6], a[7], b[0], b[1], b[2], b[3], b[4], b[5],
            b[6], b[7],
        ])
    }

    /// Whether a packet from this address is one by which an interface announces itself: from a
    /// link-local or no IPv6 address to a group of the link (RFC 4861, RFC 3810).
    #[inline(always)]
    pub fn announces_to(&self, group: &Address) -> bool {
        let is_link_local = self.0[0] == 0xfe && self.0[1] == 0x80;
        group.0[0] == 0xff && group.0[1] == 2 && (is_link_local || *self == Address::NONE)
    }

    /// Whether these [`Address::halves`] are of an IPv4 address. An IPv6 packet that has one would
    /// match that address's entries. No host sends such a packet (RFC 6890, 2.2.3).
    #[inline(always)]
    pub const fn is_mapped([first, second]: [u64; 2]) -> bool {
        const PREFIX: u64 = u64::from_ne_bytes([0, 0, 0xff, 0xff, 0, 0, 0, 0]);
        const MASK: u64 = u64::from_ne_bytes([0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0]);
        first | ((second & MASK) ^ PREFIX) == 0
    }

    /// Whether this is a mapped IPv4 address.
    #[inline(always)]
    pub fn is_v4(&self) -> bool {
        let a = &self.0;
        a[0] | a[1] | a[2] | a[3] | a[4] | a[5] | a[6] | a[7] | a[8] | a[9] == 0
            && a[10] & a[11] == 0xff
    }
}

#[cfg(feature = "user")]
impl From<std::net::IpAddr> for Address {
    fn from(ip: std::net::IpAddr) -> Address {
        match ip {
            std::net::IpAddr::V4(a) => Address::v4(a.octets()),
            std::net::IpAddr::V6(a) => Address(a.octets()),
        }
    }
}

#[cfg(feature = "user")]
impl From<Address> for std::net::IpAddr {
    fn from(a: Address) -> std::net::IpAddr {
        std::net::Ipv6Addr::from(a.0).to_canonical()
    }
}

/// The 64-bit id of a cluster object: FNV-1a of its id. Never zero.
pub const fn id(object: &str) -> u64 {
    let bytes = object.as_bytes();
    let (mut hash, mut i) = (0xcbf2_9ce4_8422_2325_u64, 0);
    while i < bytes.len() {
        hash = (hash ^ bytes[i] as u64).wrapping_mul(0x0000_0100_0000_01b3);
        i += 1;
    }
    if hash == 0 { 1 } else { hash }
}

/// The TCP port at which a node's overlay address accepts other nodes' calls, whichever port its
/// host listens on. Map `CONTROL_VETH` (array of one) has the index of the veth that leads to it, or 0.
pub const CONTROL_PORT: u16 = 2_377;

/// Map `CONFIG` (array of one): the programs' settings for this node.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct NodeConfig {
    /// The node's own address in the overlay (in the ingress network), IPv4-mapped.
    pub overlay: Address,
    /// Interface index of `shoal0`.
    pub overlay_ifindex: u32,
    /// Interface index of the uplink, which has the address that the node advertises.
    pub uplink_ifindex: u32,
    /// MTU of `shoal0`, bytes. TCP's MSS is clamped to what fits through it encapsulated.
    pub overlay_mtu: u32,
    /// 1 when any service has a policy. Without a policy, connections from sockets straight to an
    /// endpoint are not checked.
    pub has_policy: u32,
    /// A secret of this node for [`Label`]s; 0: the overlay engine does not replace them.
    pub label_key: u64,
}

/// Map `ENDPOINTS` (hash, key [`Address`]): every task address this node may send to or receive
/// from.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Endpoint {
    /// Network of the address. Packets are forwarded only within one network.
    pub network: u64,
    /// Id of the task (0 for a node's own overlay address).
    pub task: u64,
    /// Host-side veth when the task runs here; 0: the task is reached through the overlay.
    pub ifindex: u32,
    /// MAC address of the container's `eth0`; zero when remote.
    pub mac: [u8; 6],
    /// MAC address of the host-side veth; zero when remote.
    pub host_mac: [u8; 6],
    /// Id of the task's service; 0 when no policy needs it.
    pub service: u64,
    /// 1 when the task's service has a policy ([`AllowedKey`]).
    pub has_policy: u64,
    /// [`OUTBOUND`], [`HOST_ROUTE`], [`PROXY`] and [`ROUTED`], or zero.
    pub flags: u32,
    /// Index of the task in `BACKEND_STATS`.
    pub stats: u32,
}

/// Key of map `CALLERS` (hash, value [`Caller`]): a network namespace, and a network it is attached
/// to.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct CallerKey {
    /// Cookie of the network namespace (`SO_NETNS_COOKIE`, `bpf_get_netns_cookie`).
    pub netns_cookie: u64,
    /// Network.
    pub network: u64,
}

/// Word and bit of an address in map `VIP_FILTER` (array of words). The bit is set while it belongs
/// to at least one VIP. Several addresses share a bit: a cleared bit means that the address is no
/// VIP, a set bit that it may be one.
#[inline(always)]
pub const fn vip_filter_bit(address: &Address) -> (u32, u32) {
    let [first, second] = address.halves();
    let hash = mix(first ^ second);
    ((hash >> 32) as u32 % VIP_FILTER_WORDS, hash as u32 % u64::BITS)
}

/// Value of map `CALLERS`: the task that the namespace belongs to.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Caller {
    /// The task.
    pub task: u64,
    /// Its service; 0 when no policy needs it.
    pub service: u64,
}

/// Entry of map `CALLER_CACHE` (array), a direct-mapped cache of `CALLERS`. If another entry has
/// the same [index](caller_cache_index), the entry is only in `CALLERS`.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct CachedCaller {
    /// The cached key, [sealed](CallerKey::sealed) with the value. All bytes are zero while the entry is
    /// free.
    pub key: CallerKey,
    /// The cached value.
    pub caller: Caller,
}

impl CallerKey {
    /// Mixes a hash of the value into the key, or takes it out again. Words of different entries do not
    /// fit each other, so a reader need not see the writes in their order, which ARM does not promise.
    #[inline(always)]
    pub const fn sealed(self, caller: &Caller) -> CallerKey {
        let seal = mix(mix(caller.task) ^ caller.service);
        CallerKey { netns_cookie: self.netns_cookie ^ seal, network: self.network ^ seal }
    }
}

/// Index of an entry of `CALLERS` in `CALLER_CACHE`.
#[inline(always)]
pub const fn caller_cache_index(key: &CallerKey) -> u32 {
    (mix(key.netns_cookie ^ key.network) % MAX_CACHED_CALLERS as u64) as u32
}

#[cfg(feature = "user")]
mod pod {
    #![expect(unsafe_code, reason = "aya's marker for plain old data is an unsafe trait")]
    use super::*;
    macro_rules! pod {
        ($($t:ty),* $(,)?) => {
            $(
                // SAFETY: repr(C), integers and byte arrays only, padding is explicit.
                unsafe impl aya::Pod for $t {}
            )*
        };
    }
    pod!(
        Address,
        NodeConfig,
        plain::PlainConfig,
        Endpoint,
        CallerKey,
        Caller,
        CachedCaller,
        CallKey,
        CallStats,
        QueueWatch,
        AffinityKey,
        Affinity,
        RoundRobinKey,
        SlotKey,
        AllowedKey,
        BanEnd,
        EgressPolicy,
        Exit,
        ExitCaller,
        ResolvedKey,
        Resolved,
        AnswerKey,
        Answer,
        Watch,
        SeenKey,
        Segment,
        MemberKey,
        Member,
        SegmentSubnet,
        MacKey,
        FloatingAddresses,
        ExpectedReplyKey,
        Vip,
        BackendKey,
        Backend,
        BackendStats,
        CountedTask,
        Traffic,
        PortKey,
        PublishedPort,
        PortTasksKey,
        PortTasks,
        IngressTask,
        FlowKey,
        Flow,
        FragmentPorts,
        UdpForwardKey,
        UdpForward,
        UdpReverseKey,
        UdpReverse,
        SocketVip,
        HttpPortKey,
        CachedSocket,
        AttemptEntry,
        EjectedKey,
        Ejection,
        Masquerade,
        EgressInterfaceKey,
        EgressInterface,
        XdpConfig,
        XdpTask,
        XdpFlow,
        EventSettings,
        EventAllowance,
        TcpKey,
        TcpStats,
        ResponseKey,
        ResponseStats,
        NameKey,
        NameAnswer,
        lane::Config,
        lane::Work,
    );
}

//! Services: virtual addresses, backends, published ports, counters.
use crate::{Address, Choice, MAX_SUBSETS, PortSubset, mix};

/// Map `VIPS` (hash, key [`Address`]): a service's address on one network.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Vip {
    /// Service.
    pub service: u64,
    /// Network; callers must be attached to it.
    pub network: u64,
    /// Number of backends, in slots `0..count`. The first slots are in `backends` below, the others
    /// in the map `BACKENDS`. A growing VIP gets those slots before its count, a shrinking one its
    /// count first. A program that finds an empty slot chooses again.
    pub count: u32,
    /// 0: the less loaded of two random slots is chosen, and `choice` is not read. 1: `choice`
    /// applies.
    pub has_options: u32,
    /// The service whose policy applies ([`crate::AllowedKey`]); 0: all may connect.
    pub policy: u64,
    /// How a backend is chosen.
    pub choice: Choice,
    /// The first slots. Most services have no others, so one look-up is enough.
    pub backends: BackendGroup,
}

/// Slots in one group.
pub const BACKEND_GROUP: u32 = 16;

/// Key of map `BACKENDS` (hash): a group of slots beyond those in [`Vip`].
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct BackendKey {
    /// Service.
    pub service: u64,
    /// Network.
    pub network: u64,
    /// Slot of the first backend, divided by [`BACKEND_GROUP`]; from 1.
    pub group: u32,
    /// Zero.
    pub pad: u32,
}

/// A group of slots. Unused ones are zero.
pub type BackendGroup = [Backend; BACKEND_GROUP as usize];

/// One task of a service on one network.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Backend {
    /// The task's address.
    pub address: Address,
    /// The task; 0: the slot is empty.
    pub task: u64,
    /// Index of the task in `BACKEND_STATS`.
    pub stats: u32,
    /// The [`backend_seal`] of this backend and its VIP. The kernel reuses the memory of a replaced
    /// entry at once, even if a program still reads it. The program then finds the backend of
    /// another VIP, or a mixture of two backends, and its seal does not match.
    pub seal: u32,
}

/// [`Backend::seal`] of a task with an address, in the slots of a VIP.
#[inline(always)]
pub const fn backend_seal(vip: &Address, address: &Address, task: u64) -> u32 {
    let ([a, b], [c, d]) = (vip.halves(), address.halves());
    mix((a ^ b).rotate_left(32) ^ c ^ d ^ task) as u32
}

/// Value of map `BACKEND_STATS` (array): the counters of a task. Every reference to a task in the
/// other maps has this index beside the task's id.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct CountedTask {
    /// The task; 0: the entry is free. A program changes the counters only if this is its task: a
    /// socket may outlive its task, and the index be reused.
    pub task: u64,
    /// The counters.
    pub stats: BackendStats,
}

/// Of two equally loaded tasks, the one with fewer connections in total wins only if it is at most this
/// far behind. A new or recovered task would otherwise win until it had caught up.
pub const MAX_CATCH_UP: i64 = 32;

/// What this node's load balancer sent to a backend, and the backend's load. Shared by all CPUs,
/// changed atomically.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct BackendStats {
    /// Connections sent to it by this node since counting began: TCP, connected UDP, and flows of
    /// unconnected UDP and of published ports.
    pub connections: u64,
    /// Connections open through socket hooks. Signed, because a connection that was opened before
    /// counting began may end afterwards.
    pub active: i64,
    /// For a task of this node: TCP connections open at its sockets, wherever they come from.
    /// Signed, as above.
    pub accepted: i32,
    /// Connections open at the task beyond `active`: those of other nodes and of published ports.
    /// Updated whenever this node connects to it.
    pub others: u32,
}

/// Value of map `TRAFFIC` (per-CPU hash, key task id `u64`): packets of a local task, from the
/// task's point of view.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Traffic {
    /// Packets delivered to the task.
    pub rx_packets: u64,
    /// Bytes delivered to the task, from the IP header on.
    pub rx_bytes: u64,
    /// Packets accepted from the task.
    pub tx_packets: u64,
    /// Bytes accepted from the task, from the IP header on.
    pub tx_bytes: u64,
}

/// Key of map `PORTS` (hash): a port published by the routing mesh, or on this node alone. A port
/// is published on all of the node's addresses, or on single ones.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct PortKey {
    /// Published port, network order bytes.
    pub port: [u8; 2],
    /// IP protocol: 6 TCP, 17 UDP.
    pub protocol: u8,
    /// Zero.
    pub pad: u8,
    /// 0: all addresses; else the [`port_address`] of a single one.
    pub address: u32,
}

impl PortKey {
    /// A port on all addresses.
    #[inline(always)]
    pub const fn new(port: [u8; 2], protocol: u8) -> PortKey {
        PortKey { port, protocol, pad: 0, address: 0 }
    }
}

/// The number that stands for an address in [`PortKey`]; never 0. Two addresses of a node have the
/// same number with a probability of one in 2^31.
#[inline(always)]
pub const fn port_address(address: &Address) -> u32 {
    let [first, second] = address.halves();
    mix(mix(first) ^ second) as u32 | 1
}

/// The loopback address at which a port is published whose owner has no IPv6, but has published it on
/// one IPv6 address. The daemon relays clients there. `on` is the [`port_address`] of that IPv6
/// address: each has its own stand-in, since each may lead to another container.
#[inline(always)]
pub const fn relay_stand_in(on: u32) -> [u8; 4] {
    let [a, b, c, _] = on.to_be_bytes();
    [127, a | 0x80, b, c & 0x7f]
}

/// [`port_address`] of `0.0.0.0`, which stands for all IPv4 addresses.
pub const ANY_V4: u32 = port_address(&Address::v4([0; 4]));
/// [`port_address`] of `::`, which stands for all IPv6 addresses.
pub const ANY_V6: u32 = port_address(&Address::NONE);

/// Value of map `PORTS`.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct PublishedPort {
    /// Service.
    pub service: u64,
    /// 0: the port belongs to the routing mesh, and `subsets` applies. Else the port is published
    /// on this node alone, for the task with this key in `INGRESS_TASKS`.
    pub host_task: u32,
    /// Number of serving backends. With 0, TCP is answered by a reset, and other packets are
    /// dropped.
    pub backends: u32,
    /// Port in the container, network order bytes.
    pub target_port: [u8; 2],
    /// 1: all flows of a client's address go to one task.
    pub affinity: u8,
    /// 1: the service's policy allows no connections from outside.
    pub closed: u8,
    /// 1: the port is published on single addresses, each with an entry of its own. Then the other
    /// fields count only in the routing mesh, for the packets that other nodes pass on.
    pub by_address: u8,
    /// How long a new TCP connection waits for a backend; 0: it is refused.
    pub wait_seconds: u8,
    /// 1: a connection never leaves the hash's first choice because of its load.
    pub ignores_load: u8,
    /// Zero.
    pub pad: u8,
    /// The tasks of the service's canaries, then its own; unused ones are zero. The tasks
    /// themselves are in map `PORT_TASKS`.
    pub subsets: [PortSubset; MAX_SUBSETS],
}

/// Value of map `INGRESS_TASKS` (hash). The key is the host part of the task's IPv4 address in the
/// ingress network. It is below [`crate::FROM_TASK`] and is also the task's Geneve VNI. Keys from
/// [`crate::FIRST_HOST_PORT`] on are tasks of ports that are published on this node alone; their
/// addresses may be of any network.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct IngressTask {
    /// Overlay address of the task's node; [`Address::NONE`]: the task runs on this node.
    pub node: Address,
    /// Its IPv4 address in the ingress network, mapped.
    pub v4: Address,
    /// Its IPv6 address in the ingress network, or [`Address::NONE`].
    pub v6: Address,
    /// The task.
    pub task: u64,
    /// Index of the task in `BACKEND_STATS`.
    pub stats: u32,
    /// Its port in place of [`PublishedPort::target_port`], or zero. The HTTP proxy has one, so that the
    /// port's entry can stay that of an earlier holder's open connections.
    pub port: [u8; 2],
    /// Zero.
    pub pad: u16,
}

impl IngressTask {
    /// The port at which it gets the connections of a published one.
    #[inline(always)]
    pub fn target(&self, published: &PublishedPort) -> [u8; 2] {
        if self.port == [0; 2] { published.target_port } else { self.port }
    }
}

/// Value of map `SOCKET_CACHE` (array, index: the socket's cookie modulo
/// [`crate::MAX_CACHED_SOCKETS`]): the record of a connected socket. A socket whose index is taken
/// has its [`SocketVip`] in the socket storage `SOCKETS`.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct CachedSocket {
    /// Cookie of the socket (`SO_COOKIE`, `bpf_get_socket_cookie`). It stays after the socket is
    /// closed, until another socket takes the entry.
    pub cookie: u64,
    /// The record.
    pub record: SocketVip,
    /// Number of sockets that have the entry or try to take it. A socket that has added itself gets
    /// the entry only if the number is then 1.
    pub claims: u32,
    /// Not 0 once a socket has found the entry taken. While it is 0, the socket storage is not
    /// searched.
    pub displaced: u32,
}

/// The VIP and the backend of a connected socket.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct SocketVip {
    /// The VIP that the application connected to.
    pub vip: Address,
    /// The backend chosen for it.
    pub backend: Address,
    /// The backend's task; 0 when the socket is not connected to a task through a VIP.
    pub task: u64,
    /// The backend's port, network order bytes.
    pub port: [u8; 2],
    /// The VIP's port if the backend is the proxy's listener. Else zero: it is the backend's.
    pub vip_port: [u8; 2],
    /// Index of the task in `BACKEND_STATS`.
    pub stats: u32,
}

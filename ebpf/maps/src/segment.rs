//! Segments: which containers and nodes get a network's multicast and broadcast, and what a bridge
//! network needs to switch frames by their MAC addresses.
use crate::{Address, Endpoint};

/// Networks with containers on this node.
pub const MAX_SEGMENTS: u32 = 4_096;
/// Containers of one network on this node that get its multicast and broadcast: as many as a Linux
/// bridge has ports (`BR_MAX_PORTS`). Further ones get none, and answer no ARP.
pub const MAX_SEGMENT_LINKS: usize = 1_024;
/// Other nodes that get a network's multicast and broadcast. Further ones get none.
pub const MAX_SEGMENT_NODES: usize = 256;
/// Bridge networks of one container.
pub const MAX_STATION_NETWORKS: usize = 64;
/// Learnt MAC addresses. The least recently used one is evicted, and frames for it go to the whole
/// network until it is seen again.
pub const MAX_MACS: u32 = 32_768;
/// Floating addresses of one container on one network. Another one replaces the oldest.
pub const MAX_FLOATING: usize = 32;

/// Flag in [`Endpoint::flags`]. In map `ENDPOINTS`: the container is on a bridge network, so
/// its frames may be for another MAC address than the host's. In map `MEMBERS`: this is such a network.
pub const STATION: u32 = 1 << 16;
/// Flag in [`Endpoint::flags`]: the container has taken the address by itself. The programs
/// write such entries.
pub const FLOATING: u32 = 1 << 17;

/// Geneve's VNI of multicast and broadcast between nodes. The outer source is the sender's own
/// address, not its node's, so that the tunnel checks that the sender runs on that node.
pub const GROUP_VNI: u32 = 0xff_ffff;
/// How much of its rate a network may use at once, ns.
pub const GROUP_BURST: u64 = 1_000_000_000;

/// Value of map `SEGMENTS` (hash, key a network's id): the receivers of multicast and broadcast.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Segment {
    /// Mean time between two packets that this node sends to other nodes, ns; 0: none crosses the
    /// nodes.
    pub interval: u64,
    /// The IPv4 subnet's broadcast address.
    pub broadcast: Address,
    /// 1 for a bridge network, 0 for an overlay.
    pub is_bridge: u64,
    /// The hosts' ends of its containers' veth pairs, then zeros.
    pub links: [u32; MAX_SEGMENT_LINKS],
    /// Overlay addresses of the other nodes with containers on it, then zeros.
    pub nodes: [[u8; 4]; MAX_SEGMENT_NODES],
}

/// Key of map `MEMBERS` (hash, value [`Member`]): a container of this node on a network.
/// Also the key of map `FLOATING_ADDRESSES`.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct MemberKey {
    /// The network.
    pub network: u64,
    /// The host's end of the container's veth pair.
    pub ifindex: u32,
    /// Zero.
    pub pad: u32,
}

impl MemberKey {
    /// The key of a container on a network.
    #[inline(always)]
    pub const fn new(network: u64, ifindex: u32) -> MemberKey {
        MemberKey { network, ifindex, pad: 0 }
    }
}

/// Value of map `MEMBERS`.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Member {
    /// The container's first address on the network, which is IPv4 if it has such an address.
    pub address: Address,
    /// The entry of that address in `ENDPOINTS`, except for the flag [`STATION`].
    pub endpoint: Endpoint,
}

/// Value of map `STATIONS` (hash, key the index of a veth): a container's bridge networks, then
/// zeros.
pub type Station = [u64; MAX_STATION_NETWORKS];

/// Value of map `SEGMENT_SUBNETS` (LPM trie, key an [`Address`]'s bytes): a subnet of a network with
/// containers on this node.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct SegmentSubnet {
    /// The network.
    pub network: u64,
    /// The subnet's gateway.
    pub gateway: Address,
}

/// Key of map `MACS` (LRU hash, value the index of the veth at which the address was seen last).
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct MacKey {
    /// The network. Virtual routers on several networks may have the same MAC address.
    pub network: u64,
    /// The MAC address.
    pub mac: [u8; 6],
    /// Zero.
    pub pad: [u8; 2],
}

/// Value of map `FLOATING_ADDRESSES` (hash, key [`MemberKey`]): the addresses that the programs have
/// added to `ENDPOINTS` for a container. User space removes them with the container.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct FloatingAddresses {
    /// How many were ever added. The next one has this index, modulo their bound.
    pub added: u64,
    /// The addresses. Some may have moved to other containers since.
    pub addresses: [Address; MAX_FLOATING],
}

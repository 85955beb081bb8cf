//! Egress from the cluster: packets of containers leave with an address of the node.
use crate::{Address, mix};

/// Subnets of networks with their gateways, and the host's routes of type `local`.
pub const MAX_ROUTES: u32 = 131_072;
/// Value in map `ROUTES` (LPM trie, key an [`Address`]'s bytes, value `u32`) of addresses that are
/// the host's own, although no interface has them. Other values are a [`subnet_id`].
pub const LOCAL_ROUTE: u32 = 0;
/// Bit beside a [`subnet_id`] in the entry of the subnet's gateway.
pub const GATEWAY: u32 = 1;
/// Entries of map `SOURCES` (LPM trie, key a [`source_key`], value [`Address`]): routes whose source
/// address is not that of their [`EgressInterface`]. From Linux 6.7 on the kernel is asked instead.
pub const MAX_SOURCES: u32 = 16_384;
/// In place of an interface in a [`source_key`]: destinations of the host's IPsec policies. The value is
/// no address for those that it encrypts, and any address for exceptions within them.
pub const IPSEC: u32 = 0;
/// The network in map `CALLERS` to which containers are attached whose packets may not leave the cluster.
pub const INTERNAL: &str = "internal";
/// Flag in [`Masquerade::flags`]: containers reach neither link-local addresses nor metadata services.
pub const NO_LINK_LOCAL: u16 = 1;
/// Flag in [`Masquerade::flags`]: the host's firewall decides about connections to published ports.
pub const ASK_FIREWALL: u16 = 2;
/// Flag in [`Masquerade::flags`]: map `SOURCES` has entries for [`IPSEC`].
pub const HAS_IPSEC: u16 = 4;
/// Flag in [`Masquerade::flags`]: the host's firewall decides about containers' outgoing flows.
pub const ASK_FIREWALL_EGRESS: u16 = 8;
/// Interfaces by which containers' packets may leave, counted once for each address family.
pub const MAX_EGRESS_INTERFACES: u32 = 128;
/// Flag in [`crate::Endpoint::flags`]: packets from this address may leave the cluster.
pub const OUTBOUND: u32 = 1;
/// Flag in [`crate::Endpoint::flags`]: the host has a route to this address. So the container and
/// the host reach each other without translation.
pub const HOST_ROUTE: u32 = 2;
/// Flag in [`crate::Endpoint::flags`]: a node's HTTP proxy has this address.
pub const PROXY: u32 = 4;
/// Flag in [`crate::Endpoint::flags`]: the HTTP proxies may open TCP connections to this address, although
/// they are not on its network.
pub const ROUTED: u32 = 8;
/// What 0.7.0 writes in place of [`OUTBOUND`] for a task with an exit. After an upgrade, the programs run
/// with those entries until the daemon has written its first table.
const OUTBOUND_WITH_EXIT: u32 = 16;
/// Either of those flags.
pub const ANY_OUTBOUND: u32 = OUTBOUND | OUTBOUND_WITH_EXIT;

/// [`crate::Flow::task`] of connections from the host's own processes to published ports. Task ids
/// are hashes, which have this value with a probability of one in 2^64.
pub const HOST_TASK: u64 = u64::MAX;
/// Index of the loopback device, in every network namespace (`LOOPBACK_IFINDEX` of the kernel).
pub const LOOPBACK_IFINDEX: u32 = 1;

/// MAC addresses of the host veth, which connects the programs to the host's own IP stack. The
/// first is that of the host's end, the second that of the programs' end. Both are locally
/// administered.
pub const HOST_VETH_MACS: [[u8; 6]; 2] =
    [[2, 0x53, 0x68, 0x6f, 0x61, 0x6c], [6, 0x53, 0x68, 0x6f, 0x61, 0x6c]];

/// The address by which the host's processes reach published ports over IPv4 if the uplink has no IPv4
/// address. It is in 169.254.64.0/18, where no cloud has a known service. It differs between nodes,
/// because a task's node tells clients apart only by their addresses and ports.
#[inline(always)]
pub const fn substitute_address(overlay: &Address) -> Address {
    Address::v4([169, 254, 0x40 | overlay.0[14] & 0x3f, overlay.0[15]])
}

/// Whether an IP protocol is masqueraded by its addresses alone, as GRE, ESP and SCTP are.
#[inline(always)]
pub const fn is_masqueraded_by_address(protocol: u8) -> bool {
    !matches!(
        protocol,
        // TCP and UDP have ports, and pings an identifier.
        6 | 17 | 1 | 58
        // IGMP stays on its link, and IPv6's extension headers may hide any protocol.
        | 2 | 0 | 43 | 44 | 60
        // DCCP, AH and UDP-Lite protect the addresses.
        | 33 | 51 | 136
    )
}

/// Identifies the subnet with this first address in map `ROUTES`. Two subnets with the same id hide
/// each other.
pub const fn subnet_id(first: &Address) -> u32 {
    let [high, low] = first.halves();
    (mix(mix(high) ^ low) as u32 | 2) & !GATEWAY
}

/// Key of map `SOURCES`: the interface of a route, and its destination.
#[inline(always)]
pub const fn source_key(ifindex: u32, destination: &Address) -> [u8; 20] {
    let ([i, j, k, l], a) = (ifindex.to_ne_bytes(), &destination.0);
    [
        i, j, k, l, a[0], a[1], a[2], a[3], a[4], a[5], a[6], a[7], a[8], a[9], a[10], a[11],
        a[12], a[13], a[14], a[15],
    ]
}

/// Replaces the interface in a [`source_key`] for the routes of a stub, which is an interface without a
/// default route. The value is no address for destinations that the stub does not reach, and any
/// address for the others. No real index has the highest bit.
#[inline(always)]
pub const fn stub_index(ifindex: u32, v6: bool) -> u32 {
    1 << 31 | ifindex << 1 | v6 as u32
}

/// An interface's bit in [`Masquerade::stubs`]. Interfaces may share a bit, which only costs a lookup.
#[inline(always)]
pub const fn stub_bit(ifindex: u32, v6: bool) -> u32 {
    1 << (stub_index(ifindex, v6) % u32::BITS)
}

/// Map `MASQUERADE` (array of one): settings of the edge between containers and the host.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Masquerade {
    /// The host's address that a packet for a gateway is sent to, or none.
    pub host_v4: Address,
    /// The same for IPv6.
    pub host_v6: Address,
    /// Index of the programs' end of the host veth.
    pub host_veth_ifindex: u32,
    /// First port for flows whose own is not free, and first identifier of pings.
    pub first_port: u16,
    /// Number of ports; 0: no packets leave the cluster.
    pub ports: u16,
    /// [`NO_LINK_LOCAL`], [`ASK_FIREWALL`], [`ASK_FIREWALL_EGRESS`] and [`HAS_IPSEC`], or zero.
    pub flags: u16,
    /// The smallest [`EgressInterface::mtu`]. A packet up to this size needs no look-up of its
    /// interface. Zero is always safe.
    pub smallest_mtu: u16,
    /// The [`stub_bit`] of each interface that has no default route.
    pub stubs: u32,
}

/// Key of map `EGRESS_LINKS` (hash): an egress interface, for one address family.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct EgressInterfaceKey {
    /// Its index.
    pub ifindex: u32,
    /// IP version: 4 or 6.
    pub version: u32,
}

/// Value of map `EGRESS_LINKS`: an egress interface.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct EgressInterface {
    /// Source address of packets that leave by the interface, unless their route has another one.
    pub address: Address,
    /// Bytes of the interface's link header: 14 (Ethernet) or 0.
    pub link_header: u16,
    /// 1 for the host's end of the host veth. It can serve as the uplink of the host's own packets,
    /// but its routes lead back to containers, so no container's packet may follow them.
    pub is_inward: u16,
    /// The interface's MTU, bytes; 0: unknown, and then no packet is too big.
    pub mtu: u32,
}

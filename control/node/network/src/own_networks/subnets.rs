//! Subnets of the node's own networks. Pure.

use std::net::{Ipv4Addr, Ipv6Addr};

use ipnetwork::{IpNetwork, Ipv4Network, Ipv6Network};

use crate::own_networks::addresses::AddressPool;

/// Subnet of the default bridge (Docker's).
pub(crate) const DEFAULT_BRIDGE: (Ipv4Addr, u8) = (Ipv4Addr::new(172, 17, 0, 0), 16);

/// The default pools for new networks. They leave out 192.168.0.0/16 and the start of
/// 172.16.0.0/16, which home routers use, and 10.0.0.0/8, which overlays use.
const POOLS: [&str; 8] = [
    // The first networks get the same subnets as in Docker.
    "base=172.17.0.0/16,size=16",
    "base=172.18.0.0/15,size=16",
    "base=172.20.0.0/14,size=16",
    // A bridge holds about as many containers as a /22.
    "base=172.24.0.0/13,size=22",
    // For hosts whose existing networks fill the pools above.
    "base=172.16.128.0/17,size=24",
    "base=172.16.64.0/18,size=24",
    "base=172.16.32.0/19,size=24",
    // For hosts that route all of 172.16.0.0/12. RFC 2544 keeps this range off the Internet.
    "base=198.19.0.0/16,size=24",
];

/// Docker's pools. The default bridge's subnet is not stored, so other pools could move it.
const DEFAULT_BRIDGE_POOLS: [&str; 5] = [
    "base=172.17.0.0/16,size=16",
    "base=172.18.0.0/15,size=16",
    "base=172.20.0.0/14,size=16",
    "base=172.24.0.0/13,size=16",
    "base=192.168.0.0/16,size=20",
];

/// A site's other subnets usually share this prefix with the host's, as in a cloud's VPC.
const SITE_PREFIX: u8 = 16;
/// Longest prefix of a subnet: network, gateway, one container, broadcast.
pub(crate) const MAX_PREFIX: u8 = 30;
/// The same for IPv6.
pub(crate) const MAX_PREFIX6: u8 = 126;
/// Length of the random part of a private IPv6 prefix (RFC 4193).
pub(crate) const PRIVATE_PREFIX6: u8 = 48;
/// Maximum number of free subnets that are tried for a network. It covers the default pools,
/// because one overlay can overlap hundreds of their subnets.
const MAX_TRIED: usize = 1_024;
/// Maximum number of subnets of an IPv6 pool that are looked at. A node has fewer networks.
const MAX_SUBNETS6: u128 = 1 << 16;

/// A network with these addresses, which must be valid.
pub(crate) fn network((address, prefix): (Ipv4Addr, u8)) -> Ipv4Network {
    Ipv4Network::new(address, prefix).expect("the prefixes here are at most 32")
}

/// The same for IPv6.
fn network6((address, prefix): (Ipv6Addr, u8)) -> Ipv6Network {
    Ipv6Network::new(address, prefix).expect("the prefixes here are at most 128")
}

/// The subnet that an address with a prefix is in.
pub(crate) fn whole(address: Ipv4Network) -> Ipv4Network {
    network((address.network(), address.prefix()))
}

/// The same for IPv6.
pub(crate) fn whole6(address: Ipv6Network) -> Ipv6Network {
    network6((address.network(), address.prefix()))
}

pub(crate) fn default_pools() -> Vec<AddressPool> {
    parse_pools(&POOLS)
}

pub(crate) fn default_bridge_pools() -> Vec<AddressPool> {
    parse_pools(&DEFAULT_BRIDGE_POOLS)
}

fn parse_pools(pools: &[&str]) -> Vec<AddressPool> {
    pools.iter().map(|pool| pool.parse().expect("the built-in pools are valid")).collect()
}

/// The pools with subnets of another size, without those that are too small for it. `None` keeps a
/// family's pools as they are.
pub(crate) fn resized(pools: &[AddressPool], v4: Option<u8>, v6: Option<u8>) -> Vec<AddressPool> {
    let resize = |pool: &AddressPool| {
        let size = if pool.base.is_ipv4() { v4 } else { v6 }.unwrap_or(pool.size);
        (size >= pool.base.prefix()).then_some(AddressPool { base: pool.base, size })
    };
    pools.iter().filter_map(resize).collect()
}

/// The subnet with this prefix length that begins at the same address.
pub(crate) fn with_size6(subnet: Ipv6Network, size: u8) -> Ipv6Network {
    network6((subnet.network(), size))
}

/// The free subnets that the host has no route to. Among the default pools, those next to such a
/// route come last: they could hide machines behind the default route.
pub(crate) fn unrouted(
    pools: &[AddressPool],
    used: &[Ipv4Network],
    routed: &[Ipv4Network],
) -> Vec<Ipv4Network> {
    let mut subnets = free(pools, &[used, routed].concat());
    if pools.ends_with(&default_pools()) {
        subnets.sort_by_cached_key(|subnet| {
            let site = network((subnet.network(), SITE_PREFIX));
            routed.iter().any(|route| site.contains(route.network()))
        });
    }
    subnets
}

/// The first subnets of the pools that overlap with none of those in use, in the pools' order.
pub(crate) fn free(pools: &[AddressPool], used: &[Ipv4Network]) -> Vec<Ipv4Network> {
    let v4 = pools.iter().filter_map(|pool| match pool.base {
        IpNetwork::V4(base) => Some((base, pool.size)),
        IpNetwork::V6(_) => None,
    });
    let all = v4.flat_map(|(base, size)| {
        let (first, step) = (u32::from(base.network()), 1_u32 << (32 - size));
        let count = 1_u32 << (size - base.prefix());
        (0..count).map(move |n| network((Ipv4Addr::from(first + n * step), size)))
    });
    let free = all.filter(|subnet| !used.iter().any(|other| other.overlaps(*subnet)));
    free.take(MAX_TRIED).collect()
}

/// The first free IPv6 subnet of the pools, else a private one for the network with this id.
pub(crate) fn free6(pools: &[AddressPool], used: &[Ipv6Network], id: &str) -> Ipv6Network {
    let v6 = pools.iter().filter_map(|pool| match pool.base {
        IpNetwork::V6(base) => Some((base, pool.size)),
        IpNetwork::V4(_) => None,
    });
    let mut all = v6.flat_map(|(base, size)| {
        let (first, step) = (u128::from(base.network()), 1_u128 << (128 - size));
        let count = (1_u128 << (size - base.prefix())).min(MAX_SUBNETS6);
        (0..count).map(move |n| network6((Ipv6Addr::from(first + n * step), size)))
    });
    let free = all.find(|subnet| !used.iter().any(|other| other.overlaps(*subnet)));
    free.unwrap_or_else(|| private_v6(id))
}

/// The IPv4 networks among these.
pub(crate) fn v4(networks: &[IpNetwork]) -> Vec<Ipv4Network> {
    let of_family = |network: &IpNetwork| match network {
        IpNetwork::V4(network) => Some(*network),
        IpNetwork::V6(_) => None,
    };
    networks.iter().filter_map(of_family).collect()
}

/// The same for IPv6.
pub(crate) fn v6(networks: &[IpNetwork]) -> Vec<Ipv6Network> {
    let of_family = |network: &IpNetwork| match network {
        IpNetwork::V4(_) => None,
        IpNetwork::V6(network) => Some(*network),
    };
    networks.iter().filter_map(of_family).collect()
}

/// A private IPv6 subnet (RFC 4193) for the network with this id of hex digits.
pub(crate) fn private_v6(id: &str) -> Ipv6Network {
    let digits = |range: std::ops::Range<usize>| {
        u16::from_str_radix(id.get(range).unwrap_or_default(), 16).unwrap_or(0)
    };
    let first = 0xfd00 | (digits(0..2) & 0xff);
    let address = Ipv6Addr::new(first, digits(2..6), digits(6..10), 0, 0, 0, 0, 0);
    network6((address, 64))
}

/// The gateway of a subnet: its first address.
pub(crate) fn gateway(subnet: Ipv4Network) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(subnet.network()) + 1)
}

/// The same for IPv6.
pub(crate) fn gateway6(subnet: Ipv6Network) -> Ipv6Addr {
    Ipv6Addr::from(u128::from(subnet.network()) | 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_hundred_networks_fit_outside_the_ranges_of_home_routers_and_overlays() {
        let parse = |subnet: &str| subnet.parse::<Ipv4Network>().unwrap();
        let avoided = ["192.168.0.0/16", "172.16.0.0/19", "10.0.0.0/8"].map(parse);
        let all_of_dockers = free(&default_bridge_pools(), &[]);
        for used in [vec![network(DEFAULT_BRIDGE)], all_of_dockers, vec![parse("172.16.0.0/12")]] {
            let mut taken = [&used[..], &avoided].concat();
            let subnets = free(&default_pools(), &used);
            assert!((200..MAX_TRIED).contains(&subnets.len()));
            for subnet in subnets {
                assert!(!taken.iter().any(|other| other.overlaps(subnet)), "{subnet}");
                taken.push(subnet);
            }
        }
    }

    #[test]
    fn the_neighbours_of_a_hosts_subnet_come_last_unless_the_pool_is_configured() {
        let used = ["172.16.0.0/13".parse().unwrap()];
        let routed = ["172.24.16.0/20".parse().unwrap()];
        assert_eq!(unrouted(&default_pools(), &used, &routed)[0].to_string(), "172.25.0.0/22");
        let configured = parse_pools(&["base=172.24.0.0/13,size=22"]);
        assert_eq!(unrouted(&configured, &used, &routed)[0].to_string(), "172.24.0.0/22");
    }

    #[test]
    fn free_subnets_are_those_of_dockers_pools_without_overlaps() {
        let pools = default_bridge_pools();
        let all = free(&pools, &[]);
        assert_eq!(all.len(), 31);
        assert_eq!(all[0], network(DEFAULT_BRIDGE));
        assert_eq!(all[14].to_string(), "172.31.0.0/16");
        assert_eq!(all[15].to_string(), "192.168.0.0/20");
        assert_eq!(all[30].to_string(), "192.168.240.0/20");
        let used = ["172.17.0.0/16", "172.18.5.0/24", "192.168.0.0/17"];
        let left = free(&pools, &used.map(|subnet| subnet.parse().unwrap()));
        assert_eq!((left.len(), left[0].to_string().as_str()), (21, "172.19.0.0/16"));
        assert_eq!(left[13].to_string(), "192.168.128.0/20");
    }

    #[test]
    fn the_pools_of_the_daemons_flags_replace_dockers() {
        let pool = |text: &str| text.parse::<AddressPool>().unwrap();
        let pools = [
            pool("base=10.8.0.0/15,size=16"),
            pool("base=10.0.0.0/8,size=24"),
            pool("base=2001:db8::/32,size=64"),
        ];
        let used = ["10.8.0.0/24".parse().unwrap()];
        let all = free(&pools, &used);
        assert_eq!(all.len(), MAX_TRIED);
        assert_eq!(all[..2], ["10.9.0.0/16", "10.0.0.0/24"].map(|subnet| subnet.parse().unwrap()));
        let first = free6(&pools, &[], "");
        assert_eq!(first.to_string(), "2001:db8::/64");
        assert_eq!(free6(&pools, &[first], "").to_string(), "2001:db8:0:1::/64");
        assert_eq!(free6(&pools[..2], &[], "0123456789ab"), private_v6("0123456789ab"));
    }

    #[test]
    fn private_addresses_follow_from_the_id() {
        assert_eq!(private_v6("0123456789ab").to_string(), "fd01:2345:6789::/64");
        assert_eq!(gateway("10.0.0.0/8".parse().unwrap()), Ipv4Addr::new(10, 0, 0, 1));
    }
}

//! Subnets of networks. They do not overlap within a cluster.
use crate::ipam::HostNumbers;
use ipnetwork::{IpNetwork, Ipv4Network, Ipv6Network};
use shoal_model::{Network, State, docker, is_node_local, placeholder_subnet};
use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

/// Longest prefix of an IPv4 subnet. It leaves room for a VIP and a task beside the addresses of
/// network, gateway and broadcast.
const MAX_PREFIX_V4: u8 = 29;

/// Prefix length of allocated IPv6 subnets.
const PREFIX_V6: u8 = 64;

/// Longest prefix of an IPv6 subnet. The IPv4 host number must fit into the rest.
const MAX_PREFIX_V6: u8 = 96;

/// Why a network gets no subnet.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SubnetError {
    /// All pools are in use. Docker's text, with the pools.
    #[error(
        "could not find an available, non-overlapping IPv{version} address pool among the defaults to assign to the network: no /{size} of {pools} is free; remove a network, name a --subnet outside of the pool, or begin the swarm with a larger --default-addr-pool"
    )]
    Exhausted {
        /// IP version, 4 or 6.
        version: u8,
        /// Prefix length of the subnets taken from the pools.
        size: u8,
        /// The pools.
        pools: String,
    },
    /// The subnet is invalid.
    #[error("invalid subnet {subnet}: {reason}")]
    Invalid {
        /// As given.
        subnet: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The subnet overlaps that of another network. Docker's text with the other's name.
    #[error(
        "invalid pool request: Pool overlaps with other one on this address space: {subnet} overlaps network {name} ({other})"
    )]
    Overlap {
        /// As given.
        subnet: String,
        /// Name of the other network.
        name: String,
        /// Its subnet.
        other: String,
    },
    /// There is no cluster, and so no pool.
    #[error("the cluster is not initialised")]
    NoCluster,
}

/// Subnets for a new network: as requested, else those that its name had before, else the lowest free
/// ones of the cluster's pools.
pub fn allocate_subnet(
    state: &State,
    spec: &docker::NetworkCreateRequest,
) -> Result<(Ipv4Network, Option<Ipv6Network>), SubnetError> {
    let cluster = state.cluster.as_ref().ok_or(SubnetError::NoCluster)?;
    if is_node_local(spec) {
        let taken: BTreeSet<Ipv4Network> = state.networks_of_tasks().map(|n| n.subnet).collect();
        let mut all = (1..).map(placeholder_subnet);
        let free = all.find(|subnet| !taken.contains(subnet));
        return Ok((free.expect("there are fewer networks than numbers"), None));
    }
    let (mut v4, mut v6) = (None, None);
    let configs = spec.ipam.as_ref().and_then(|i| i.config.as_deref()).unwrap_or_default();
    for text in configs.iter().filter_map(|c| c.subnet.as_deref()).filter(|s| !s.is_empty()) {
        let invalid = |reason: &str| SubnetError::Invalid {
            subnet: text.to_owned(),
            reason: reason.to_owned(),
        };
        let net: IpNetwork =
            text.parse().map_err(|_| invalid("write it as address/prefix, like 10.9.0.0/24"))?;
        // An unspecified address asks only for a size.
        let is_size = net.ip().is_unspecified();
        match net {
            IpNetwork::V4(net)
                if v4.is_none() && is_size && (8..=MAX_PREFIX_V4).contains(&net.prefix()) =>
            {
                v4 = Some(free_v4(state, spec, &cluster.address_pools, net.prefix())?);
            }
            IpNetwork::V6(net) if v6.is_none() && is_size => {
                if net.prefix() != PREFIX_V6 {
                    return Err(invalid("an overlay's IPv6 subnet from the pool is always a /64"));
                }
                v6 = Some(free_v6(state, spec, cluster.ipv6_pool)?);
            }
            IpNetwork::V4(net) if v4.is_none() => v4 = Some(requested_v4(state, spec, text, net)?),
            IpNetwork::V6(net) if v6.is_none() => v6 = Some(requested_v6(state, text, net)?),
            _ => return Err(invalid("a network has one subnet of each IP version")),
        }
    }
    let wants_v6 = spec.enable_ipv6 == Some(true);
    if let (Some(v6), false) = (v6, wants_v6) {
        let reason = "IPv6 is not enabled on the network; create it with --ipv6".to_owned();
        return Err(SubnetError::Invalid { subnet: v6.to_string(), reason });
    }
    let v4 = match v4 {
        Some(net) => net,
        None => free_v4(state, spec, &cluster.address_pools, cluster.subnet_size)?,
    };
    let room = HostNumbers::of(spec, v4, v6).count();
    let nodes = state.nodes.len() as u64;
    if spec.ingress == Some(true) && nodes > room {
        return Err(SubnetError::Invalid {
            subnet: v4.to_string(),
            reason: format!(
                "the ingress network needs an address for each of the swarm's {nodes} nodes and has {room}; name a larger --subnet"
            ),
        });
    }
    if wants_v6 && v6.is_none() {
        v6 = Some(free_v6(state, spec, cluster.ipv6_pool)?);
    }
    Ok((v4, v6))
}

fn requested_v4(
    state: &State,
    spec: &docker::NetworkCreateRequest,
    text: &str,
    net: Ipv4Network,
) -> Result<Ipv4Network, SubnetError> {
    let unusable = net.network().is_loopback()
        || net.network().is_multicast()
        || net.network().is_unspecified()
        || net.prefix() < 8
        || net.prefix() > MAX_PREFIX_V4;
    if unusable {
        let reason = format!("it must be a unicast range with a prefix of 8 to {MAX_PREFIX_V4}");
        return Err(SubnetError::Invalid { subnet: text.to_owned(), reason });
    }
    let net = Ipv4Network::new(net.network(), net.prefix()).unwrap_or(net);
    // Addresses of tasks that still run on removed networks.
    if let Some(address) = conflicting_addresses(state, spec).find(|a| net.contains(*a)) {
        return Err(SubnetError::Overlap {
            subnet: text.to_owned(),
            name: "that was removed and whose addresses are still in use".to_owned(),
            other: address.to_string(),
        });
    }
    match state.networks.values().find(|n| n.subnet.overlaps(net)) {
        Some(other) => Err(SubnetError::Overlap {
            subnet: text.to_owned(),
            name: other.name().to_owned(),
            other: other.subnet.to_string(),
        }),
        None => Ok(net),
    }
}

fn requested_v6(state: &State, text: &str, net: Ipv6Network) -> Result<Ipv6Network, SubnetError> {
    let unusable = net.network().is_multicast()
        || net.network().is_unspecified()
        || net.prefix() < 8
        || net.prefix() > MAX_PREFIX_V6;
    if unusable {
        let reason = format!("it must be a unicast range with a prefix of 8 to {MAX_PREFIX_V6}");
        return Err(SubnetError::Invalid { subnet: text.to_owned(), reason });
    }
    let net = Ipv6Network::new(net.network(), net.prefix()).unwrap_or(net);
    match state.networks.values().find(|n| n.subnet6.is_some_and(|o| overlap6(o, net))) {
        Some(other) => Err(SubnetError::Overlap {
            subnet: text.to_owned(),
            name: other.name().to_owned(),
            other: other.subnet6.map(|n| n.to_string()).unwrap_or_default(),
        }),
        None => Ok(net),
    }
}

/// A free subnet that no node's host uses, if there is one. Otherwise the largest networks of the
/// hosts are disregarded first: a VPN may have a route to the whole pool, and use little of it.
///
/// Services can only get their former VIPs in their former subnet. So that one comes first, and the
/// former subnets of other networks come last.
fn free_v4(
    state: &State,
    spec: &docker::NetworkCreateRequest,
    pools: &[Ipv4Network],
    size: u8,
) -> Result<Ipv4Network, SubnetError> {
    let of_networks = state.networks_of_tasks().map(|n| n.subnet);
    let of_tasks = conflicting_addresses(state, spec).map(Ipv4Network::from);
    let taken: Vec<Ipv4Network> = of_networks.chain(of_tasks).collect();
    let of_hosts = host_networks(state);
    let prefixes: BTreeSet<u8> = of_hosts.iter().map(|network| network.prefix()).collect();
    let former = former_v4(state, spec, pools, size);
    let remembered = Vec::from_iter(state.freed.subnets().map(|subnets| subnets.v4));
    let avoiding = |shortest: u8| {
        let avoided = of_hosts.iter().filter(|network| network.prefix() >= shortest);
        if former.is_some_and(|former| avoided.clone().all(|other| !other.overlaps(former))) {
            tracing::debug!(network = spec.name, subnet = ?former, "returning a former subnet");
            return former;
        }
        let unusable = avoided.chain(&taken);
        lowest_free(pools, size, unusable.clone().chain(&remembered))
            .or_else(|| lowest_free(pools, size, unusable))
    };
    let free = prefixes.into_iter().chain([u8::MAX]).find_map(avoiding);
    free.ok_or_else(|| SubnetError::Exhausted { version: 4, size, pools: list(pools) })
}

/// The subnet that a network with this name had, if it fits the request and is still free.
fn former_v4(
    state: &State,
    spec: &docker::NetworkCreateRequest,
    pools: &[Ipv4Network],
    size: u8,
) -> Option<Ipv4Network> {
    let former = state.freed.subnets_of(&spec.name)?.v4;
    let fits = former.prefix() == size && pools.iter().any(|pool| former.is_subnet_of(*pool));
    let is_taken = other_networks(state, spec).any(|other| other.subnet.overlaps(former))
        || conflicting_addresses(state, spec).any(|address| former.contains(address));
    (fits && !is_taken).then_some(former)
}

/// The networks that may have tasks, apart from removed ones with the requested name. The stopping
/// tasks of those keep only their own addresses.
fn other_networks<'a>(
    state: &'a State,
    spec: &docker::NetworkCreateRequest,
) -> impl Iterator<Item = &'a Network> {
    let removed = state.removed_networks.values();
    let removed = removed.filter(|network| !network.name().eq_ignore_ascii_case(&spec.name));
    state.networks.values().chain(removed)
}

/// The lowest subnet of the pools that overlaps none of these networks.
pub(crate) fn lowest_free<'a>(
    pools: &[Ipv4Network],
    size: u8,
    taken: impl Iterator<Item = &'a Ipv4Network>,
) -> Option<Ipv4Network> {
    let range = |n: &Ipv4Network| (n.network().to_bits().into(), n.broadcast().to_bits().into());
    let mut taken: Vec<(u64, u64)> = taken.map(range).collect();
    let step = 1_u64 << (32 - u32::from(size.clamp(8, MAX_PREFIX_V4)));
    taken.sort();
    for pool in pools {
        let (first, last): (u64, u64) =
            (pool.network().to_bits().into(), pool.broadcast().to_bits().into());
        // The ranges are sorted, so one pass moves the candidate behind all that overlap it.
        let candidate = taken.iter().fold(first, |at, (start, end)| {
            if *start < at + step && *end >= at { (end / step + 1) * step } else { at }
        });
        if candidate + step - 1 <= last {
            let base = Ipv4Addr::from_bits(u32::try_from(candidate).unwrap_or(u32::MAX));
            return Ipv4Network::new(base, size).ok();
        }
    }
    None
}

/// The nodes' addresses, routes and resolvers.
fn host_networks(state: &State) -> BTreeSet<Ipv4Network> {
    let of_nodes = state.nodes.values().flat_map(|node| {
        let data_path = node.overlay.endpoint.map(|endpoint| endpoint.ip());
        let addresses = [data_path, node.status.addr.parse::<IpAddr>().ok()];
        let reported = node.description.iter().flat_map(|d| d.host_networks.all());
        addresses.into_iter().flatten().map(IpNetwork::from).chain(reported)
    });
    let v4 = of_nodes.filter_map(|network| match network {
        IpNetwork::V4(v4) => Some(v4),
        IpNetwork::V6(_) => None,
    });
    v4.collect()
}

/// Addresses in use outside of the present networks. Nodes' addresses do not conflict with the next
/// network of the routing mesh.
fn conflicting_addresses(
    state: &State,
    spec: &docker::NetworkCreateRequest,
) -> impl Iterator<Item = Ipv4Addr> {
    let ingress = spec.ingress == Some(true);
    let of_node = move |a: &Ipv4Addr| state.node_addresses().contains_key(a);
    state.addresses_without_network().filter(move |a| !(ingress && of_node(a)))
}

fn list(pools: &[Ipv4Network]) -> String {
    let texts: Vec<String> = pools.iter().map(|p| p.to_string()).collect();
    texts.join(", ")
}

/// Prefers subnets in the same order as [`free_v4`].
fn free_v6(
    state: &State,
    spec: &docker::NetworkCreateRequest,
    pool: Ipv6Network,
) -> Result<Ipv6Network, SubnetError> {
    if let Some(former) = state.freed.subnets_of(&spec.name).and_then(|subnets| subnets.v6)
        && former.prefix() == PREFIX_V6
        && pool.contains(former.network())
        && other_networks(state, spec).filter_map(|n| n.subnet6).all(|o| !overlap6(o, former))
    {
        return Ok(former);
    }
    let used: Vec<Ipv6Network> = state.networks_of_tasks().filter_map(|n| n.subnet6).collect();
    let remembered = state.freed.subnets().filter_map(|subnets| subnets.v6);
    let avoided = Vec::from_iter(remembered.chain(used.iter().copied()));
    lowest_free_v6(pool, &avoided).or_else(|| lowest_free_v6(pool, &used)).ok_or_else(|| {
        SubnetError::Exhausted { version: 6, size: PREFIX_V6, pools: pool.to_string() }
    })
}

fn lowest_free_v6(pool: Ipv6Network, used: &[Ipv6Network]) -> Option<Ipv6Network> {
    // With one more candidate than there are networks, one is free unless the pool is too small.
    let room = 1_u128.checked_shl(u32::from(PREFIX_V6.saturating_sub(pool.prefix()))).unwrap_or(0);
    (0..=used.len() as u128)
        .filter(|index| *index < room)
        .filter_map(|index| {
            let base = Ipv6Addr::from_bits(pool.network().to_bits() | (index << PREFIX_V6));
            Ipv6Network::new(base, PREFIX_V6).ok()
        })
        .find(|net| !used.iter().any(|o| overlap6(*o, *net)))
}

fn overlap6(a: Ipv6Network, b: Ipv6Network) -> bool {
    a.contains(b.network()) || b.contains(a.network())
}

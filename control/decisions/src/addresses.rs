//! Allocation of addresses, and their release after a task's end.
mod fixed;

pub(crate) use fixed::FixedVips;

use crate::{
    StrayAddresses,
    ipam::{FIRST_HOST, HostNumbers, host_number},
};
use shoal_model::{
    AddressHolders, Change, FixedAddresses, NetAddresses, Network, Object, State, Timestamp,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::Duration,
};

/// Minimum time between a task's end and the release of its addresses. Its node answers there for 3
/// s (`VETH_LINGER` in the agent's runner), so that its peers' connections are refused instead of
/// left without an answer.
const RELEASE_DELAY: Duration = Duration::from_secs(4);

/// Tasks that end within one interval release their addresses together, because each change is sent
/// to many nodes.
const RELEASE_INTERVAL: Duration = Duration::from_secs(1);

/// When a task that ended at `ended` releases its addresses.
fn release_time(ended: Timestamp) -> Timestamp {
    let interval = RELEASE_INTERVAL.as_nanos() as i64;
    let begin = ended.0 - ended.0.rem_euclid(interval);
    Timestamp(begin).after(RELEASE_INTERVAL + RELEASE_DELAY)
}

/// Changes that release the addresses of ended tasks.
pub(crate) fn release(state: &State, now: Timestamp) -> impl Iterator<Item = Change> + '_ {
    let ended = state.ended_tasks();
    let due = ended.iter().take_while(move |(ended, _)| release_time(*ended) <= now);
    // An end in the future was recorded by a manager whose clock was ahead, perhaps by hours. The
    // real time is unknown.
    let ahead = ended.range((now.after(RELEASE_INTERVAL + RELEASE_DELAY), String::new())..);
    due.chain(ahead).filter_map(move |(_, id)| state.tasks.get(id)).take(MAX_RELEASED).map(
        move |task| {
            let mut task = task.clone();
            task.times.released = Some(now);
            Change::Put(Object::Task(task.into()))
        },
    )
}

/// When the next task releases its addresses, without any other change.
pub fn next_release(state: &State) -> Option<Timestamp> {
    state.ended_tasks().first().map(|(ended, _)| release_time(*ended))
}

/// Maximum number of tasks released in one call; the others follow in the next.
const MAX_RELEASED: usize = 2_000;

/// Free addresses of all networks during one call.
pub(crate) struct Pools<'a> {
    state: &'a State,
    strays: &'a StrayAddresses,
    fixed: &'a FixedVips,
    /// Fixed addresses that were allocated in this call.
    given: BTreeSet<IpAddr>,
    /// Only for networks from which an address was taken.
    pools: BTreeMap<&'a str, Pool<'a>>,
}

/// Addresses of a network by host number. 0 is the network, 1 the gateway, the last the broadcast
/// address.
struct Pool<'a> {
    base: Ipv4Addr,
    base6: Option<Ipv6Addr>,
    last: u32,
    /// Host numbers that the network's specification reserves or selects.
    numbers: HostNumbers,
    /// Addresses of services and tasks, including ended tasks that are still in nodes' tables.
    held: Option<&'a BTreeMap<Ipv4Addr, AddressHolders>>,
    /// Addresses of nodes, on the routing mesh's network.
    nodes: Option<&'a BTreeMap<Ipv4Addr, u32>>,
    /// Host numbers of fixed addresses, which are allocated only on request.
    fixed: BTreeSet<u32>,
    /// Host numbers allocated in this call.
    taken: BTreeSet<u32>,
    /// The host number that was allocated last. The search continues after it, so that a released
    /// address stays unused as long as possible.
    cursor: u32,
}

impl<'a> Pools<'a> {
    pub(crate) fn of(
        state: &'a State,
        strays: &'a StrayAddresses,
        fixed: &'a FixedVips,
    ) -> Pools<'a> {
        Pools { state, strays, fixed, given: BTreeSet::new(), pools: BTreeMap::new() }
    }

    /// Allocates the next free address of a network. `None` if there is none, or no such network.
    pub(crate) fn take(&mut self, network: &str, aliases: Vec<String>) -> Option<NetAddresses> {
        let strays = self.strays;
        let (network, pool) = self.pool(network)?;
        let host = pool.next(strays)?;
        pool.cursor = host;
        Some(pool.take(network, host, aliases))
    }

    /// Allocates this address of a network. `None` if it is taken, or not one for containers.
    pub(crate) fn take_fixed(
        &mut self,
        network: &str,
        address: Ipv4Addr,
        aliases: Vec<String>,
    ) -> Option<NetAddresses> {
        let vips = self.fixed;
        let (network, pool) = self.pool(network)?;
        let host = address.to_bits().checked_sub(pool.base.to_bits())?;
        let is_free = (FIRST_HOST..=pool.last).contains(&host)
            && pool.is_unused(host)
            && !vips.all().any(|vip| host_number(network, vip) == Some(host));
        is_free.then(|| pool.take(network, host, aliases))
    }

    fn pool(&mut self, network: &str) -> Option<(&'a Network, &mut Pool<'a>)> {
        let state = self.state;
        let network = state.networks.get(network)?;
        let pool =
            self.pools.entry(&network.id).or_insert_with(|| Pool::of(state, network, self.fixed));
        Some((network, pool))
    }
}

impl<'a> Pool<'a> {
    fn of(state: &'a State, network: &Network, vips: &FixedVips) -> Pool<'a> {
        let fixed =
            FixedAddresses::of(network.spec.labels.as_ref()).0.into_iter().chain(vips.all());
        let fixed = BTreeSet::from_iter(fixed.filter_map(|address| host_number(network, address)));
        let base = network.subnet.network();
        let size = network.subnet.broadcast().to_bits() - base.to_bits();
        let held = state.addresses_held(&network.id);
        let nodes = network.ingress.then(|| state.node_addresses());
        let is_fixed = |at: &Ipv4Addr| fixed.contains(&at.to_bits().wrapping_sub(base.to_bits()));
        let highest = held.and_then(|held| held.keys().rfind(|at| !is_fixed(at)));
        let of_nodes = nodes.and_then(|nodes| nodes.keys().next_back());
        let highest = highest.max(of_nodes).map(|a| a.to_bits().saturating_sub(base.to_bits()));
        Pool {
            base,
            base6: network.subnet6.map(|n| n.network()),
            last: size.saturating_sub(1),
            numbers: HostNumbers::of(&network.spec, network.subnet, network.subnet6),
            held,
            nodes,
            fixed,
            taken: held_on_removed_networks(state, network),
            cursor: highest.unwrap_or(0).max(FIRST_HOST - 1),
        }
    }

    fn take(&mut self, network: &Network, host: u32, aliases: Vec<String>) -> NetAddresses {
        self.taken.insert(host);
        let v6 = self.base6.map(|b| Ipv6Addr::from_bits(b.to_bits() | u128::from(host)));
        NetAddresses { network_id: network.id.clone(), v4: self.address(host), v6, aliases }
    }

    fn address(&self, host: u32) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.base.to_bits().wrapping_add(host))
    }

    fn next(&self, strays: &StrayAddresses) -> Option<u32> {
        let (first, last) = (*self.numbers.range.start(), *self.numbers.range.end());
        let next = self.cursor.saturating_add(1).max(first);
        // A search passes each used number once at most.
        let is_free = |host: &u32| self.is_unused(*host) && !self.fixed.contains(host);
        let mut unused = (next..=last).chain(first..=last).filter(is_free).peekable();
        let any = *unused.peek()?;
        unused.find(|host| !strays.contains(self.address(*host))).or(Some(any))
    }

    fn is_unused(&self, host: u32) -> bool {
        let address = self.address(host);
        !self.taken.contains(&host)
            && !self.numbers.reserved.contains(&host)
            && self.held.is_none_or(|held| !held.contains_key(&address))
            && self.nodes.is_none_or(|nodes| !nodes.contains_key(&address))
    }
}

/// Host numbers that are unavailable because tasks hold them on removed networks with an
/// overlapping subnet.
fn held_on_removed_networks(state: &State, network: &Network) -> BTreeSet<u32> {
    let base = network.subnet.network().to_bits();
    let mut hosts = BTreeSet::new();
    for removed in state.removed_networks.values() {
        let held = state.addresses_held(&removed.id).into_iter().flat_map(BTreeMap::keys);
        for address in held {
            if network.subnet.contains(*address) {
                hosts.insert(address.to_bits() - base);
            }
            let Some((own, theirs)) = network.subnet6.zip(removed.subnet6) else { continue };
            let host = address.to_bits() - removed.subnet.network().to_bits();
            let v6 = theirs.network().to_bits() | u128::from(host);
            if own.contains(Ipv6Addr::from_bits(v6)) {
                hosts.extend(u32::try_from(v6 - own.network().to_bits()));
            }
        }
    }
    hosts
}

//! Allocation of addresses, and their release after a task's end.
mod fixed;
mod freed;

pub(crate) use fixed::FixedVips;

use crate::{
    StrayAddresses,
    ipam::{FIRST_HOST, HostNumbers, host_number},
};
use freed::FreedHosts;
use shoal_model::{
    AddressHolders, AddressOwner, Change, FixedAddresses, NetAddresses, Network, Object, State,
    Timestamp,
};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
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

/// Why a network gives no address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Shortage {
    /// All addresses are in use, or there is no such network.
    Full,
    /// Clients may still cache all free addresses. The first one is usable at this time.
    Cached(Timestamp),
}

/// Free addresses of all networks during one call.
pub(crate) struct Pools<'a> {
    state: &'a State,
    strays: &'a StrayAddresses,
    fixed: &'a FixedVips,
    now: Timestamp,
    /// Fixed addresses that were allocated in this call.
    given: BTreeSet<IpAddr>,
    /// Only for networks from which an address was taken.
    pools: BTreeMap<&'a str, Pool<'a>>,
    /// The earliest end of a [`Shortage::Cached`] in this call.
    retry_at: Option<Timestamp>,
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
    freed: FreedHosts<'a>,
    /// The search for a host number that was never used continues after this one.
    cursor: u32,
    /// The available host numbers in the order of their reuse. `None` while there are new ones.
    reusable: Option<VecDeque<u32>>,
}

impl<'a> Pools<'a> {
    pub(crate) fn of(
        state: &'a State,
        strays: &'a StrayAddresses,
        fixed: &'a FixedVips,
        now: Timestamp,
    ) -> Pools<'a> {
        let given = BTreeSet::new();
        Pools { state, strays, fixed, now, given, pools: BTreeMap::new(), retry_at: None }
    }

    /// Allocates an address of a network: the owner's former VIP, or else one that was never used, or
    /// else a freed one.
    pub(crate) fn take(
        &mut self,
        network: &str,
        owner: &AddressOwner,
        aliases: Vec<String>,
    ) -> Result<NetAddresses, Shortage> {
        let strays = self.strays;
        let now = self.now;
        let (network, pool) = self.pool(network).ok_or(Shortage::Full)?;
        let host = match pool.former_vip(owner, strays, now).or_else(|| pool.next_new(strays)) {
            Some(host) => Ok(host),
            None => pool.next_reused(owner, strays, now),
        };
        let taken = host.map(|host| pool.take(network, host, aliases));
        if let Err(Shortage::Cached(until)) = taken {
            self.retry_at = Some(self.retry_at.map_or(until, |earlier| earlier.min(until)));
        }
        taken
    }

    /// When an allocation that has failed in this call can succeed without any other change.
    pub(crate) fn retry_at(&self) -> Option<Timestamp> {
        self.retry_at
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
    fn of(state: &'a State, network: &'a Network, vips: &FixedVips) -> Pool<'a> {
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
            freed: FreedHosts::of(state, network),
            cursor: highest.unwrap_or(0).max(FIRST_HOST - 1),
            reusable: None,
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

    fn former_vip(
        &self,
        owner: &AddressOwner,
        strays: &StrayAddresses,
        now: Timestamp,
    ) -> Option<u32> {
        let host = self.freed.former_vips(owner).into_iter().find(|host| {
            self.is_available(*host)
                && !strays.contains(self.address(*host))
                && self.freed.barred_until(*host, owner, now).is_none()
        })?;
        tracing::debug!(?owner, address = %self.address(host), "returning a former VIP");
        Some(host)
    }

    /// The next host number that has no known former owner.
    fn next_new(&mut self, strays: &StrayAddresses) -> Option<u32> {
        if self.reusable.is_some() {
            return None;
        }
        let host = self.available().find(|host| {
            self.freed.last_use(*host).is_none() && !strays.contains(self.address(*host))
        })?;
        self.cursor = host;
        Some(host)
    }

    /// The first host number in the order of reuse that leads no client of another owner astray.
    fn next_reused(
        &mut self,
        owner: &AddressOwner,
        strays: &StrayAddresses,
        now: Timestamp,
    ) -> Result<u32, Shortage> {
        let mut reusable = self.reusable.take().unwrap_or_else(|| self.reuse_order(strays));
        while reusable.front().is_some_and(|host| self.taken.contains(host)) {
            reusable.pop_front();
        }
        let reusable = self.reusable.insert(reusable);
        let mut earliest: Option<Timestamp> = None;
        for host in reusable.iter().copied().filter(|host| !self.taken.contains(host)) {
            let Some(until) = self.freed.barred_until(host, owner, now) else {
                tracing::debug!(?owner, subnet = %self.base, host, "reusing a freed address");
                return Ok(host);
            };
            earliest = Some(earliest.map_or(until, |earliest| earliest.min(until)));
        }
        Err(earliest.map_or(Shortage::Full, Shortage::Cached))
    }

    /// Addresses that an unknown container may carry come last.
    fn reuse_order(&self, strays: &StrayAddresses) -> VecDeque<u32> {
        let mut hosts = Vec::from_iter(self.available());
        hosts.sort_by_cached_key(|host| {
            (strays.contains(self.address(*host)), self.freed.last_use(*host))
        });
        hosts.into()
    }

    /// Each available host number once, beginning after the cursor.
    fn available(&self) -> impl Iterator<Item = u32> {
        let first = *self.numbers.range.start();
        let last = *self.numbers.range.end();
        let next = self.cursor.saturating_add(1).max(first);
        let wrapped = first..=last.min(next - 1);
        (next..=last).chain(wrapped).filter(|host| self.is_available(*host))
    }

    fn is_available(&self, host: u32) -> bool {
        self.numbers.range.contains(&host) && self.is_unused(host) && !self.fixed.contains(&host)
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

//! Computes the ordered list of changes from the present contents of the maps to the desired ones.
//! Pure.
//!
//! The programs read the maps meanwhile. So an entry is written before the entries that point at
//! it, and removed after them. A VIP never counts empty slots: if it grows, its slots are written
//! before its count; if it shrinks, its count comes first.
use crate::{Contents, SegmentChange, TaskIndexes, contents::Prefix};
use shoal_maps::{
    Address, AllowedKey, BACKEND_GROUP, BackendGroup, BackendKey, Caller, CallerKey, Choice,
    EgressInterface, EgressInterfaceKey, Endpoint, IngressTask, MAX_ALLOWED_PAIRS,
    MAX_BACKEND_GROUPS, MAX_BACKENDS, MAX_CALLERS, MAX_EGRESS_INTERFACES, MAX_ENDPOINTS,
    MAX_HOST_PORTS, MAX_NODE_ADDRESSES, MAX_PORT_ENTRIES, MAX_PORT_TASKS, MAX_ROUTES, MAX_VIPS,
    Masquerade, NodeConfig, PortKey, PortTasks, PortTasksKey, PublishedPort, SlotKey, Vip,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

/// One write to a map. With `None` as value the entry is removed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// `CONFIG`.
    Config(NodeConfig),
    /// `CONTROL_VETH`.
    ControlVeth(u32),
    /// `BACKEND_STATS`: an index gets a task, with counters at zero, or is freed.
    Stats(u32, Option<u64>),
    /// `TRAFFIC`: added with zeros, or removed.
    Traffic(u64, bool),
    /// `ENDPOINTS`.
    Endpoint(Address, Option<Endpoint>),
    /// `SEGMENTS`, or a map that goes with it.
    Segment(SegmentChange),
    /// `CALLERS`.
    Caller(CallerKey, Option<Caller>),
    /// `SLOTS`.
    Slot(SlotKey, Option<u32>),
    /// `ALLOWED`.
    Allowed(AllowedKey, bool),
    /// `INGRESS_TASKS`.
    IngressTask(u32, Option<IngressTask>),
    /// `BACKENDS`.
    Backend(BackendKey, Option<Arc<BackendGroup>>),
    /// `VIPS`.
    Vip(Address, Option<Arc<Vip>>),
    /// `PORT_TASKS`.
    PortTasks(PortTasksKey, Option<Arc<PortTasks>>),
    /// `PORTS`.
    Port(PortKey, Option<PublishedPort>),
    /// `NODE_ADDRESSES`.
    NodeAddress(Address, bool),
    /// `MASQUERADE`.
    Masquerade(Masquerade),
    /// `EGRESS_LINKS`.
    EgressInterface(EgressInterfaceKey, Option<EgressInterface>),
    /// `ROUTES`.
    Route(Prefix, Option<u32>),
    /// `SOURCES`.
    Source((u32, Prefix), Option<Address>),
}

/// The changes from `old` to `new`, in the order in which they must be written.
///
/// Additions precede removals, so that nothing is missing in between. If a map has no room for
/// both, removals come first.
pub fn plan(old: &Contents, new: &Contents) -> Vec<Change> {
    let mut changes = Vec::new();
    if fits_both(old, new) {
        write(old, new, &mut changes);
        remove(old, new, &mut changes);
    } else {
        let kept = common(old, new);
        write(old, &kept, &mut changes);
        remove(old, &kept, &mut changes);
        write(&kept, new, &mut changes);
        remove(&kept, new, &mut changes);
    }
    changes
}

/// Addresses that belong to a task in `old`, and in `new` to none or to another task.
pub(crate) fn removed_addresses(old: &Contents, new: &Contents) -> impl Iterator<Item = IpAddr> {
    let stays =
        |address: &Address, task| new.endpoints.get(address).is_some_and(|e| e.task == task);
    let gone = old.endpoints.iter().filter(move |(a, e)| e.task != 0 && !stays(a, e.task));
    gone.map(|(address, _)| IpAddr::from(*address))
}

/// Additions and replacements. An entry is written before the entries that point at it.
fn write(old: &Contents, new: &Contents, out: &mut Vec<Change>) {
    if old.config != new.config {
        out.push(Change::Config(new.config));
    }
    if old.control_veth != new.control_veth {
        out.push(Change::ControlVeth(new.control_veth));
    }
    // Allowed services are written before the policies that exclude all others.
    out.extend(new.allowed.difference(&old.allowed).map(|k| Change::Allowed(*k, true)));
    // Overlay subnets are written before their addresses are used.
    out.extend(changed(&old.routes, &new.routes).map(|(k, v)| Change::Route(k, Some(v))));
    out.extend(changed(&old.sources, &new.sources).map(|(k, v)| Change::Source(k, Some(v))));
    out.extend(
        changed(&old.egress_interfaces, &new.egress_interfaces)
            .map(|(k, v)| Change::EgressInterface(k, Some(v))),
    );
    if old.masquerade != new.masquerade {
        out.push(Change::Masquerade(new.masquerade));
    }
    let (counted, now_counted) = (old.stats.tasks(), new.stats.tasks());
    out.extend(changed(counted, now_counted).map(|(k, v)| Change::Stats(k, Some(v))));
    out.extend(new.traffic.difference(&old.traffic).map(|k| Change::Traffic(*k, true)));
    out.extend(old.segments.writes(&new.segments).map(Change::Segment));
    out.extend(changed(&old.endpoints, &new.endpoints).map(|(k, v)| Change::Endpoint(k, Some(v))));
    out.extend(changed(&old.callers, &new.callers).map(|(k, v)| Change::Caller(k, Some(v))));
    out.extend(
        changed(&old.ingress_tasks, &new.ingress_tasks)
            .map(|(k, v)| Change::IngressTask(k, Some(v))),
    );
    let filled =
        changed(&old.backends, &new.backends).filter(|(key, group)| !shrinks(old, key, group));
    out.extend(filled.map(|(k, v)| Change::Backend(k, Some(v))));
    out.extend(changed(&old.slots, &new.slots).map(|(k, v)| Change::Slot(k, Some(v))));
    out.extend(changed(&old.vips, &new.vips).map(|(k, v)| Change::Vip(k, Some(v))));
    let tasks = changed(&old.port_tasks, &new.port_tasks);
    out.extend(tasks.map(|(k, v)| Change::PortTasks(k, Some(v))));
    let mut ports: Vec<_> = changed(&old.ports, &new.ports).collect();
    // The entries for single addresses come before the one that refers to them.
    ports.sort_by_key(|(_, port)| port.by_address);
    out.extend(ports.into_iter().map(|(k, v)| Change::Port(k, Some(v))));
    out.extend(
        new.node_addresses.difference(&old.node_addresses).map(|k| Change::NodeAddress(*k, true)),
    );
}

/// Removals, entries before those that they point at. Slots that are no longer in use are emptied
/// here, too.
fn remove(old: &Contents, new: &Contents, out: &mut Vec<Change>) {
    out.extend(
        old.node_addresses.difference(&new.node_addresses).map(|k| Change::NodeAddress(*k, false)),
    );
    out.extend(gone(&old.ports, &new.ports).map(|k| Change::Port(k, None)));
    out.extend(gone(&old.port_tasks, &new.port_tasks).map(|k| Change::PortTasks(k, None)));
    out.extend(gone(&old.vips, &new.vips).map(|k| Change::Vip(k, None)));
    out.extend(gone(&old.slots, &new.slots).map(|k| Change::Slot(k, None)));
    // Slots are emptied once no VIP counts them.
    let shrunk =
        changed(&old.backends, &new.backends).filter(|(key, group)| shrinks(old, key, group));
    out.extend(shrunk.map(|(k, v)| Change::Backend(k, Some(v))));
    out.extend(gone(&old.backends, &new.backends).map(|k| Change::Backend(k, None)));
    out.extend(gone(&old.ingress_tasks, &new.ingress_tasks).map(|k| Change::IngressTask(k, None)));
    out.extend(gone(&old.callers, &new.callers).map(|k| Change::Caller(k, None)));
    out.extend(gone(&old.endpoints, &new.endpoints).map(|k| Change::Endpoint(k, None)));
    out.extend(old.segments.removals(&new.segments).map(Change::Segment));
    out.extend(old.allowed.difference(&new.allowed).map(|k| Change::Allowed(*k, false)));
    out.extend(
        gone(&old.egress_interfaces, &new.egress_interfaces)
            .map(|k| Change::EgressInterface(k, None)),
    );
    out.extend(gone(&old.routes, &new.routes).map(|k| Change::Route(k, None)));
    out.extend(gone(&old.sources, &new.sources).map(|k| Change::Source(k, None)));
    // The programs add an entry for any task that has an endpoint. So these entries are removed
    // after the endpoints.
    out.extend(old.traffic.difference(&new.traffic).map(|k| Change::Traffic(*k, false)));
    out.extend(gone(old.stats.tasks(), new.stats.tasks()).map(|k| Change::Stats(k, None)));
}

/// Whether fewer slots of a group are in use afterwards.
fn shrinks(old: &Contents, key: &BackendKey, group: &BackendGroup) -> bool {
    let used = |group: &BackendGroup| group.iter().filter(|backend| backend.task != 0).count();
    old.backends.get(key).is_some_and(|old| used(group) < used(old))
}

/// Entries of `new` that are missing in `old`, or have another value there.
pub(crate) fn changed<'a, K: Ord + Copy, V: PartialEq + Clone>(
    old: &'a BTreeMap<K, V>,
    new: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (K, V)> + 'a {
    new.iter().filter(|(k, v)| old.get(k) != Some(v)).map(|(k, v)| (*k, v.clone()))
}

/// Keys of `old` that are missing in `new`.
pub(crate) fn gone<'a, K: Ord + Copy, V>(
    old: &'a BTreeMap<K, V>,
    new: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = K> + 'a {
    old.keys().filter(|k| !new.contains_key(k)).copied()
}

/// Whether every map has room for old and new entries at once.
fn fits_both(old: &Contents, new: &Contents) -> bool {
    fn map<K: Ord, V>(old: &BTreeMap<K, V>, new: &BTreeMap<K, V>, max: u32) -> bool {
        old.len() + new.keys().filter(|k| !old.contains_key(k)).count() <= max as usize
    }
    fn set<K: Ord>(old: &BTreeSet<K>, new: &BTreeSet<K>, max: u32) -> bool {
        old.len() + new.difference(old).count() <= max as usize
    }
    map(&old.endpoints, &new.endpoints, MAX_ENDPOINTS)
        && map(&old.callers, &new.callers, MAX_CALLERS)
        && old.segments.fits_beside(&new.segments)
        && set(&old.allowed, &new.allowed, MAX_ALLOWED_PAIRS)
        && map(&old.vips, &new.vips, MAX_VIPS)
        && map(&old.backends, &new.backends, MAX_BACKEND_GROUPS)
        && map(&old.slots, &new.slots, MAX_BACKENDS)
        && set(&old.traffic, &new.traffic, MAX_CALLERS)
        && map(&old.ports, &new.ports, MAX_PORT_ENTRIES)
        && map(&old.port_tasks, &new.port_tasks, MAX_PORT_TASKS)
        && map(&old.ingress_tasks, &new.ingress_tasks, MAX_ENDPOINTS + MAX_HOST_PORTS)
        && set(&old.node_addresses, &new.node_addresses, MAX_NODE_ADDRESSES)
        && map(&old.egress_interfaces, &new.egress_interfaces, MAX_EGRESS_INTERFACES)
        && map(&old.routes, &new.routes, MAX_ROUTES)
}

/// The entries that both contents have, with the values of `old`. This is the intermediate state if
/// removals come first. VIPs count only the slots that stay.
fn common(old: &Contents, new: &Contents) -> Contents {
    fn map<K: Ord + Copy, V: Clone>(old: &BTreeMap<K, V>, new: &BTreeMap<K, V>) -> BTreeMap<K, V> {
        old.iter().filter(|(k, _)| new.contains_key(k)).map(|(k, v)| (*k, v.clone())).collect()
    }
    let backends = map(&old.backends, &new.backends);
    let endpoints = map(&old.endpoints, &new.endpoints);
    let mut vips = map(&old.vips, &new.vips);
    for vip in vips.values_mut() {
        let stays = |slot: &u32| {
            let key =
                |group| BackendKey { service: vip.service, network: vip.network, group, pad: 0 };
            let group = slot / BACKEND_GROUP;
            let backend = old
                .backend(vip, *slot)
                .filter(|_| group == 0 || backends.contains_key(&key(group)));
            backend.is_some_and(|backend| endpoints.contains_key(&backend.address))
        };
        let stay = (0..vip.count).take_while(stays).count() as u32;
        if stay != vip.count {
            let vip = Arc::make_mut(vip);
            // The old subsets refer to slots that are removed.
            (vip.count, vip.has_options, vip.choice) = (stay, 0, Choice::default());
        }
    }
    Contents {
        config: old.config,
        endpoints,
        segments: old.segments.common(&new.segments),
        callers: map(&old.callers, &new.callers),
        slots: map(&old.slots, &new.slots),
        allowed: old.allowed.intersection(&new.allowed).copied().collect(),
        vips,
        backends,
        stats: map(old.stats.tasks(), new.stats.tasks()).into_iter().collect::<TaskIndexes>(),
        traffic: old.traffic.intersection(&new.traffic).copied().collect(),
        ports: map(&old.ports, &new.ports),
        port_tasks: map(&old.port_tasks, &new.port_tasks),
        ingress_tasks: map(&old.ingress_tasks, &new.ingress_tasks),
        node_addresses: old.node_addresses.intersection(&new.node_addresses).copied().collect(),
        masquerade: old.masquerade,
        control_veth: old.control_veth,
        egress_interfaces: map(&old.egress_interfaces, &new.egress_interfaces),
        routes: map(&old.routes, &new.routes),
        sources: map(&old.sources, &new.sources),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_removed_with_its_task_even_when_another_gets_it_next() {
        let at = |host| Address::v4([10, 0, 1, host]);
        let of = |task| Endpoint { task, ..Endpoint::default() };
        let old = [(at(1), of(1)), (at(2), of(2)), (at(3), of(3)), (at(4), of(0))];
        let new = [(at(1), of(1)), (at(2), of(9)), (at(5), of(5))];
        let contents = |endpoints: &[(Address, Endpoint)]| Contents {
            endpoints: endpoints.iter().copied().collect(),
            ..Contents::default()
        };
        let gone: Vec<IpAddr> = removed_addresses(&contents(&old), &contents(&new)).collect();
        assert_eq!(gone, [at(2), at(3)].map(IpAddr::from), "a node's address is no task's");
    }
}

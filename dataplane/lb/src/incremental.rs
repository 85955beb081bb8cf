//! Incremental updates: a change of few services in a large table. Pure.
//!
//! With 100,000 tasks, computing all contents takes some tenths of a second. A table with only the
//! changed services gives the same changes as the whole table, as long as these services share no
//! entry with others. The current contents show whether they do. In doubt the whole table is used.
use crate::{Contents, LbTable, contents};
use shoal_maps::{
    MAX_BACKEND_GROUPS, MAX_BACKENDS, MAX_CALLERS, MAX_ENDPOINTS, MAX_PORT_ENTRIES, MAX_PORT_TASKS,
    MAX_VIPS,
};
use std::collections::{BTreeMap, BTreeSet};

/// The contents for the changed services, before and after the change. `current` is what the maps
/// hold for all services. `None` when the whole table is needed. An invalid table is such a case:
/// the update with the whole table then reports the error.
pub fn incremental(
    current: &Contents,
    before: &LbTable,
    after: &LbTable,
) -> Option<(Contents, Contents)> {
    if !before.direct.ports.is_empty() || !after.direct.ports.is_empty() {
        return None;
    }
    let (old, new) = (contents(before, current).ok()?, contents(after, current).ok()?);
    let alone = old.config == new.config
        && old.config.has_policy == current.config.has_policy
        // Policies name services that these tables may lack, so they must stay as they are.
        && old.allowed == new.allowed
        && old.control_veth == new.control_veth
        && old.masquerade == new.masquerade
        // Segments are not by service: both tables have all of them.
        && old.segments == current.segments
        && old.node_addresses == new.node_addresses
        && old.egress_interfaces == new.egress_interfaces
        && old.routes == new.routes
        && old.sources == new.sources
        && map(&current.endpoints, &old.endpoints, &new.endpoints, MAX_ENDPOINTS)
        && map(&current.callers, &old.callers, &new.callers, MAX_CALLERS)
        && map(&current.vips, &old.vips, &new.vips, MAX_VIPS)
        && map(&current.backends, &old.backends, &new.backends, MAX_BACKEND_GROUPS)
        && map(&current.slots, &old.slots, &new.slots, MAX_BACKENDS)
        && map(&current.ports, &old.ports, &new.ports, MAX_PORT_ENTRIES)
        && map(&current.ingress_tasks, &old.ingress_tasks, &new.ingress_tasks, MAX_ENDPOINTS)
        && map(&current.port_tasks, &old.port_tasks, &new.port_tasks, MAX_PORT_TASKS)
        && map(current.stats.tasks(), old.stats.tasks(), new.stats.tasks(), MAX_BACKENDS)
        && set(&current.traffic, &old.traffic, &new.traffic, MAX_CALLERS);
    alone.then_some((old, new))
}

/// Whether `all` contains the old entries, no other service uses a key of the new ones, and the map
/// has room for both.
fn map<K: Ord, V: PartialEq>(
    all: &BTreeMap<K, V>,
    old: &BTreeMap<K, V>,
    new: &BTreeMap<K, V>,
    max: u32,
) -> bool {
    old.iter().all(|(key, value)| all.get(key) == Some(value))
        && new.keys().all(|key| old.contains_key(key) || !all.contains_key(key))
        && all.len() + new.len() <= max as usize
}

fn set<K: Ord>(all: &BTreeSet<K>, old: &BTreeSet<K>, new: &BTreeSet<K>, max: u32) -> bool {
    old.iter().all(|key| all.contains(key))
        && new.iter().all(|key| old.contains(key) || !all.contains(key))
        && all.len() + new.len() <= max as usize
}

/// Replaces the old entries in `all` by the new ones.
pub(crate) fn replace(all: &mut Contents, old: &Contents, new: Contents) {
    fn map<K: Ord, V>(all: &mut BTreeMap<K, V>, old: &BTreeMap<K, V>, new: BTreeMap<K, V>) {
        old.keys().filter(|key| !new.contains_key(key)).for_each(|key| drop(all.remove(key)));
        all.extend(new);
    }
    fn set<K: Ord>(all: &mut BTreeSet<K>, old: &BTreeSet<K>, new: BTreeSet<K>) {
        for key in old.difference(&new) {
            all.remove(key);
        }
        all.extend(new);
    }
    map(&mut all.endpoints, &old.endpoints, new.endpoints);
    all.segments = new.segments;
    map(&mut all.callers, &old.callers, new.callers);
    map(&mut all.vips, &old.vips, new.vips);
    map(&mut all.backends, &old.backends, new.backends);
    map(&mut all.slots, &old.slots, new.slots);
    map(&mut all.ports, &old.ports, new.ports);
    map(&mut all.ingress_tasks, &old.ingress_tasks, new.ingress_tasks);
    map(&mut all.port_tasks, &old.port_tasks, new.port_tasks);
    old.stats.tasks().keys().for_each(|index| all.stats.remove(*index));
    new.stats.tasks().iter().for_each(|(index, task)| all.stats.insert(*index, *task));
    set(&mut all.traffic, &old.traffic, new.traffic);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        BackendEntry, Change, EndpointEntry, IngressTaskEntry, PortEntry, Protocol, VipEntry, plan,
    };
    use proptest::prelude::*;
    use std::net::{IpAddr, Ipv4Addr};

    const SERVICES: u8 = 4;

    /// The random properties of a service: its tasks, and whether it publishes a port. `None`:
    /// there is no such service.
    type Service = Option<(BTreeSet<u8>, bool)>;

    fn address(third: u8, service: u8, task: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, third, service * 16 + task)
    }

    fn table(services: &[Service], wanted: impl Fn(u8) -> bool) -> LbTable {
        let mut table = LbTable::default();
        for (number, service) in (0..).zip(services).filter(|(number, _)| wanted(*number)) {
            let Some((tasks, published)) = service else { continue };
            let id = format!("s{number}");
            let mut backends = vec![];
            for task in tasks {
                let name = format!("t{number}.{task}");
                for third in [0, 1] {
                    table.endpoints.push(EndpointEntry {
                        address: address(third, number, *task).into(),
                        network: format!("n{third}"),
                        task: Some(name.clone()),
                        local: None,
                    });
                }
                let to = IpAddr::from(address(1, number, *task));
                backends.push(BackendEntry { task: name.clone(), address: to });
                table.ingress_tasks.push(IngressTaskEntry {
                    key: u32::from(number) * 16 + u32::from(*task) + 1,
                    task: name,
                    node: Some([10, 9, 9, 9].into()),
                    v4: address(0, number, *task),
                    v6: None,
                });
            }
            table.vips.push(VipEntry {
                service: id.clone(),
                network: "n1".into(),
                address: address(1, number, 15).into(),
                backends,
            });
            if *published {
                table.ports.push(PortEntry {
                    protocol: Protocol::Tcp,
                    addresses: None,
                    published: 8_000 + u16::from(number),
                    target: 80,
                    service: id,
                    tasks: tasks
                        .iter()
                        .map(|task| u32::from(number) * 16 + u32::from(*task) + 1)
                        .collect(),
                });
            }
        }
        table
    }

    fn service() -> impl Strategy<Value = Service> {
        let tasks = proptest::collection::btree_set(0..6_u8, 0..5);
        proptest::option::weighted(0.8, (tasks, any::<bool>()))
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]
        #[test]
        fn an_incremental_update_makes_the_same_changes_as_a_full_one(
            mut services in proptest::collection::vec(service(), usize::from(SERVICES)),
            new in service(),
            at in 0..SERVICES,
        ) {
            let all = |_| true;
            let current = contents(&table(&services, all), &Contents::default()).unwrap();
            let before = table(&services, |number| number == at);
            services[usize::from(at)] = new;
            let after = table(&services, |number| number == at);
            let (old, new) = incremental(&current, &before, &after).expect("it is alone");
            let whole = contents(&table(&services, all), &current).unwrap();
            let sorted = |mut changes: Vec<Change>| {
                changes.sort_by_key(|change| format!("{change:?}"));
                changes
            };
            prop_assert_eq!(sorted(plan(&old, &new)), sorted(plan(&current, &whole)));
            let mut replaced = current.clone();
            replace(&mut replaced, &old, new);
            prop_assert_eq!(replaced, whole);
        }
    }

    #[test]
    fn conflicts_with_other_services_need_a_full_update() {
        let services = [Some((BTreeSet::from([1]), true)), Some((BTreeSet::from([1]), false))];
        let current = contents(&table(&services, |_| true), &Contents::default()).unwrap();
        let before = table(&services, |number| number == 1);
        let mut after = before.clone();
        after.vips[0].address = address(1, 0, 15).into();
        assert!(incremental(&current, &before, &after).is_none(), "that address is taken");
        let stale = table(&[None, Some((BTreeSet::from([2]), false))], |_| true);
        assert!(incremental(&current, &stale, &before).is_none(), "it never was so");
    }
}

//! Differences between name tables: what a change of a few tasks adds and removes. Pure.
use super::{Entry, NameTable, NetworkNames};
use crate::map_change::MapChange;
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, net::IpAddr};

/// A log line shows at most this many addresses of a record.
const MAX_LOGGED_ADDRESSES: usize = 16;

/// The difference between two name tables.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NameChange {
    /// New and changed networks.
    networks: BTreeMap<String, NetworkChange>,
    removed: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct NetworkChange {
    name: String,
    subnets: Vec<IpNetwork>,
    names: MapChange<String, Entry>,
    scoped: MapChange<String, Entry>,
    reverse: MapChange<IpAddr, String>,
}

impl NameChange {
    /// Whether [`NameChange::log`] writes anything.
    pub(crate) fn is_logged() -> bool {
        tracing::enabled!(tracing::Level::DEBUG)
    }

    /// Logs each changed record at debug level.
    pub(crate) fn log(&self) {
        if !NameChange::is_logged() {
            return;
        }
        for network in self.networks.values() {
            for records in [&network.names, &network.scoped] {
                for (record, entry) in &records.set {
                    let count = entry.addresses.len();
                    tracing::debug!(
                        record,
                        network = network.name,
                        addresses = ?&entry.addresses[..count.min(MAX_LOGGED_ADDRESSES)],
                        count,
                        "set a DNS record"
                    );
                }
                for record in &records.removed {
                    tracing::debug!(record, network = network.name, "removed a DNS record");
                }
            }
        }
        for id in &self.removed {
            tracing::debug!(id, "removed a network's DNS records");
        }
    }
}

impl NameTable {
    /// The difference from this table to the next one.
    pub fn change_to(&self, next: &NameTable) -> NameChange {
        let none = NetworkNames::default();
        let changed = next.networks.iter().filter(|&(id, new)| self.networks.get(id) != Some(new));
        let networks = changed.map(|(id, new)| {
            let old = self.networks.get(id).unwrap_or(&none);
            let NetworkNames { name, subnets, names, scoped, reverse } = new;
            let change = NetworkChange {
                name: name.clone(),
                subnets: subnets.clone(),
                names: MapChange::between(&old.names, names),
                scoped: MapChange::between(&old.scoped, scoped),
                reverse: MapChange::between(&old.reverse, reverse),
            };
            (id.clone(), change)
        });
        let removed = self.networks.keys().filter(|&id| !next.networks.contains_key(id));
        NameChange { networks: networks.collect(), removed: removed.cloned().collect() }
    }

    /// Makes this table the next one.
    pub fn apply(&mut self, change: NameChange) {
        for id in &change.removed {
            self.networks.remove(id);
        }
        for (id, NetworkChange { name, subnets, names, scoped, reverse }) in change.networks {
            let network = self.networks.entry(id).or_default();
            (network.name, network.subnets) = (name, subnets);
            names.apply(&mut network.names);
            scoped.apply(&mut network.scoped);
            reverse.apply(&mut network.reverse);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A table with a network of each name, whose tasks have these numbers.
    fn table(networks: &[(&str, &[u8])]) -> NameTable {
        let network = |(name, tasks): &(&str, &[u8])| {
            let address = |task: &u8| IpAddr::from([10, 0, 1, *task]);
            let entry = |task: &u8| Entry {
                addresses: vec![address(task)],
                ttl: 1,
                ports: Default::default(),
            };
            let names = NetworkNames {
                name: (*name).to_owned(),
                subnets: tasks.iter().map(|task| address(task).into()).collect(),
                names: tasks.iter().map(|task| (format!("web.{task}"), entry(task))).collect(),
                scoped: tasks.iter().map(|task| (format!("{task}/web"), entry(task))).collect(),
                reverse: tasks.iter().map(|task| (address(task), format!("web.{task}"))).collect(),
            };
            (format!("id-{name}"), names)
        };
        NameTable { networks: networks.iter().map(network).collect() }
    }

    #[test]
    fn a_change_leads_from_any_table_to_any_other() {
        let tables = [
            table(&[]),
            table(&[("app", &[1, 2])]),
            table(&[("app", &[2, 3]), ("db", &[])]),
            table(&[("db", &[4])]),
        ];
        for old in &tables {
            for new in &tables {
                let mut now = old.clone();
                now.apply(old.change_to(new));
                assert_eq!(&now, new);
            }
            assert_eq!(old.change_to(old), NameChange::default());
        }
    }
}

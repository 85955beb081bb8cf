//! Differences between tables. Each task of a large cluster that starts or ends changes a few
//! entries of a table with thousands. Pure.
use crate::protocol::{NetEndpoint, NetPeer, NetTable};
use serde::{Deserialize, Serialize};
use shoal_dns::{NameChange, ZoneChange};
use std::{
    collections::{HashMap, HashSet},
    net::IpAddr,
};

/// The difference between two tables.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct TableChange {
    generation: u64,
    addresses: Vec<IpAddr>,
    mtu: u32,
    peers: ListChange<NetPeer>,
    names: NameChange,
    zone: ZoneChange,
    endpoints: ListChange<NetEndpoint>,
}

/// New and changed entries, and the keys of removed ones.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct ListChange<T> {
    set: Vec<T>,
    removed: Vec<String>,
}

impl<T: Clone + PartialEq> ListChange<T> {
    fn between(old: &[T], new: &[T], key: impl Fn(&T) -> &str) -> ListChange<T> {
        let before: HashMap<&str, &T> = old.iter().map(|entry| (key(entry), entry)).collect();
        let after: HashSet<&str> = new.iter().map(&key).collect();
        let set = new.iter().filter(|entry| before.get(key(entry)) != Some(entry));
        let removed = before.keys().filter(|key| !after.contains(*key));
        ListChange {
            set: set.cloned().collect(),
            removed: removed.map(|key| (*key).to_owned()).collect(),
        }
    }

    /// Changed entries move to the end.
    fn apply(self, list: &mut Vec<T>, key: impl Fn(&T) -> &str) {
        let gone: HashSet<&str> =
            self.set.iter().map(&key).chain(self.removed.iter().map(String::as_str)).collect();
        list.retain(|entry| !gone.contains(key(entry)));
        drop(gone);
        list.extend(self.set);
    }
}

fn of_peer(peer: &NetPeer) -> &str {
    &peer.public_key
}

fn of_endpoint(endpoint: &NetEndpoint) -> &str {
    &endpoint.task
}

impl NetTable {
    /// The difference from this table to the next one.
    pub(crate) fn change_to(&self, next: &NetTable) -> TableChange {
        let NetTable { generation, addresses, mtu, peers, names, zone, endpoints } = next;
        TableChange {
            generation: *generation,
            addresses: addresses.clone(),
            mtu: *mtu,
            peers: ListChange::between(&self.peers, peers, of_peer),
            names: self.names.change_to(names),
            zone: self.zone.change_to(zone),
            endpoints: ListChange::between(&self.endpoints, endpoints, of_endpoint),
        }
    }

    /// Makes this table the next one.
    pub(crate) fn change(&mut self, change: TableChange) {
        let TableChange { generation, addresses, mtu, peers, names, zone, endpoints } = change;
        (self.generation, self.addresses, self.mtu) = (generation, addresses, mtu);
        peers.apply(&mut self.peers, of_peer);
        self.names.apply(names);
        self.zone.apply(zone);
        endpoints.apply(&mut self.endpoints, of_endpoint);
    }
}

#[cfg(test)]
mod tests;

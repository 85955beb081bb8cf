//! Differences between tables. Each task of a large cluster that starts or ends changes a few
//! entries of a table with thousands. Pure.
use crate::protocol::{NetEndpoint, NetPeer, NetTable};
use serde::{Deserialize, Serialize};
use shoal_dns::{NameChange, ServicePolicy, ZoneChange};
use shoal_overlay::{AddressMove, decode_public_key};
use std::{
    collections::{HashMap, HashSet},
    net::IpAddr,
};

/// The difference between two tables.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct TableChange {
    pub(crate) generation: u64,
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) mtu: u32,
    #[serde(default)]
    pub(crate) uplink_mtu: Option<u32>,
    peers: ListChange<NetPeer>,
    pub(crate) names: NameChange,
    pub(crate) zone: ZoneChange,
    endpoints: ListChange<NetEndpoint>,
    /// All policies, if one has changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) policies: Option<Vec<ServicePolicy>>,
    #[serde(default)]
    pub(crate) no_relay: bool,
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

impl TableChange {
    /// These peers after the change.
    pub(crate) fn peers_after(&self, peers: &[NetPeer]) -> Vec<NetPeer> {
        let mut peers = peers.to_vec();
        self.peers.clone().apply(&mut peers, of_peer);
        peers
    }

    /// The addresses that these peers lose, then those that they get. `None`: more than single
    /// addresses change.
    pub(crate) fn moves(&self, peers: &[NetPeer]) -> Option<Vec<AddressMove>> {
        let addresses = |peer: &NetPeer| -> Option<HashSet<IpAddr>> {
            peer.allowed_ips.iter().map(|net| (*net == net.ip().into()).then(|| net.ip())).collect()
        };
        let known: HashMap<&str, &NetPeer> =
            peers.iter().map(|peer| (of_peer(peer), peer)).collect();
        let (mut lost, mut got) = (Vec::new(), Vec::new());
        for new in &self.peers.set {
            let old = *known.get(of_peer(new))?;
            if *old != (NetPeer { allowed_ips: old.allowed_ips.clone(), ..new.clone() }) {
                return None;
            }
            let key = decode_public_key(&new.public_key).ok()?;
            let (old, new) = (addresses(old)?, addresses(new)?);
            lost.extend(old.difference(&new).map(|address| (*address, None)));
            got.extend(new.difference(&old).map(|address| (*address, Some(key))));
        }
        self.peers.removed.is_empty().then(|| [lost, got].concat())
    }
}

impl NetTable {
    /// The difference from this table to the next one.
    pub(crate) fn change_to(&self, next: &NetTable) -> TableChange {
        let NetTable {
            generation,
            addresses,
            mtu,
            uplink_mtu,
            peers,
            names,
            zone,
            endpoints,
            policies,
            no_relay,
        } = next;
        TableChange {
            generation: *generation,
            addresses: addresses.clone(),
            mtu: *mtu,
            uplink_mtu: *uplink_mtu,
            no_relay: *no_relay,
            peers: ListChange::between(&self.peers, peers, of_peer),
            names: self.names.change_to(names),
            zone: self.zone.change_to(zone),
            endpoints: ListChange::between(&self.endpoints, endpoints, of_endpoint),
            policies: (self.policies != *policies).then(|| policies.clone()),
        }
    }

    /// Makes this table the next one.
    pub(crate) fn change(&mut self, change: TableChange) {
        let TableChange {
            generation,
            addresses,
            mtu,
            uplink_mtu,
            peers,
            names,
            zone,
            endpoints,
            policies,
            no_relay,
        } = change;
        (self.generation, self.addresses, self.mtu) = (generation, addresses, mtu);
        self.uplink_mtu = uplink_mtu;
        self.no_relay = no_relay;
        peers.apply(&mut self.peers, of_peer);
        self.names.apply(names);
        self.zone.apply(zone);
        endpoints.apply(&mut self.endpoints, of_endpoint);
        if let Some(policies) = policies {
            self.policies = policies;
        }
    }
}

#[cfg(test)]
mod tests;

//! Names for the ids in the tables.
use shoal_maps::{Address, id};
use std::{collections::BTreeMap, net::IpAddr};

/// Names of the objects whose hashed ids are in the tables. An object without a name is shown by
/// its hash.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Names {
    services: BTreeMap<u64, String>,
    networks: BTreeMap<u64, String>,
    tasks: BTreeMap<u64, String>,
    nodes: BTreeMap<Address, String>,
}

impl Names {
    /// Names a service by its cluster id.
    pub fn service(&mut self, object: &str, name: &str) {
        for hash in crate::service_hashes(object) {
            self.services.insert(hash, name.into());
        }
    }

    /// Names a network by its cluster id.
    pub fn network(&mut self, object: &str, name: &str) {
        self.networks.insert(id(object), name.into());
    }

    /// Names a task by its cluster id, as `web.3`.
    pub fn task(&mut self, object: &str, name: &str) {
        self.tasks.insert(id(object), name.into());
    }

    /// Names a node by its overlay address.
    pub fn node(&mut self, overlay: IpAddr, hostname: &str) {
        self.nodes.insert(overlay.into(), hostname.into());
    }

    pub(crate) fn of_node(&self, overlay: Address) -> String {
        self.nodes.get(&overlay).cloned().unwrap_or_else(|| format!("node {}", ip(overlay)))
    }

    pub(crate) fn of_service(&self, hash: u64) -> String {
        named("service", &self.services, hash)
    }

    pub(crate) fn of_network(&self, hash: u64) -> String {
        named("network", &self.networks, hash)
    }

    pub(crate) fn of_task(&self, hash: u64) -> String {
        named("task", &self.tasks, hash)
    }
}

fn named(kind: &str, names: &BTreeMap<u64, String>, hash: u64) -> String {
    match names.get(&hash) {
        Some(name) => format!("{kind} {name}"),
        None => format!("{kind} {hash:016x}"),
    }
}

/// An address for display.
pub(crate) fn ip(address: Address) -> IpAddr {
    address.into()
}

/// A port for display.
pub(crate) fn port(bytes: [u8; 2]) -> u16 {
    u16::from_be_bytes(bytes)
}

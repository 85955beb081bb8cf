//! The name table: names and addresses of each network, built from the node's table
//! ([`NodeTable`]). Pure.
mod change;

pub use change::NameChange;

use crate::{name::from_text, ports::NamedPorts};
use hickory_proto::rr::Name;
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};
use shoal_model::{NetAddresses, NodeTable, PortName, TableService};
use std::{
    collections::{BTreeMap, HashMap},
    net::IpAddr,
};

/// TTL of a VIP's answer, seconds (Docker's). A VIP lives as long as its service.
pub const VIP_TTL: u32 = 600;
/// TTL of an answer with task addresses, seconds. Tasks start and end at any time. With Docker's
/// 600 s clients would cache the addresses of ended tasks.
pub const TASK_TTL: u32 = 1;

/// Names of all networks of a node.
///
/// `shoal net` saves the table as JSON, and its next version reads that file. So every new field
/// needs `#[serde(default)]`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NameTable {
    networks: BTreeMap<String, NetworkNames>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct NetworkNames {
    /// Name of the network: `web.app` is `web` on `app`.
    name: String,
    #[serde(default)]
    subnets: Vec<IpNetwork>,
    /// By name in lower case.
    names: HashMap<String, Entry>,
    reverse: HashMap<IpAddr, String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Entry {
    addresses: Vec<IpAddr>,
    ttl: u32,
    /// Only of services and their aliases.
    #[serde(default)]
    ports: NamedPorts,
}

/// Where a service listens.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Location<'t> {
    /// The name of its VIP or of a task.
    pub(crate) host: Name,
    pub(crate) port: u16,
    /// The host's addresses.
    pub(crate) addresses: &'t [IpAddr],
}

impl NameTable {
    /// Builds the table. The ingress network has no names, as it carries only the routing mesh.
    pub fn new(table: &NodeTable) -> NameTable {
        let mut networks = BTreeMap::new();
        for network in table.networks.iter().filter(|n| !n.ingress) {
            let v6 = network.subnet6.map(IpNetwork::V6);
            let mut names = NetworkNames {
                name: network.name.to_ascii_lowercase(),
                subnets: [IpNetwork::V4(network.subnet)].into_iter().chain(v6).collect(),
                ..NetworkNames::default()
            };
            for service in &table.services {
                names.add_service(&network.id, service);
            }
            networks.insert(network.id.clone(), names);
        }
        NameTable { networks }
    }

    /// Adds a name that only one container finds: `alias` leads to what `name` leads to on `network`.
    /// Such names are on a network of their own, whose id is the container's. It has to be the first
    /// of the container's networks, since an alias has precedence over their names.
    pub fn add_link(&mut self, container: &str, network: &str, name: &str, alias: &str) {
        let Some(network) = self.networks.get(network) else { return };
        let alias = alias.to_ascii_lowercase();
        let linked = network.names.get(&name.to_ascii_lowercase());
        let (addresses, ttl) =
            linked.map_or((Vec::new(), TASK_TTL), |entry| (entry.addresses.clone(), entry.ttl));
        // While the linked container does not run, the alias leads to no other one.
        if addresses.is_empty() && !network.names.contains_key(&alias) {
            return;
        }
        let with_network = format!("{alias}.{}", network.name);
        let own = self.networks.entry(container.to_owned()).or_default();
        own.add(&with_network, addresses.clone(), ttl);
        own.add(&alias, addresses, ttl);
    }

    /// The addresses of a name and their TTL in seconds, for a container on `networks` (ids, in
    /// order of preference). `name` is in lower case and has no final dot.
    pub fn find(&self, networks: &[String], name: &str) -> Option<(&[IpAddr], u32)> {
        let (_, entry) = self.entry(networks, name)?;
        Some((entry.addresses.as_slice(), entry.ttl))
    }

    /// The hosts and ports of a service's name such as `_http._tcp.web` (RFC 2782), and their TTL
    /// in seconds. The port is given by its name, or by its number in the container if it is
    /// published. `None`: no such service is known here.
    pub(crate) fn locations(
        &self,
        networks: &[String],
        name: &str,
    ) -> Option<(Vec<Location<'_>>, u32)> {
        let (port, protocol, service) = split_service(name)?;
        let (network, entry) = self.entry(networks, service)?;
        let mut ports: Vec<u16> = entry.ports.find(port, protocol).collect();
        ports.dedup();
        // Addresses of both families have the same name, and follow each other.
        let mut hosts: Vec<&String> =
            entry.addresses.iter().filter_map(|address| network.reverse.get(address)).collect();
        hosts.dedup();
        let all = hosts.into_iter().flat_map(|host| ports.iter().map(move |port| (host, *port)));
        let all = all.filter_map(|(host, port)| {
            let addresses = &network.names.get(&host.to_ascii_lowercase())?.addresses;
            Some(Location {
                host: from_text(&format!("{host}.{}", network.name))?,
                port,
                addresses,
            })
        });
        Some((all.collect(), entry.ttl))
    }

    fn entry(&self, networks: &[String], name: &str) -> Option<(&NetworkNames, &Entry)> {
        self.on(networks).find_map(|network| {
            let local = || network.names.get(network.local_part(name)?);
            Some((network, network.names.get(name).or_else(local)?))
        })
    }

    /// The name of an address, for a container on `networks`.
    pub fn name(&self, networks: &[String], address: IpAddr) -> Option<String> {
        let mut named = self.on(networks);
        named.find_map(|n| n.reverse.get(&address).map(|name| format!("{name}.{}", n.name)))
    }

    /// Whether an address belongs to one of these networks.
    pub(crate) fn has_address(&self, networks: &[String], address: IpAddr) -> bool {
        self.on(networks).flat_map(|n| &n.subnets).any(|subnet| subnet.contains(address))
    }

    /// Whether a later table may have this name.
    pub(crate) fn may_have(&self, networks: &[String], name: &str) -> bool {
        let is_short = !name.is_empty() && !name.contains('.');
        is_short || self.on(networks).any(|n| n.local_part(name).is_some())
    }

    fn on(&self, networks: &[String]) -> impl Iterator<Item = &NetworkNames> {
        networks.iter().filter_map(|id| self.networks.get(id))
    }
}

/// Splits `_http._tcp.web` into port, IP protocol number and service.
pub(crate) fn split_service(name: &str) -> Option<(&str, u8, &str)> {
    let (port, rest) = name.strip_prefix('_')?.split_once('.')?;
    let (protocol, service) = rest.strip_prefix('_')?.split_once('.')?;
    let protocol = match protocol {
        "tcp" => 6,
        "udp" => 17,
        _ => 0,
    };
    Some((port, protocol, service))
}

/// Names and numbers of a service's ports. A published port also has its number in the container
/// as a name.
pub(crate) fn named_ports(service: &TableService) -> impl Iterator<Item = PortName> {
    let published = service.ports.iter().map(|port| PortName {
        name: port.target.to_string(),
        protocol: port.protocol,
        port: port.target,
    });
    service.options.ports.iter().cloned().chain(published)
}

impl NetworkNames {
    /// What is before the network's own name: `web` of `web.app`.
    fn local_part<'n>(&self, name: &'n str) -> Option<&'n str> {
        name.strip_suffix(self.name.as_str())?.strip_suffix('.')
    }

    fn add_service(&mut self, network: &str, service: &TableService) {
        let on_network = |all: &[NetAddresses]| -> Option<NetAddresses> {
            all.iter().find(|a| a.network_id == network).cloned()
        };
        let vip = on_network(&service.vips);
        let mut tasks = Vec::new();
        let mut aliases = vip.as_ref().map(|v| v.aliases.clone()).unwrap_or_default();
        let mut on_this_network = vip.is_some();
        for task in &service.tasks {
            let Some(at) = on_network(&task.networks) else { continue };
            on_this_network = true;
            if aliases.is_empty() {
                aliases.clone_from(&at.aliases);
            }
            if !task.serving {
                continue;
            }
            let addresses = both(&at);
            self.reverse.extend(addresses.iter().map(|a| (*a, task.name.clone())));
            self.add(&task.name, addresses.clone(), TASK_TTL);
            tasks.extend(addresses);
        }
        if !on_this_network {
            return;
        }
        let (own, ttl) = match &vip {
            Some(vip) => (both(vip), VIP_TTL),
            None => (tasks.clone(), TASK_TTL),
        };
        if vip.is_some() {
            self.reverse.extend(own.iter().map(|a| (*a, service.name.clone())));
        }
        let ports: NamedPorts = named_ports(service).collect();
        for name in std::iter::once(&service.name).chain(&aliases) {
            for (name, addresses, ttl) in
                [(name.clone(), &own, ttl), (format!("tasks.{name}"), &tasks, TASK_TTL)]
            {
                self.add(&name, addresses.clone(), ttl).ports.append(&ports);
            }
        }
    }

    /// Adds addresses to a name. If services share an alias, it has the addresses of all.
    fn add(&mut self, name: &str, addresses: Vec<IpAddr>, ttl: u32) -> &mut Entry {
        let entry = self.names.entry(name.to_ascii_lowercase());
        let entry =
            entry.or_insert(Entry { addresses: Vec::new(), ttl, ports: NamedPorts::default() });
        entry.ttl = entry.ttl.min(ttl);
        for address in addresses {
            if !entry.addresses.contains(&address) {
                entry.addresses.push(address);
            }
        }
        entry
    }
}

fn both(at: &NetAddresses) -> Vec<IpAddr> {
    std::iter::once(IpAddr::V4(at.v4)).chain(at.v6.map(IpAddr::V6)).collect()
}

#[cfg(test)]
mod tests;

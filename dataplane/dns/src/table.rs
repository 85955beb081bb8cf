//! The name table: names and addresses of each network. Pure.
mod change;
mod derived;
mod scope;
mod wildcard;

pub use change::NameChange;
pub(crate) use derived::{base_of, is_asked_by_grpc, may_be_public};
pub use scope::Scope;
pub use wildcard::is_wildcard;

use crate::{
    name::{from_text, search_domain},
    ports::{NamedPort, PortRanges},
};
use hickory_proto::rr::Name;
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, HashMap},
    net::IpAddr,
};

/// TTL of a VIP's answer, seconds, and the longest of any answer about the cluster. A service can
/// lose its VIP at any time, and the leader reuses a freed address after `ADDRESS_CACHE_TIME`.
/// `shoal-network` asserts that this is short enough.
pub const VIP_TTL: u32 = 5;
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
    /// The names of each [`Scope`], by its id and the name.
    #[serde(default)]
    scoped: HashMap<String, Entry>,
    reverse: HashMap<IpAddr, String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Entry {
    addresses: Vec<IpAddr>,
    ttl: u32,
    /// Only of services and their aliases.
    #[serde(default)]
    ports: PortRanges,
}

impl Entry {
    /// A table from an earlier version has longer times.
    fn ttl(&self) -> u32 {
        self.ttl.min(VIP_TTL)
    }
}

/// What a service has on one network. A single container counts as a service without a VIP.
#[derive(Clone, Debug, Default)]
pub struct ServiceNames<'s> {
    /// Its name.
    pub name: &'s str,
    /// Its other names.
    pub aliases: &'s [String],
    /// Its VIP of each family. Without any, its names lead to its tasks.
    pub vips: Vec<IpAddr>,
    /// Names and addresses of its serving tasks.
    pub tasks: Vec<(String, Vec<IpAddr>)>,
    /// Its ports in the containers.
    pub ports: Vec<NamedPort>,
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
    /// Adds a network with the names of its services.
    pub fn add_network<'s>(
        &mut self,
        id: &str,
        name: &str,
        subnets: Vec<IpNetwork>,
        services: impl IntoIterator<Item = ServiceNames<'s>>,
    ) {
        let name = name.to_ascii_lowercase();
        let mut names = NetworkNames { name, subnets, ..NetworkNames::default() };
        services.into_iter().for_each(|service| names.add_service(service));
        self.networks.insert(id.to_owned(), names);
    }

    /// Adds the host name of tasks to a network, unless a service, an alias or a task has that name
    /// there. Many stacks give the tasks of `db` the host name `db`, and mean the service by it.
    pub fn add_host_name(&mut self, network: &str, name: &str, addresses: Vec<IpAddr>) {
        if let Some(network) = self.networks.get_mut(network) {
            let entry = Entry { addresses, ttl: TASK_TTL, ports: PortRanges::default() };
            network.names.entry(name.to_ascii_lowercase()).or_insert(entry);
        }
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
        self.find_exact(networks, name).or_else(|| self.find_by_wildcard(networks, name))
    }

    /// Like [`NameTable::find`], without wildcard aliases.
    pub(crate) fn find_exact(&self, networks: &[String], name: &str) -> Option<(&[IpAddr], u32)> {
        let scoped = self.scoped_entry(scope::TASK, networks, name);
        let scoped = scoped.or_else(|| self.scoped_entry(scope::STACK, networks, name));
        let (_, entry) = scoped.or_else(|| self.entry(networks, name))?;
        Some((entry.addresses.as_slice(), entry.ttl()))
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
        // A task's names for itself have no ports, so only its stack counts.
        let scoped = self.scoped_entry(scope::STACK, networks, service);
        let (network, entry) = scoped.or_else(|| self.entry(networks, service))?;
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
        Some((all.collect(), entry.ttl()))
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
        let name = base_of(name);
        let name = name.strip_prefix("tasks.").unwrap_or(name);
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

impl NetworkNames {
    /// What is before the network's name or search domain: `web` of `web.app`.
    fn local_part<'n>(&self, name: &'n str) -> Option<&'n str> {
        let before = |domain: &str| name.strip_suffix(domain)?.strip_suffix('.');
        before(&self.name).or_else(|| before(&search_domain(&self.name)))
    }

    fn add_service(&mut self, service: ServiceNames<'_>) {
        for (task, addresses) in &service.tasks {
            self.reverse.extend(addresses.iter().map(|address| (*address, task.clone())));
            self.add(task, addresses.clone(), TASK_TTL);
        }
        self.reverse.extend(service.vips.iter().map(|vip| (*vip, service.name.to_owned())));
        self.add_service_names(service);
    }

    /// Adds the name and the aliases of a service.
    fn add_service_names(&mut self, service: ServiceNames<'_>) {
        let ServiceNames { name, aliases, vips, tasks, ports } = service;
        let of_tasks = Vec::from_iter(tasks.into_iter().flat_map(|(_, addresses)| addresses));
        let (own, ttl) = if vips.is_empty() { (&of_tasks, TASK_TTL) } else { (&vips, VIP_TTL) };
        let ports: PortRanges = ports.into_iter().collect();
        for name in std::iter::once(name).chain(aliases.iter().map(String::as_str)) {
            self.add(name, own.clone(), ttl).ports.append(&ports);
            self.add(&format!("tasks.{name}"), of_tasks.clone(), TASK_TTL).ports.append(&ports);
        }
    }

    /// Adds addresses to a name. If services share an alias, it has the addresses of all.
    fn add(&mut self, name: &str, addresses: Vec<IpAddr>, ttl: u32) -> &mut Entry {
        let entry = self.names.entry(name.to_ascii_lowercase());
        let entry =
            entry.or_insert(Entry { addresses: Vec::new(), ttl, ports: PortRanges::default() });
        entry.ttl = entry.ttl.min(ttl);
        for address in addresses {
            if !entry.addresses.contains(&address) {
                entry.addresses.push(address);
            }
        }
        entry
    }
}

#[cfg(test)]
mod tests;

//! The attached containers, and the addresses that this node assigns to them.
use super::NodeState;
use crate::{
    NetworkDriver, NetworkRequest, PortBinding,
    plane::assigned_by_plugin,
    ports::UDP,
    tables::{BRIDGE, LocalEndpoint, assign, link_local_endpoints, network_key, on_bridge},
};
use anyhow::{Context, Error, Result, bail};
use shoal_model::{NetAddresses, PortKey, is_proxy};
use std::{collections::BTreeSet, net::IpAddr};

impl NodeState {
    /// A task or a single container has its interfaces, or other ones than before.
    pub(crate) fn handle_attached(&mut self, id: &str, endpoint: LocalEndpoint) {
        self.local.insert(id.to_owned(), endpoint);
        self.request_update();
    }

    /// A container has ended, and keeps its veth pair for a moment.
    pub(crate) fn handle_exit(&mut self, id: &str) {
        if let Some(endpoint) = self.local.get_mut(id) {
            endpoint.serving = false;
        }
        self.request_update();
    }

    /// A container's interfaces are about to be removed. Returns them.
    pub(crate) fn handle_detaching(&mut self, id: &str) -> Option<LocalEndpoint> {
        self.request_update();
        self.local.remove(id)
    }

    /// Frees a container's addresses, now that no interface has them.
    pub(crate) fn handle_detached(&mut self, id: &str) {
        self.assigned.remove(id);
    }

    /// Takes the ports of a task at which its server listens only on IPv4.
    pub(crate) fn handle_ipv4_servers(&mut self, task: &str, ports: BTreeSet<PortKey>) {
        // Entries of tasks that have ended do no harm until now.
        self.node.ipv4_only.retain(|task, _| self.local.contains_key(task));
        self.node.ipv4_only.insert(task.to_owned(), ports);
        self.request_tables();
    }

    /// Assigns an address to a task without networks.
    pub(crate) fn assign_on_bridge(&mut self, task: &str) -> Result<NetAddresses> {
        let at = on_bridge(self.bridge, &self.taken(BRIDGE));
        let at = at.context("no address is left for tasks without networks")?;
        self.assigned.entry(task.to_owned()).or_default().push(at.clone());
        Ok(at)
    }

    /// Addresses on a network that this node has assigned.
    fn taken(&self, network: &str) -> BTreeSet<IpAddr> {
        ips(self.assigned.values().flatten().filter(|at| at.network_id == network))
    }

    /// Assigns the addresses of a single container, one entry for each network. Those on networks
    /// of the cluster are in the requests. It keeps those that it has. Addresses that it does not
    /// need any more stay assigned until [`Self::release`].
    pub(crate) fn assign(
        &mut self,
        id: &str,
        requests: &[NetworkRequest],
    ) -> Result<Vec<NetAddresses>> {
        let mut all = self.assigned.get(id).cloned().unwrap_or_default();
        let mut addresses = Vec::with_capacity(requests.len());
        for request in requests {
            let key = network_key(&request.network);
            let present = all.iter().find(|at| {
                at.network_id == key
                    && request.v4.is_none_or(|v4| v4 == at.v4)
                    && (request.v6.is_none() || request.v6 == at.v6)
            });
            let at = match present {
                Some(at) => NetAddresses { aliases: request.aliases.clone(), ..at.clone() },
                None if request.network.driver == NetworkDriver::Overlay => NetAddresses {
                    network_id: key.to_owned(),
                    v4: request.v4.context("the managers have assigned no address")?,
                    v6: request.v6,
                    aliases: request.aliases.clone(),
                },
                None if request.network.plugins.ipam.is_some() => {
                    assigned_by_plugin(request, &self.taken(key))?
                }
                // Networks with the same configuration network have the same subnet.
                None if request.network.driver.has_own_interface() => {
                    let taken = ips(self.assigned.values().flatten().chain(&all));
                    assign(request, &taken).map_err(Error::msg)?
                }
                None => assign(request, &self.taken(key)).map_err(Error::msg)?,
            };
            all.push(at.clone());
            addresses.push(at);
        }
        self.assigned.insert(id.to_owned(), all);
        Ok(addresses)
    }

    /// Frees the addresses of a single container except for these.
    pub(crate) fn release(&mut self, id: &str, kept: &[NetAddresses]) {
        self.assigned.insert(id.to_owned(), kept.to_vec());
    }

    /// Refuses a link-local address that another container of this node has.
    pub(crate) fn check_link_local(&self, id: &str, requests: &[NetworkRequest]) -> Result<()> {
        let mut taken = link_local_endpoints(&self.local);
        taken.retain(|entry| entry.task.as_deref() != Some(id));
        for address in requests.iter().flat_map(|request| &request.link_local) {
            if taken.iter().any(|entry| entry.address == IpAddr::V4(*address)) {
                bail!("Address already in use: {address}");
            }
        }
        Ok(())
    }

    /// `None`: a process of the host.
    pub(crate) fn port_holder(&self, key: PortKey) -> Option<String> {
        if self.node.own_ports.contains(&key) {
            let what = if key.0 == UDP { "data path" } else { "control" };
            return Some(format!("the cluster, as its {what} port"));
        }
        let mut services = self.table.services.iter().filter(|service| !service.options.is_removed);
        let service = services.find(|s| s.all_ports().any(|p| (p.protocol, p.published) == key));
        let service = service.map(|service| format!("service {}", service.name));
        service.or_else(|| self.container_with_port(key, true))
    }

    pub(crate) fn container_with_port(
        &self,
        key: PortKey,
        also_on_loopback: bool,
    ) -> Option<String> {
        let is_meant = |port: &PortBinding| {
            (port.protocol, port.published) == key
                && (also_on_loopback || port.host_ip.is_none_or(|address| !address.is_loopback()))
        };
        let mut serving = self.local.iter().filter(|(_, endpoint)| endpoint.serving);
        let (id, endpoint) = serving.find(|(_, endpoint)| endpoint.ports.iter().any(is_meant))?;
        Some(match &endpoint.container {
            Some(container) => format!("container {}", container.name),
            None if is_proxy(id) => "the HTTP proxy".to_owned(),
            None => format!("task {id}"),
        })
    }
}

fn ips<'a>(all: impl Iterator<Item = &'a NetAddresses>) -> BTreeSet<IpAddr> {
    all.flat_map(|at| [Some(IpAddr::V4(at.v4)), at.v6.map(IpAddr::V6)]).flatten().collect()
}

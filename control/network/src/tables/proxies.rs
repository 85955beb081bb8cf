//! The HTTP proxies in a node's tables: whom they reach, and which tasks this node's proxy has. Pure.
use super::{Endpoints, NodeLinks, serves};
use shoal_lb::LbTable;
use shoal_model::{NodeTable, TableService, is_proxy};
use shoal_routes::{Backends, ServiceTasks};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

/// The proxies of all nodes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Proxies {
    /// Their addresses, from which they connect to tasks.
    pub(crate) addresses: Vec<IpAddr>,
    /// Ids of the networks that they reach.
    pub(crate) networks: BTreeSet<String>,
}

impl Proxies {
    pub(crate) fn of(table: &NodeTable) -> Proxies {
        let all = || table.services.iter().filter(|service| service.is_proxy());
        let addresses = all().flat_map(|proxy| &proxy.tasks).flat_map(|task| &task.networks);
        Proxies {
            addresses: addresses.map(|at| at.v4.into()).collect(),
            networks: all().flat_map(|proxy| proxy.options.reaches.iter().cloned()).collect(),
        }
    }
}

/// Must be called while endpoints have their real networks, and before ports that are published twice are
/// removed.
pub(super) fn add(lb: &mut LbTable, proxies: &Proxies) {
    let routed = lb.endpoints.iter().filter(|endpoint| {
        endpoint.address.is_ipv4()
            && proxies.networks.contains(&endpoint.network)
            && endpoint.task.as_deref().is_some_and(|task| !is_proxy(task))
    });
    lb.proxies.routed = routed.map(|endpoint| endpoint.address).collect();
    lb.proxies.addresses.clone_from(&proxies.addresses);
    lb.proxies.ports = lb.host_ports.extract_if(.., |port| is_proxy(&port.task)).collect();
}

/// The tasks of the routed services. `networks` has the id of each one's network, by its own.
pub(crate) fn backends(
    networks: &BTreeMap<String, String>,
    table: &NodeTable,
    node: &NodeLinks,
    local: &Endpoints,
) -> Backends {
    let known: BTreeMap<&str, &TableService> =
        table.services.iter().map(|service| (service.id.as_str(), service)).collect();
    let tasks = |id: &str, network: &String| {
        let Some(service) = known.get(id).filter(|_| node.proxies.networks.contains(network))
        else {
            // The routes have come before the table.
            return ServiceTasks { is_changing: true, ..ServiceTasks::default() };
        };
        let serving = service.tasks.iter().filter(|task| serves(task, node, local));
        let serving = serving.filter_map(|task| {
            // While a service moves to another network, its old tasks are on the old one.
            let reached =
                task.networks.iter().filter(|at| node.proxies.networks.contains(&at.network_id));
            let at = reached.min_by_key(|at| at.network_id != *network)?;
            Some((task.id.clone(), at.v4.into()))
        });
        let serving: BTreeMap<String, IpAddr> = serving.collect();
        let is_changing = serving.len() < service.tasks.len();
        ServiceTasks { name: service.name.clone(), serving, is_changing }
    };
    networks.iter().map(|(id, network)| (id.clone(), tasks(id, network))).collect()
}

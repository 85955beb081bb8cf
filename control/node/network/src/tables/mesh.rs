//! What the routing mesh must not do: connect services with each other, or take the packets by which
//! nodes talk to each other. Pure.
use super::protocol;
use shoal_lb::{LbTable, Protocol};
use shoal_model::{NodeTable, PortKey};
use std::collections::BTreeMap;

/// The network that the programs see in place of `ingress`, for the tasks of one service.
pub(crate) fn ingress_of(ingress: &str, service: &str) -> String {
    format!("{ingress}/{service}")
}

/// Gives each service a network of its own in place of `ingress`, so that the programs keep the
/// services apart as they do those of different networks. Clients of published ports are on no
/// network, and are not affected.
pub(super) fn separate_services(lb: &mut LbTable, table: &NodeTable, ingress: &str) {
    let mut services: BTreeMap<&str, &str> = BTreeMap::new();
    for service in &table.services {
        let tasks = service.tasks.iter();
        let tasks = tasks.filter(|task| task.networks.iter().any(|at| at.network_id == ingress));
        services.extend(tasks.map(|task| (task.id.as_str(), service.id.as_str())));
    }
    // A local task whose service was removed is alone.
    let of_task = |task: &str| ingress_of(ingress, services.get(task).copied().unwrap_or(task));
    for endpoint in lb.endpoints.iter_mut().filter(|endpoint| endpoint.network == ingress) {
        if let Some(task) = &endpoint.task {
            endpoint.network = of_task(task);
        }
    }
    for caller in lb.callers.iter_mut().filter(|caller| caller.network == ingress) {
        caller.network = of_task(&caller.task);
    }
    for vip in lb.vips.iter_mut().filter(|vip| vip.network == ingress) {
        vip.network = ingress_of(ingress, &vip.service);
    }
}

/// Removes the ports at which this node listens for other nodes. Managers of an earlier version
/// publish them, and a node that is cut off by that could not get a better table.
pub(super) fn spare_own_ports(lb: &mut LbTable, own: &[PortKey]) {
    let is_own = |of: Protocol, port: u16| {
        own.iter().any(|(number, own)| *own == port && protocol(*number) == Some(of))
    };
    lb.ports.retain(|port| !is_own(port.protocol, port.published));
    lb.direct.ports.retain(|(protocol, port)| !is_own(*protocol, *port));
    lb.host_ports.retain(|port| {
        port.address.is_some_and(|address| address.is_loopback())
            || !is_own(port.protocol, port.published)
    });
}

#[cfg(test)]
mod tests;

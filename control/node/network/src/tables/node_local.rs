//! Node-local networks of the cluster: tasks have interfaces on an interface of their host there, as
//! single containers have on their own networks with a parent. Pure.
use super::single::{ChildInterface, SPARE_IFNAME, SingleContainer};
use super::{CONTAINER_IFNAME, LocalEndpoint};
use crate::NetworkRequest;
use shoal_model::{NetAddresses, NodeTable};
use std::{collections::BTreeSet, sync::Arc};

/// A task's interfaces on node-local networks, on which it has these addresses. `has_veth`: whether
/// its veth pair has networks, too. `leads_out`: whether the default routes are by these interfaces.
pub(crate) fn task_children(
    task: &str,
    requests: Vec<NetworkRequest>,
    addresses: Vec<NetAddresses>,
    has_veth: bool,
    leads_out: bool,
) -> Vec<ChildInterface> {
    let before = SingleContainer { has_spare_veth: !has_veth, ..SingleContainer::default() };
    let (single, _) = before.with_networks(task, requests, addresses);
    let mut children = single.children;
    for child in children.iter_mut().filter(|_| !leads_out) {
        child.default_routes = [false; 2];
    }
    children
}

impl LocalEndpoint {
    /// Name of its veth, in the container.
    pub(crate) fn veth_ifname(&self) -> &str {
        match &self.container {
            Some(container) => container.veth_ifname(),
            None => task_veth_ifname(&self.networks, &self.children),
        }
    }
}

/// The same for a task with these addresses by its veth, and these other interfaces.
pub(crate) fn task_veth_ifname(
    of_veth: &[NetAddresses],
    children: &[ChildInterface],
) -> &'static str {
    match of_veth.is_empty() && !children.is_empty() {
        true => SPARE_IFNAME,
        false => CONTAINER_IFNAME,
    }
}

/// The table without node-local networks: their packets do not pass the load balancer.
pub(crate) fn without_node_local(table: &Arc<NodeTable>) -> Arc<NodeTable> {
    let node_local = table.networks.iter().filter(|network| network.is_node_local());
    let node_local: BTreeSet<&str> = node_local.map(|network| network.id.as_str()).collect();
    if node_local.is_empty() {
        return Arc::clone(table);
    }
    let stays = |at: &NetAddresses| !node_local.contains(at.network_id.as_str());
    let mut balanced = NodeTable::clone(table);
    balanced.networks.retain(|network| !network.is_node_local());
    for service in balanced.services.iter_mut() {
        // A task that is listed without any address is there for its policy.
        service.tasks.retain(|task| task.networks.is_empty() || task.networks.iter().any(stays));
        service.tasks.iter_mut().for_each(|task| task.networks.retain(stays));
    }
    balanced.services.retain(|service| {
        !service.tasks.is_empty() || !service.vips.is_empty() || service.has_ports()
    });
    Arc::new(balanced)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::tests;
    use shoal_model::{TableNetwork, placeholder_subnet};

    #[test]
    fn the_load_balancer_knows_no_node_local_network() {
        let plain = Arc::new(tests::table(vec![tests::task("a", "n1", true, 11)]));
        assert!(Arc::ptr_eq(&without_node_local(&plain), &plain));
        let mut table = NodeTable::clone(&plain);
        let lan = TableNetwork {
            id: "lan".to_owned(),
            name: "lan".to_owned(),
            subnet: placeholder_subnet(1),
            ..table.networks[0].clone()
        };
        table.networks.push(lan);
        let at = |host| NetAddresses {
            network_id: "lan".to_owned(),
            v4: [192, 168, 1, host].into(),
            v6: None,
            aliases: Vec::new(),
        };
        table.services[0].tasks[0].networks.push(at(7));
        let mut cam = table.services[0].clone();
        (cam.id, cam.vips, cam.ports) = ("cam".to_owned(), Vec::new(), Vec::new());
        cam.tasks.truncate(1);
        cam.tasks[0].networks = vec![at(8)];
        table.services.push(cam);
        assert_eq!(*without_node_local(&Arc::new(table)), *plain);
    }
}

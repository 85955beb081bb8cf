//! What all tables of a data plane are built from. Pure.
use crate::tables::{
    Endpoints, NodeLinks, lb_table, net_table, public_zone, with_containers, with_own_networks,
    without_lost, without_node_local, without_unresponsive,
};
use shoal_dns::ServicePolicy;
use shoal_lb::LbTable;
use shoal_model::NodeTable;
use shoal_net::NetTable;
use shoal_routes::ServiceTasks;
use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

/// The desired state at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Input {
    pub(crate) generation: u64,
    /// The manager's table.
    pub(crate) table: Arc<NodeTable>,
    pub(crate) node: Arc<NodeLinks>,
    pub(crate) local: Arc<Endpoints>,
    /// Public keys of the unresponsive nodes, and of the lost ones among them.
    pub(crate) unresponsive: BTreeSet<String>,
    pub(crate) lost: BTreeSet<String>,
    /// The node's address for clients outside.
    pub(crate) address: Option<IpAddr>,
    /// What the name servers let the node's tasks look up.
    pub(crate) policies: Arc<Vec<ServicePolicy>>,
}

impl Input {
    /// The manager's table with what only this node knows.
    fn corrected(&self) -> Arc<NodeTable> {
        let mut table = NodeTable::clone(&self.table);
        if !self.unresponsive.is_empty() {
            table = without_lost(table, &self.lost);
            table = without_unresponsive(table, &self.unresponsive, &self.node, &self.local);
        }
        with_own_networks(&Arc::new(table), &self.local)
    }

    /// The table as the load balancer and the proxies see it.
    pub(crate) fn balanced(&self) -> Arc<NodeTable> {
        without_node_local(&self.corrected())
    }

    /// Fills in [`ServiceTasks::silent`], of which the balanced table knows nothing.
    pub(crate) fn name_silent(&self, service: &str, tasks: &mut ServiceTasks) {
        if self.unresponsive.is_empty() || tasks.serving.is_empty() {
            return;
        }
        let all = self.table.services.get(service).into_iter().flat_map(|own| &own.tasks);
        let silent = all.filter(|task| {
            let peer = self.table.peers.get(&task.node_id);
            peer.is_some_and(|peer| self.unresponsive.contains(&peer.public_key))
                && !tasks.serving.contains_key(&task.id)
        });
        tasks.silent = silent.map(|task| task.id.clone()).collect();
    }

    pub(crate) fn lb_table(&self) -> LbTable {
        lb_table(&self.balanced(), &self.node, &self.local)
    }

    /// The table that replaces everything in the load balancer, as after a daemon's start.
    pub(crate) fn whole_lb_table(&self) -> LbTable {
        let mut whole = self.lb_table();
        if self.generation == 0 {
            // Without an assignment, any task's ports may be closed by a policy.
            let tasks = self.local.iter().filter(|(_, endpoint)| endpoint.container.is_none());
            whole.withdrawn.extend(tasks.map(|(task, _)| task.clone()));
        }
        whole
    }

    pub(crate) fn net_table(&self) -> NetTable {
        let (table, Input { node, local, .. }) = (self.corrected(), self);
        let named = with_containers(&table, local, &node.node_id);
        let mut net = net_table(self.generation, &named, node.overlay_mtu, local);
        if let Some(found) = &node.found_manager {
            found.add_paths(&table, &mut net.peers);
        }
        node.proxies.names.add_to(&mut net.names, self);
        let policies = self.policies.to_vec();
        NetTable { zone: public_zone(&table, node, self.address, local), policies, ..net }
    }

    /// Ids of the tasks and containers that have ended or are withdrawn. UDP flows must leave them.
    pub(crate) fn ended(&self) -> impl Iterator<Item = &String> {
        let tasks = self.table.services.iter().flat_map(|service| &service.tasks);
        let here = self.local.iter().filter(|(_, endpoint)| !endpoint.serving);
        let tasks = tasks.filter(|task| task.ended || task.admission.is_withdrawn);
        tasks.map(|task| &task.id).chain(here.map(|(task, _)| task))
    }
}

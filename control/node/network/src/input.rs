//! What all tables of a data plane are built from. Pure.
use crate::exits::ExitUsers;
use crate::tables::{
    Endpoints, NodeLinks, lb_table, net_table, public_zone, with_containers, with_own_networks,
    without_node_local,
};
use shoal_dns::ServicePolicy;
use shoal_lb::LbTable;
use shoal_model::NodeTable;
use shoal_net::NetTable;
use std::{net::IpAddr, sync::Arc};

/// The desired state at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Input {
    pub(crate) generation: u64,
    /// The manager's table.
    pub(crate) table: Arc<NodeTable>,
    pub(crate) node: Arc<NodeLinks>,
    pub(crate) local: Arc<Endpoints>,
    /// The node's address for clients outside.
    pub(crate) address: Option<IpAddr>,
    /// What the name servers let the node's tasks look up.
    pub(crate) policies: Arc<Vec<ServicePolicy>>,
    pub(crate) exit_users: Arc<ExitUsers>,
}

impl Input {
    /// The table as the load balancer and the proxies see it.
    pub(crate) fn balanced(&self) -> Arc<NodeTable> {
        without_node_local(&with_own_networks(&self.table, &self.local))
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
        let Input { node, local, .. } = self;
        let table = with_own_networks(&self.table, local);
        let named = with_containers(&table, local, &node.node_id);
        let mut net = net_table(self.generation, &named, node, local);
        if let Some(found) = &node.found_manager {
            found.add_paths(&table, &mut net.peers);
        }
        net.endpoints.iter_mut().for_each(|endpoint| self.exit_users.apply_to(endpoint));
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

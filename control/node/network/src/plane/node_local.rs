//! Node-local networks of the cluster. On such a network a task has a macvlan or ipvlan interface,
//! whose parent is an interface of the host. Its settings are those of this node's configuration
//! network, and this node assigns its address.
use super::Plane;
use crate::{
    Configuration, EndpointOptions, NetworkError, NetworkRequest, PortBinding, define_node_local,
};
use crate::{
    attachable::local_network,
    tables::{ChildInterface, LocalEndpoint},
};
use shoal_containers::{AttachedAddress, AttachedNetwork};
use shoal_model::{AssignedTask, FixedAddresses, NetAddresses, Network, PublishedPort};
use std::collections::BTreeMap;

impl Plane {
    /// Sets this node's configuration networks.
    pub(crate) fn set_configurations(&self, configurations: &[Configuration]) {
        self.core.change(|state| state.handle_configurations(configurations));
    }

    /// Whether a container has the settings of a configuration network.
    pub(crate) fn uses_configuration(&self, name: &str) -> bool {
        let desired = self.core.read();
        let mut children = desired.local.values().flat_map(LocalEndpoint::children);
        children.any(|child| child.network.config_from.as_deref() == Some(name))
    }

    /// What a task requests on its node-local networks.
    ///
    /// # Errors
    /// If this node cannot have one of them, in Docker's words.
    pub fn node_local_requests(
        &self,
        assigned: &AssignedTask,
    ) -> Result<Vec<NetworkRequest>, NetworkError> {
        let desired = self.core.read();
        let networks = assigned.networks.iter().filter(|network| network.is_node_local());
        let fixed = FixedAddresses::of(Some(&*assigned.service_labels));
        let requests = networks.map(|network| {
            let defined = define_node_local(&local_network(network), &desired.configurations)?;
            Ok(NetworkRequest {
                v4: fixed.v4_in(defined.subnet),
                v6: fixed.v6_in(defined.subnet6),
                network: defined,
                link_local: Vec::new(),
                without_v6: false,
                // The managers know them.
                aliases: Vec::new(),
                links: Vec::new(),
                mac: None,
                ifname: None,
                plugin: for_plugin(assigned, network),
            })
        });
        requests.collect()
    }

    /// The addresses that this node has assigned to a task on node-local networks.
    pub fn node_local_addresses(&self, task: &str) -> Vec<NetAddresses> {
        let desired = self.core.read();
        let children = desired.local.get(task).map(LocalEndpoint::children).unwrap_or_default();
        children.iter().map(|child| child.at.clone()).collect()
    }

    /// The node-local networks of a task, as Docker's API shows them.
    pub fn node_local_networks(&self, task: &str) -> BTreeMap<String, AttachedNetwork> {
        let shown = |child: &ChildInterface| {
            let addresses = child.attachments().into_iter().map(|at| AttachedAddress {
                address: at.address,
                prefix: at.subnet.prefix(),
                gateway: at.gateway,
            });
            let (id, addresses) = (child.network.id.clone(), addresses.collect());
            (child.network.name.clone(), AttachedNetwork { id, addresses, aliases: Vec::new() })
        };
        let desired = self.core.read();
        let children = desired.local.get(task).map(LocalEndpoint::children).unwrap_or_default();
        children.iter().map(shown).collect()
    }
}

/// What a task has for the plugin that drives one of its networks.
fn for_plugin(assigned: &AssignedTask, network: &Network) -> EndpointOptions {
    let task = &assigned.task;
    let names = [Some(network.id.as_str()), Some(network.name())];
    let own =
        task.spec.networks.iter().flatten().filter(|at| names.contains(&at.target.as_deref()));
    let published = |&PublishedPort { protocol, published, target }: &PublishedPort| {
        (PortBinding { protocol, target, host_ip: None, published }, published)
    };
    EndpointOptions {
        driver: own.flat_map(|at| at.driver_opts.clone().unwrap_or_default()).collect(),
        exposed: task.host_ports.iter().map(|port| (port.protocol, port.target)).collect(),
        published: task.host_ports.iter().map(published).collect(),
        joined: None,
    }
}

//! Lookups in the state: objects by name, and the indexes.

use super::{ObjectKind, State};
use crate::{
    claims::{AddressHolders, PortKey},
    dependency::{Dependency, DependencyKind},
    docker,
    index::WaitingTask,
    key::IdKey,
    load::Load,
    objects::{Network, Node, Service},
    task::Task,
    time::Timestamp,
    volumes::VolumeClaim,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

impl State {
    /// Present version of an object, if it exists.
    pub fn version_of(&self, kind: ObjectKind, id: &str) -> Option<u64> {
        match kind {
            ObjectKind::Cluster => {
                self.cluster.as_ref().filter(|c| c.id == id).map(|c| c.meta.version)
            }
            ObjectKind::Node => self.nodes.get(id).map(|o| o.meta.version),
            ObjectKind::Network => self.networks.get(id).map(|o| o.meta.version),
            ObjectKind::Service => self.services.get(id).map(|o| o.meta.version),
            ObjectKind::Task => self.tasks.get(id).map(|o| o.meta.version),
            ObjectKind::Secret => self.secrets.get(id).map(|o| o.meta.version),
            ObjectKind::Record => self.records.get(id).map(|o| o.meta.version),
            ObjectKind::Config => self.configs.get(id).map(|o| o.meta.version),
        }
    }

    /// Nodes with the address of a manager, by id.
    pub fn managers(&self) -> impl Iterator<Item = &Node> {
        self.claims.managers().iter().filter_map(|id| self.nodes.get(id))
    }

    /// The claims on a volume, each with its node; `None` if that was removed.
    pub fn volume_claims<'a>(&'a self, volume: &str) -> Vec<(&'a VolumeClaim, Option<&'a Node>)> {
        let on = |claims: &'a [VolumeClaim], node: Option<&'a Node>| {
            VolumeClaim::on(claims, volume).iter().map(move |claim| (claim, node))
        };
        let nodes = self.claims.nodes_with_volume(volume).filter_map(|id| self.nodes.get(id));
        let stranded = self.cluster.iter().flat_map(|cluster| on(&cluster.stranded_volumes, None));
        nodes.flat_map(|node| on(&node.volume_claims, Some(node))).chain(stranded).collect()
    }

    /// The claimed volumes whose names begin with this. A name comes once for each node that claims it.
    pub fn claimed_with_prefix(&self, prefix: &str) -> Vec<&str> {
        let stranded = self.cluster.iter().flat_map(|cluster| &cluster.stranded_volumes);
        let stranded = stranded.map(|claim| claim.volume.as_str());
        let stranded = stranded.filter(|name| name.starts_with(prefix));
        self.claims.volumes_with_prefix(prefix).chain(stranded).collect()
    }

    /// All secrets or all configs, by id.
    pub fn dependencies(&self, kind: DependencyKind) -> &BTreeMap<String, Arc<Dependency>> {
        match kind {
            DependencyKind::Secret => &self.secrets,
            DependencyKind::Config => &self.configs,
        }
    }

    /// A secret or a config by its name.
    pub fn dependency_named(&self, kind: DependencyKind, name: &str) -> Option<&Arc<Dependency>> {
        self.dependencies(kind).get(self.claims.dependency_named(kind, name)?)
    }

    /// Services whose specification refers to a secret or a config, in order of their ids.
    pub fn users_of(&self, kind: DependencyKind, id: &str) -> impl Iterator<Item = &Service> {
        let users = self.claims.users_of(kind, id).into_iter().flatten();
        users.filter_map(|service| self.services.get(service))
    }

    /// The task that this one [replaces](Task::replaces), until that has ended.
    pub fn predecessor(&self, task: &Task) -> Option<&Task> {
        self.tasks.get(task.replaces.as_deref()?).filter(|old| old.occupied_node().is_some())
    }

    /// Whether the task waits for a predecessor that has not been asked to stop yet.
    pub fn awaits_handover(&self, task: &Task) -> bool {
        self.predecessor(task).is_some_and(Task::is_wanted)
    }

    /// Tasks of a service, in order of id.
    pub fn tasks_of_service<'a>(&'a self, service: &str) -> impl Iterator<Item = &'a Task> + 'a {
        self.index.of_service(service).filter_map(|id| self.tasks.get_by_key(id))
    }

    /// Ids of all services that have tasks, also of services that are gone.
    pub fn services_with_tasks(&self) -> impl Iterator<Item = &str> {
        self.index.services()
    }

    /// Ids of all nodes that have tasks, also of nodes that are gone.
    pub fn nodes_with_tasks(&self) -> impl Iterator<Item = &str> {
        self.index.nodes()
    }

    /// Tasks of a node, in order of id.
    pub fn tasks_of_node<'a>(&'a self, node: &str) -> impl Iterator<Item = &'a Task> + 'a {
        self.index.of_node(node).filter_map(|id| self.tasks.get_by_key(id))
    }

    /// The specification that the present tasks of a service's version share, if there are any.
    pub fn template(&self, service: &str, spec_version: u64) -> Option<&Arc<docker::TaskSpec>> {
        self.index.template(service, spec_version)
    }

    /// Tasks that wait for a node, by service and version of its template; each group oldest first.
    pub fn waiting(&self) -> impl Iterator<Item = (&str, u64, &BTreeSet<WaitingTask>)> {
        self.index.waiting()
    }

    /// Tasks that have a node and wait for the scheduler's confirmation, oldest first.
    pub fn preassigned(&self) -> &BTreeSet<WaitingTask> {
        self.index.preassigned()
    }

    /// Load of a node; `None` without tasks.
    pub fn load(&self, node: &str) -> Option<&Load> {
        self.index.load(node)
    }

    /// Loads of all nodes with tasks, in order of node ids.
    pub fn loads(&self) -> impl Iterator<Item = (&str, &Load)> {
        self.index.loads()
    }

    /// Number of wanted tasks of a service on each node, in order of node ids. Nodes without one
    /// are left out.
    pub fn spread<'a>(
        &'a self,
        service: &IdKey,
    ) -> impl Iterator<Item = (&'a IdKey, u32)> + use<'a> {
        self.index.spread(service)
    }

    /// The last transaction after which a refused task may fit on a node: a task freed resources,
    /// or another object changed. It may differ between managers.
    pub fn capacity_version(&self) -> u64 {
        self.capacity_version.0
    }

    /// The last transaction that changed a node. It may differ between managers.
    pub fn nodes_version(&self) -> u64 {
        self.nodes_version.0
    }

    /// A service by its name.
    pub fn service_named(&self, name: &str) -> Option<&Service> {
        self.services.get(self.claims.service_named(name)?)
    }

    /// A service whose name is the same in DNS, which ignores the case of letters.
    pub fn service_with_dns_name(&self, name: &str) -> Option<&Service> {
        self.services.get(self.claims.service_with_dns_name(name)?)
    }

    /// A network by its name.
    pub fn network_named(&self, name: &str) -> Option<&Network> {
        self.networks.get(self.claims.network_named(name)?)
    }

    /// A network that may have tasks, including removed ones on which tasks are still stopping.
    pub fn network_of_tasks(&self, id: &str) -> Option<&Network> {
        self.networks.get(id).or_else(|| self.removed_networks.get(id))
    }

    /// All networks that may have tasks.
    pub fn networks_of_tasks(&self) -> impl Iterator<Item = &Network> {
        self.networks.values().chain(self.removed_networks.values())
    }

    /// The service that has a published port. If several have requested it, the one that will get
    /// it.
    pub fn port_holder(&self, port: PortKey) -> Option<&Service> {
        self.services.get(self.claims.port_holder(port)?)
    }

    /// Addresses of a network that services and tasks hold.
    pub fn addresses_held(&self, network: &str) -> Option<&BTreeMap<Ipv4Addr, AddressHolders>> {
        self.claims.addresses(network)
    }

    /// Addresses of nodes on the routing mesh's network, with the number of nodes for each.
    pub fn node_addresses(&self) -> &BTreeMap<Ipv4Addr, u32> {
        self.claims.node_addresses()
    }

    /// Nodes with a WireGuard key. If there are several, they are copies of one disk.
    pub fn nodes_with_key(&self, key: &str) -> impl Iterator<Item = &str> {
        self.claims.nodes_with_key(key).into_iter().flatten().map(String::as_str)
    }

    /// Addresses in use outside of the present networks: of running tasks, and of nodes without an
    /// address on the routing mesh's present network.
    pub fn addresses_without_network(&self) -> impl Iterator<Item = Ipv4Addr> {
        let all = self.claims.addresses_by_network().iter();
        let gone = all.filter(|(network, _)| self.network_of_tasks(network).is_none());
        let held = gone.flat_map(|(_, held)| held).filter(|(_, by)| by.living > 0);
        let mesh = self.ingress().map(|ingress| ingress.subnet);
        let nodes = self.claims.node_addresses().keys();
        let nodes = nodes.filter(move |ip| mesh.is_none_or(|mesh| !mesh.contains(**ip)));
        held.map(|(ip, _)| *ip).chain(nodes.copied())
    }

    /// Ids of wanted tasks that wait for their addresses.
    pub fn new_tasks(&self) -> &BTreeSet<String> {
        self.claims.new_tasks()
    }

    /// Ended tasks that still hold addresses, with the time of their end; the oldest first.
    pub fn ended_tasks(&self) -> &BTreeSet<(Timestamp, String)> {
        self.claims.ended_tasks()
    }

    /// The routing mesh's network.
    pub fn ingress(&self) -> Option<&Network> {
        self.networks.get(self.claims.ingress()?)
    }
}

//! The cluster's state in memory: objects by id, indexes, and transactions.

mod change;
mod format;
mod lookup;
mod object;
mod records;
mod stored;

pub use change::{ApplyError, Change, MAX_NAMED_SERVICES};
pub use format::DataFormat;
pub use object::{Object, ObjectKind};
pub use records::{MAX_RECORD_SIZE, Record, RecordError, RecordKind};
pub use stored::StateSnapshot;

use crate::{
    bans::ClusterBans,
    call_graph::CallGraph,
    claims::Claims,
    dependency::{Dependency, DependencyKind},
    failures::Failures,
    freed::Freed,
    index::{Index, frees_capacity},
    journal::Journal,
    objects::{Cluster, Meta, Network, Node, Service},
    service_config::{ServiceConfig, ServiceConfigs},
    shared::{Services, Tasks},
    sites::Sites,
    task::{Task, TaskState},
    time::Timestamp,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};
use stored::Stored;

/// All objects of the cluster. Only the objects are serialised; the indexes are rebuilt when it is
/// read.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Stored")]
pub struct State {
    /// Number of the last transaction applied.
    pub version: u64,
    /// The cluster, once there is one.
    pub cluster: Option<Cluster>,
    /// Nodes by id.
    pub nodes: BTreeMap<String, Node>,
    /// Networks by id.
    pub networks: BTreeMap<String, Network>,
    /// Services by id.
    pub services: Services,
    /// Tasks by id.
    pub tasks: Tasks,
    /// Secrets by id.
    pub secrets: BTreeMap<String, Arc<Dependency>>,
    /// Configs by id.
    pub configs: BTreeMap<String, Arc<Dependency>>,
    /// Records by id. Features read them through their [`RecordKind`].
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub records: BTreeMap<String, Arc<Record>>,
    /// Removed networks with tasks that are still stopping, by id. Their names are free, and no
    /// service can use them. The nodes of those tasks keep them, and only a network with the same
    /// name or an explicit request gets their subnets.
    pub removed_networks: BTreeMap<String, Network>,
    /// Freed addresses and subnets, with their last owners.
    #[serde(skip_serializing_if = "Freed::is_empty")]
    pub freed: Freed,
    /// Recent failures of services by node.
    pub failures: Failures,
    /// Clients that are kept from all published ports.
    #[serde(skip_serializing_if = "ClusterBans::is_unused")]
    pub bans: ClusterBans,
    /// Time of the last transaction.
    latest: Timestamp,
    #[serde(skip)]
    index: Index,
    #[serde(skip)]
    claims: Claims,
    #[serde(skip)]
    service_configs: ServiceConfigs,
    #[serde(skip)]
    sites: Sites,
    #[serde(skip)]
    call_graph: CallGraph,
    #[serde(skip)]
    capacity_version: VersionMark,
    #[serde(skip)]
    nodes_version: VersionMark,
    #[serde(skip)]
    journal: Journal,
}

/// The last transaction of some kind. It may differ between managers with equal objects, because it
/// is not part of a snapshot.
#[derive(Clone, Copy, Debug, Default)]
struct VersionMark(u64);

impl PartialEq for VersionMark {
    fn eq(&self, _: &VersionMark) -> bool {
        true
    }
}

impl State {
    /// Applies a transaction completely or not at all. `index` becomes the version of all changed
    /// objects, and must be greater than the present version.
    ///
    /// `now` is the proposer's clock. Clocks differ between managers, but a later object must not
    /// look older. So a time before the last transaction's is moved to just after that one.
    pub fn apply(
        &mut self,
        index: u64,
        now: Timestamp,
        changes: Vec<Change>,
    ) -> Result<(), ApplyError> {
        debug_assert!(index > self.version);
        self.check(&changes)?;
        let behind = Timestamp(self.latest.0.saturating_add(1));
        let now = if now < self.latest { behind } else { now };
        self.latest = now;
        self.journal.begin(self.version);
        for change in changes {
            match change {
                Change::Put(mut object) => {
                    self.journal.touch(index, object.kind(), object.id());
                    let created = match object.meta().version {
                        0 => now,
                        _ => object.meta().created,
                    };
                    *object.meta_mut() = Meta { version: index, created, updated: now };
                    object.note_times(now);
                    self.put(object, index, now);
                }
                Change::Delete(kind, id) => {
                    self.journal.touch(index, kind, &id);
                    self.delete(kind, &id, index, now);
                }
            }
        }
        self.forget_networks(index);
        self.freed.forget_oldest(now);
        self.version = index;
        Ok(())
    }

    /// The settings in the labels of the stored service with this id. An unknown service has none.
    pub fn service_config(&self, id: &str) -> &ServiceConfig {
        self.service_configs.get(id)
    }

    /// The nodes' sites.
    pub fn sites(&self) -> &Sites {
        &self.sites
    }

    /// Which service calls which.
    pub fn call_graph(&self) -> &CallGraph {
        &self.call_graph
    }

    /// The time of the last transaction.
    pub fn latest(&self) -> Timestamp {
        self.latest
    }

    /// Forgets removed networks on which no task holds an address.
    fn forget_networks(&mut self, index: u64) {
        let unused = |id: &&String| self.claims.addresses(id).is_none();
        let unused: Vec<String> = self.removed_networks.keys().filter(unused).cloned().collect();
        for id in unused {
            self.removed_networks.remove(&id);
            self.journal.touch(index, ObjectKind::Network, &id);
        }
    }

    /// Objects changed or removed after `version`, and services that lost a task, one entry for
    /// each change. `None` when that is unknown: too long ago, or before this state was read from a
    /// snapshot.
    pub fn touched_since(
        &self,
        version: u64,
    ) -> Option<impl Iterator<Item = (ObjectKind, &str)> + '_> {
        self.journal.since(version)
    }

    fn put(&mut self, object: Object, index: u64, now: Timestamp) {
        match object {
            Object::Secret(o) => return self.put_dependency(DependencyKind::Secret, o),
            Object::Config(o) => return self.put_dependency(DependencyKind::Config, o),
            Object::Record(o) => return self.put_record(o, index),
            Object::Task(o) => return self.put_task(o, index, now),
            Object::Cluster(o) => self.cluster = Some(*o),
            Object::Node(o) => {
                self.claims.update_node(self.nodes.get(&o.id), Some(&o));
                self.sites.update_node(self.nodes.get(&o.id), Some(&o));
                self.freed.update_node(self.nodes.get(&o.id), Some(&o), now);
                self.nodes_version = VersionMark(index);
                self.nodes.insert(o.id.clone(), *o);
            }
            Object::Network(o) => {
                self.claims.update_network(self.networks.get(&o.id), Some(&o));
                self.freed.add_network(&o);
                self.networks.insert(o.id.clone(), *o);
            }
            Object::Service(mut o) => {
                self.set_update_start(&mut o, now);
                self.claims.update_service(self.services.get(&o.id), Some(&o));
                self.freed.update_service(self.services.get(&o.id), Some(&o), now);
                self.service_configs.update(self.services.get(&o.id), &o);
                self.call_graph.update_service(self.services.get(&o.id), Some(&o));
                self.services.insert(o);
            }
        }
        self.capacity_version = VersionMark(index);
    }

    fn put_dependency(&mut self, kind: DependencyKind, new: Arc<Dependency>) {
        self.claims.update_dependency(
            kind,
            self.dependencies(kind).get(&new.id).cloned().as_deref(),
            Some(&new),
        );
        self.dependencies_mut(kind).insert(new.id.clone(), new);
    }

    fn delete_dependency(&mut self, kind: DependencyKind, id: &str) {
        let old = self.dependencies_mut(kind).remove(id);
        self.claims.update_dependency(kind, old.as_deref(), None);
    }

    fn dependencies_mut(&mut self, kind: DependencyKind) -> &mut BTreeMap<String, Arc<Dependency>> {
        match kind {
            DependencyKind::Secret => &mut self.secrets,
            DependencyKind::Config => &mut self.configs,
        }
    }

    /// Sets the start of a new update to the transaction's time, like that of its tasks. By the
    /// proposer's own clock, tasks of an earlier update might seem to belong to this one.
    fn set_update_start(&self, service: &mut Arc<Service>, now: Timestamp) {
        let present = self.services.get(&service.id).and_then(|s| s.update_status.as_ref());
        if let Some(status) = &service.update_status
            && present.is_none_or(|present| present.began != status.began)
            && let Some(status) = &mut Arc::make_mut(service).update_status
        {
            status.began = now;
        }
    }

    fn put_task(&mut self, mut task: Arc<Task>, index: u64, now: Timestamp) {
        self.index.share(Arc::make_mut(&mut task));
        let Some(present) = self.tasks.get_mut(&task.id) else {
            self.index.add(&task);
            self.claims.update_task(None, Some(&task));
            self.freed.update_task(None, Some(&task), now);
            self.tasks.insert(task);
            return;
        };
        self.index.update(present, &task);
        self.claims.update_task(Some(present), Some(&task));
        self.freed.update_task(Some(present), Some(&task), now);
        if frees_capacity(present, Some(&task)) {
            self.capacity_version = VersionMark(index);
        }
        let failed = |t: &Task| matches!(t.status.state, TaskState::Failed | TaskState::Rejected);
        if failed(&task)
            && !failed(present)
            && self.services.contains_key(&task.service_id)
            && let Some(node) = &task.node_id
        {
            self.failures.record(&task.service_id, task.spec_version, node, now);
        }
        *present = task;
    }

    fn delete(&mut self, kind: ObjectKind, id: &str, index: u64, now: Timestamp) {
        match kind {
            ObjectKind::Task => {
                let Some(task) = self.tasks.remove(id) else { return };
                self.index.remove(&task);
                self.claims.update_task(Some(&task), None);
                self.freed.update_task(Some(&task), None, now);
                // The task's service cannot be looked up any more.
                self.journal.touch(index, ObjectKind::Service, &task.service_id);
                if !frees_capacity(&task, None) {
                    return;
                }
            }
            ObjectKind::Secret => return self.delete_dependency(DependencyKind::Secret, id),
            ObjectKind::Config => return self.delete_dependency(DependencyKind::Config, id),
            ObjectKind::Record => return self.delete_record(id, index),
            ObjectKind::Cluster => self.cluster = None,
            ObjectKind::Node => {
                self.claims.update_node(self.nodes.get(id), None);
                self.sites.update_node(self.nodes.get(id), None);
                self.freed.update_node(self.nodes.get(id), None, now);
                self.nodes.remove(id);
                self.nodes_version = VersionMark(index);
                self.failures.forget_node(id);
            }
            ObjectKind::Network => {
                let Some(network) = self.networks.remove(id) else { return };
                self.claims.update_network(Some(&network), None);
                self.freed.remove_network(&network, now);
                // Nodes know only the present network of the routing mesh, and keep their addresses
                // until they get new ones.
                if !network.ingress {
                    self.removed_networks.insert(network.id.clone(), network);
                }
            }
            ObjectKind::Service => {
                self.claims.update_service(self.services.get(id), None);
                self.freed.update_service(self.services.get(id), None, now);
                self.service_configs.remove(id);
                self.call_graph.update_service(self.services.get(id), None);
                self.services.remove(id);
                self.failures.forget_service(id);
            }
        }
        self.capacity_version = VersionMark(index);
    }
}

#[cfg(test)]
mod tests;

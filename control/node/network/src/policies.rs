//! What the tasks of this node may reach outside the cluster, by the labels of their services. Pure.
//!
//! The labels come with the tasks, and not with the table: that lacks services without a network.
use crate::tables::Endpoints;
use shoal_dns::ServicePolicy;
use shoal_labels::{ALLOW_TO, WATCH};
use shoal_lb::{EgressPolicy, EgressTable, id};
use shoal_model::{
    AssignedTask, NodeTable, ServiceOptions, TableService, TableTask, exits::policy_set_aside,
};
use shoal_policy::Policy;
use std::{collections::BTreeMap, sync::Arc};

/// The policies of the node's tasks. Services are named by their hash.
#[derive(Clone, Debug, Default)]
pub(crate) struct TaskPolicies {
    /// All tasks whose labels are known, each with its service.
    tasks: BTreeMap<String, u64>,
    /// Their services. `None`: it has no policy.
    services: BTreeMap<u64, Option<WithPolicy>>,
}

/// A service with a policy.
#[derive(Clone, PartialEq, Debug)]
struct WithPolicy {
    id: String,
    name: String,
    /// A hash of the labels that `policy` was read from.
    labels: u64,
    policy: Arc<Policy>,
    is_removed: bool,
}

/// What the kernel and the name servers get.
pub(crate) struct PolicyTables {
    pub(crate) kernel: EgressTable,
    pub(crate) names: Vec<ServicePolicy>,
    /// Names of the services with prefixes for which the kernel has no room.
    pub(crate) cut_short: Vec<String>,
}

impl WithPolicy {
    fn of(assigned: &AssignedTask, before: Option<&WithPolicy>) -> Option<WithPolicy> {
        let aside = policy_set_aside(&assigned.service_labels);
        let label = |name: &str| aside.as_ref().unwrap_or(&assigned.service_labels).get(name);
        let hash = |name| label(name).map_or(0, |value| id(value));
        let labels = hash(ALLOW_TO) ^ hash(WATCH).rotate_left(1);
        let policy = match before.filter(|before| before.labels == labels) {
            Some(same) => Arc::clone(&same.policy),
            None => Arc::new(Policy::from_accepted(label)?),
        };
        let (id, name) = (assigned.task.service_id.clone(), assigned.service_name.clone());
        Some(WithPolicy { id, name, labels, policy, is_removed: false })
    }
}

impl TaskPolicies {
    /// Follows an assignment. A task keeps its policy while it stops, also when its service and its
    /// labels are gone. Returns whether that changes what any task may reach.
    pub(crate) fn follow(&mut self, assigned: &[AssignedTask], local: &Endpoints) -> bool {
        let mut next = TaskPolicies::default();
        for one in assigned.iter().filter(|one| !one.service_removed) {
            let service = id(&one.task.service_id);
            next.tasks.insert(one.task.id.clone(), service);
            next.services.entry(service).or_insert_with(|| WithPolicy::of(one, self.of(service)));
        }
        for (task, service) in self.tasks.iter().filter(|(task, _)| local.contains_key(*task)) {
            next.tasks.insert(task.clone(), *service);
            let last =
                || self.of(*service).map(|last| WithPolicy { is_removed: true, ..last.clone() });
            next.services.entry(*service).or_insert_with(last);
        }
        let has_changed = !self.with_policy().eq(next.with_policy());
        *self = next;
        has_changed
    }

    /// `in_force` is what the kernel has, by veth. A restarted daemon may not know the labels of a
    /// container that has a policy there. That one then reaches nothing, unless it was watched.
    pub(crate) fn tables(
        &self,
        local: &Endpoints,
        in_force: &BTreeMap<u32, EgressPolicy>,
    ) -> PolicyTables {
        let (mut kernel, mut cut_short) = (EgressTable::default(), Vec::new());
        let without_tasks = |service, policy| ServicePolicy { service, policy, tasks: Vec::new() };
        let mut names: BTreeMap<u64, ServicePolicy> = BTreeMap::new();
        for (service, known) in &self.services {
            let is_watched = known.as_ref().is_some_and(|l| l.policy.watches && !l.is_removed);
            kernel.watched.insert(*service, is_watched);
            names.extend(
                known.iter().map(|l| (*service, without_tasks(*service, Arc::clone(&l.policy)))),
            );
        }
        // A repair may have given a container another veth.
        let by_task = BTreeMap::from_iter(in_force.values().map(|old| (old.task, *old)));
        for (task, endpoint) in local {
            let policy = match self.tasks.get(task) {
                Some(service) => self.of(*service).map(|known| EgressPolicy {
                    service: *service,
                    task: id(task),
                    list: known.labels,
                    watches: known.policy.watches.into(),
                }),
                None => by_task.get(&id(task)).copied(),
            };
            kernel.containers.insert(endpoint.ifindex, policy);
            let Some(EgressPolicy { service, watches, .. }) = policy else { continue };
            let unknown = || Arc::new(Policy { watches: watches != 0, ..Policy::default() });
            let known = names.entry(service).or_insert_with(|| without_tasks(service, unknown()));
            known.tasks.push(task.clone());
        }
        for ServicePolicy { service, policy, .. } in names.values().filter(|s| !s.tasks.is_empty())
        {
            let mut prefixes = policy.allowed.prefixes();
            if !prefixes.all(|(net, port)| kernel.allow(*service, (net.ip(), net.prefix()), port)) {
                cut_short.extend(self.of(*service).map(|known| known.name.clone()));
            }
        }
        let is_removed = |service| self.of(service).is_some_and(|known| known.is_removed);
        names.retain(|service, one| !one.tasks.is_empty() || !is_removed(*service));
        PolicyTables { kernel, names: names.into_values().collect(), cut_short }
    }

    /// The service of a task, and its policy.
    pub(crate) fn of_task(&self, task: &str) -> Option<(u64, &Policy)> {
        let service = *self.tasks.get(task)?;
        Some((service, &self.of(service)?.policy))
    }

    /// The services with a policy, by their names.
    pub(crate) fn by_name(&self) -> BTreeMap<String, u64> {
        self.with_policy().map(|(service, known)| (known.name.clone(), service)).collect()
    }

    /// Adds the services with a policy that a table lacks, so that flows and traces know their tasks.
    pub(crate) fn name_in(&self, table: &mut Arc<NodeTable>, local: &Endpoints, node: &str) {
        for (service, WithPolicy { id, name, .. }) in self.with_policy() {
            if table.services.get(id).is_some() {
                continue;
            }
            let own = local.iter().filter(|(task, _)| self.tasks.get(*task) == Some(&service));
            let tasks = own.map(|(task, endpoint)| TableTask {
                id: task.clone(),
                name: format!("{name}.{task}"),
                host_names: Vec::new(),
                slot: 0,
                node_id: node.to_owned(),
                serving: endpoint.serving,
                ended: !endpoint.serving,
                admission: Default::default(),
                networks: endpoint.networks.clone(),
            });
            let entry = TableService {
                id: id.clone(),
                name: name.clone(),
                vips: Vec::new(),
                ports: Vec::new(),
                options: ServiceOptions::default(),
                tasks: tasks.collect(),
            };
            Arc::make_mut(table).services.set(id, Some(entry));
        }
    }

    fn of(&self, service: u64) -> Option<&WithPolicy> {
        self.services.get(&service)?.as_ref()
    }

    fn with_policy(&self) -> impl Iterator<Item = (u64, &WithPolicy)> {
        self.services.iter().filter_map(|(service, known)| Some((*service, known.as_ref()?)))
    }
}

#[cfg(test)]
pub(crate) mod tests;

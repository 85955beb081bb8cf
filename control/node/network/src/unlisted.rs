//! Adds the local tasks that the manager's table lacks, so that policies apply to them. Pure.
//!
//! The table has only tasks on the cluster's networks. The others are on the node's bridge, where they
//! have neighbours and may publish ports.
use crate::tables::Endpoints;
use shoal_model::{AssignedTask, NodeTable, ServiceOptions, TableService, TableTask};
use std::{collections::BTreeMap, sync::Arc};

/// For each such task's ID, its service with only the policy and that task.
#[derive(Default)]
pub(crate) struct UnlistedTasks(BTreeMap<String, TableService>);

impl UnlistedTasks {
    /// Follows an assignment. A task keeps its policy while it stops, also when its service is gone.
    /// Returns whether the tables may change.
    pub(crate) fn follow(&mut self, assigned: &[AssignedTask], local: &Endpoints) -> bool {
        let had_policy = self.has_policy();
        let before = self.0.clone();
        self.0.retain(|task, _| local.contains_key(task));
        // A removed service's name may belong to a new one already.
        self.0.values_mut().for_each(|service| service.name.clone_from(&service.id));
        for assigned in assigned {
            if !assigned.service_removed && assigned.task.networks.is_empty() {
                self.0.insert(assigned.task.id.clone(), service_of(assigned));
            }
        }
        (had_policy || self.has_policy()) && self.0 != before
    }

    /// If one of the tasks has a policy, all are added, because the policy may list the others.
    pub(crate) fn added_to(&self, table: &Arc<NodeTable>, local: &Endpoints) -> Arc<NodeTable> {
        if !self.has_policy() {
            return Arc::clone(table);
        }
        let mut table = NodeTable::clone(table);
        for (task, own) in self.0.iter().filter(|(task, _)| local.contains_key(*task)) {
            let mut service = table.services.get(&own.id).unwrap_or(own).clone();
            if service.tasks.iter().all(|listed| listed.id != *task) {
                service.tasks.extend_from_slice(&own.tasks);
                service.tasks.sort_by(|a, b| a.id.cmp(&b.id));
            }
            table.services.set(&own.id, Some(service));
        }
        Arc::new(table)
    }

    fn has_policy(&self) -> bool {
        self.0.values().any(|service| service.options.checks_callers())
    }
}

fn service_of(assigned: &AssignedTask) -> TableService {
    let ServiceOptions { allow_from, limited, watches_callers, stack, .. } =
        assigned.config().traffic.clone();
    let task = &assigned.task;
    let tasks = task.node_id.iter().map(|node| TableTask {
        id: task.id.clone(),
        name: task.name.clone(),
        host_names: Vec::new(),
        slot: task.slot,
        node_id: node.clone(),
        serving: false,
        ended: false,
        admission: Default::default(),
        networks: Vec::new(),
    });
    TableService {
        id: task.service_id.clone(),
        name: assigned.service_name.clone(),
        vips: Vec::new(),
        ports: Vec::new(),
        options: ServiceOptions {
            allow_from,
            limited,
            watches_callers,
            stack,
            ..Default::default()
        },
        tasks: tasks.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        PortBinding,
        input::Input,
        policies::tests::assigned,
        tables::{BRIDGE_SUBNET, LocalEndpoint, on_bridge, tests},
    };
    use serde_json::{Value, json};
    use shoal_labels::{ALLOW_FROM, WATCH};
    use shoal_lb::{Contents, contents};
    use shoal_model::placeholder_subnet;

    /// The maps of a node whose task `t` is on the bridge, and publishes a TCP and a UDP port.
    fn maps(unlisted: &mut UnlistedTasks, labels: Option<Value>) -> Contents {
        let port = |protocol| PortBinding { protocol, published: 53, target: 53, host_ip: None };
        let endpoint = LocalEndpoint {
            networks: Vec::from_iter(on_bridge(BRIDGE_SUBNET, &Default::default())),
            ports: vec![port(6), port(17)],
            ..tests::attached_endpoint()
        };
        let local = Arc::new(Endpoints::from([("t".to_owned(), endpoint)]));
        unlisted.follow(&assigned(labels), &local);
        let mut table = NodeTable { services: Default::default(), ..tests::table(Vec::new()) };
        // With a macvlan network, the table is filtered on its way to the load balancer.
        table.networks[0].subnet = placeholder_subnet(1);
        let table = unlisted.added_to(&Arc::new(table), &local);
        let input = Input { table, local, ..Input::default() };
        contents(&input.lb_table(), &Contents::default()).unwrap()
    }

    #[test]
    fn host_mode_ports_are_closed_in_both_families_unless_the_policy_admits_outside() {
        let mut unlisted = UnlistedTasks::default();
        let mut closed = |labels| {
            maps(&mut unlisted, labels).ports.values().filter(|port| port.closed != 0).count()
        };
        assert_eq!(closed(Some(json!({ALLOW_FROM: "web,outside"}))), 0);
        assert_eq!(closed(Some(json!({ALLOW_FROM: "web", WATCH: "true"}))), 0);
        assert_eq!(closed(Some(json!({ALLOW_FROM: "web"}))), 4);
        assert_eq!(closed(None), 4, "the task of a removed service is still stopping");
        assert_eq!(closed(Some(json!({}))), 0);
    }

    #[test]
    fn a_policy_applies_on_the_bridge() {
        let maps = maps(&mut UnlistedTasks::default(), Some(json!({ALLOW_FROM: "api"})));
        let task = maps.endpoints.values().find(|endpoint| endpoint.ifindex != 0).unwrap();
        assert_eq!(task.has_policy, 1);
        assert_eq!(Vec::from_iter(maps.allowed.iter().map(|pair| pair.from)), [task.service]);
    }
}

//! Which clients the published ports admit, by the labels of their services and containers.
use super::NodeState;
use shoal_lb::ClientRules;
use shoal_model::{AssignedTask, ClientPolicy, NodeTable};
use std::collections::BTreeMap;

impl NodeState {
    /// Call it before `next` becomes the table.
    pub(super) fn follow_service_clients(&mut self, next: &NodeTable) {
        for id in self.table.services.changed(&next.services) {
            let policy =
                next.services.get(id).filter(|s| s.has_ports()).map(|s| &s.options.clients);
            match policy.filter(|policy| !policy.is_open()) {
                Some(policy) => self.service_clients.insert(id.to_owned(), policy.clone()),
                None => self.service_clients.remove(id),
            };
        }
    }

    pub(super) fn client_rules(&self) -> ClientRules {
        let with_ports = self.local.iter().filter(|(_, endpoint)| !endpoint.ports.is_empty());
        let local = with_ports.filter_map(|(id, endpoint)| match &endpoint.container {
            Some(container) => Some((id, &container.clients)),
            None => Some((id, self.task_clients.get(id)?)),
        });
        let mut rules = ClientRules::default();
        for (owner, policy) in self.service_clients.iter().chain(local) {
            policy.rules().for_each(|(prefix, admit)| rules.insert(owner, prefix.parts(), admit));
        }
        rules
    }

    /// Takes the lists for the ports that tasks publish on this node alone. The table does not have
    /// their services unless these are on a network.
    pub(crate) fn handle_task_clients(&mut self, tasks: &[AssignedTask]) {
        // A task keeps its list while it stops, also when its service and its labels are gone.
        let mut lists: BTreeMap<String, ClientPolicy> = self.task_clients.clone();
        lists.retain(|task, _| self.local.contains_key(task));
        for assigned in tasks.iter().filter(|assigned| !assigned.service_removed) {
            let task = assigned.task.id.clone();
            match ClientPolicy::parse(&*assigned.service_labels) {
                Ok(policy) if policy.is_open() => lists.remove(&task),
                Ok(policy) => lists.insert(task, policy),
                // Only a manager of a later version accepts such a label.
                Err(_) => lists.insert(task, ClientPolicy { allow: Some(vec![]), deny: vec![] }),
            };
        }
        if self.task_clients != lists {
            self.task_clients = lists;
            self.request_update();
        }
    }
}

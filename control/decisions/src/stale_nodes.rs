//! What waits for nodes whose containers go on, but which get no tables.
//!
//! Such a node drops the packets of addresses that it does not know, and goes on sending to tasks that
//! have ended. So a task waits if the node has a backend on one of its networks, and an update waits if
//! the node may send to the old tasks. Both end with the node's grace. The tunnel of a dead host does
//! not answer, so nothing waits for that.
//!
//! The grace of a node that is too old has no end. No task waits for it, or a service that has crashed
//! would stay down. Updates do wait, until the node is upgraded, drained or removed.
use crate::{
    liveness::fails_over_fast,
    network_of,
    serving::is_backend,
    too_old::{TOO_OLD, is_too_old},
    volumes::has_data,
};
use shoal_model::{
    Availability, Node, Service, State, Task, TaskState, UpdateStatus, attachments,
    uses_routing_mesh,
};
use std::collections::BTreeMap;

/// How every reason begins.
const WAITING: &str = "waiting for the daemon of node ";

/// The nodes that get no tables, by the networks on which that matters.
#[derive(Default)]
pub(crate) struct StaleNodes<'a> {
    /// Networks on which one of them has a backend or a single container.
    serving: BTreeMap<&'a str, &'a Node>,
    /// Networks on which one of them may have clients.
    calling: BTreeMap<&'a str, &'a Node>,
}

impl<'a> StaleNodes<'a> {
    pub(crate) fn of(state: &'a State) -> StaleNodes<'a> {
        let mut stale = StaleNodes::default();
        let ingress = state.ingress().map(|network| network.id.as_str());
        for node in state.nodes.values().filter(|node| is_stale(node)) {
            let mut add = |network: &'a str, serves: bool| {
                stale.calling.insert(network, node);
                // On `ingress`, a task reaches no other service.
                if serves && Some(network) != ingress && !is_too_old(node) {
                    stale.serving.insert(network, node);
                }
            };
            // Every node has the published ports.
            ingress.into_iter().for_each(|network| add(network, false));
            let runs = |task: &&Task| task.is_wanted() && task.status.state == TaskState::Running;
            for task in state.tasks_of_node(&node.id).filter(runs) {
                task.networks.iter().for_each(|at| add(&at.network_id, is_backend(state, task)));
            }
            for container in &node.attachments {
                container.networks.iter().for_each(|at| add(&at.network_id, true));
                container.reaches.iter().for_each(|network| add(network, false));
            }
        }
        stale
    }

    /// Why a task gets no node now.
    pub(crate) fn holds_start(&self, state: &State, task: &Task) -> Option<String> {
        let (id, node) = task
            .networks
            .iter()
            .find_map(|at| self.serving.get_key_value(at.network_id.as_str()))?;
        if fails_over_fast(state.services.get(&task.service_id)) {
            return None;
        }
        let (node, network) = (node.hostname(), state.network_of_tasks(id)?.name());
        Some(format!(
            "{WAITING}{node}: its tasks on network {network} would not respond to a new task"
        ))
    }

    /// Why an update does not replace this running task now.
    pub(crate) fn holds_update(
        &self,
        state: &State,
        service: &Service,
        old: &Task,
    ) -> Option<String> {
        let own_node = old.node_id.as_ref().and_then(|id| state.nodes.get(id));
        // The task would never hear that it has to stop.
        if let Some(node) = own_node.filter(|node| node.grace.is_some() && is_too_old(node)) {
            return Some(format!("{WAITING}{}: {TOO_OLD}", node.hostname()));
        }
        // Even if that node gets its tables, the task would lose its clients and have no successor.
        if let Some(node) = own_node
            && node.grace.is_some_and(|grace| grace.tunnel)
            && has_data(state, service, old)
        {
            return Some(format!("{WAITING}{}: a task and its volume are there", node.hostname()));
        }
        let next = attachments(&service.spec).iter().filter_map(|to| network_of(state, to));
        let next = next.chain(state.ingress().filter(|_| uses_routing_mesh(&service.spec)));
        let present = old.networks.iter().map(|at| &at.network_id);
        let mut networks = present.chain(next.map(|network| &network.id));
        let node = networks.find_map(|id| self.calling.get(id.as_str()))?;
        let cause = if is_too_old(node) { TOO_OLD } else { "it would not learn of the new tasks" };
        Some(format!("{WAITING}{}: {cause}", node.hostname()))
    }
}

fn is_stale(node: &Node) -> bool {
    let is_given_up = is_too_old(node) && node.availability == Availability::Drain;
    node.grace.is_some_and(|grace| grace.tunnel && !grace.follows) && !is_given_up
}

/// The reason in a task's error or an update's message, if it waits for a daemon.
pub(crate) fn reason_in(text: &str) -> Option<&str> {
    text.find(WAITING).map(|at| &text[at..])
}

/// Why the service's update waits for a daemon.
pub(crate) fn update_waits(service: &Service) -> Option<&str> {
    reason_in(&service.update_status.as_ref()?.message)
}

/// The status with this reason at the end of its message, or with none. `None` if it is so already.
pub(crate) fn with_reason(status: &UpdateStatus, reason: Option<&str>) -> Option<UpdateStatus> {
    let before = reason_in(&status.message);
    if before == reason {
        return None;
    }
    let own = status.message.strip_suffix(before.unwrap_or_default())?.trim_end_matches("; ");
    let message = reason.map_or_else(|| own.to_owned(), |reason| format!("{own}; {reason}"));
    Some(UpdateStatus { message, ..status.clone() })
}

#[cfg(test)]
mod tests;

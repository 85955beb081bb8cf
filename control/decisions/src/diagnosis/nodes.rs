//! Nodes and managers, as the cluster's state describes them.
use super::{finding, list, plural};
use crate::{liveness::HOST_SHUT_DOWN, too_old};
use shoal_model::{
    Availability, Fault, Finding, Node, NodeState, Role, Severity, State, Task, Timestamp,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Status message of a node that has left the cluster, as opposed to one that has failed.
pub const NODE_LEFT: &str = "the node left the swarm";

/// How long a new node may wait for its overlay address.
const ADDRESS_TOLERANCE: Duration = Duration::from_secs(10);

/// How long the tasks of a drained node may take to move to other nodes.
const DRAIN_TOLERANCE: Duration = Duration::from_secs(60);

/// `stopped`: ids of the services of which no task runs.
pub(super) fn findings(state: &State, stopped: &BTreeSet<&str>, now: Timestamp) -> Vec<Finding> {
    let managers = Managers::of(state);
    let mut found = Vec::new();
    for node in state.nodes.values() {
        if node.status.message != NODE_LEFT {
            found.extend(too_old::node_finding(state, node));
        }
        match node.status.state {
            // Its daemon is not silent, but refused.
            NodeState::Down if node.status.message == too_old::TOO_OLD => {}
            NodeState::Down | NodeState::Disconnected => {
                found.push(with_tasks(down(state, node, &managers), state, node, stopped))
            }
            NodeState::Ready if has_no_address(node, now) => found.push(no_address(node)),
            NodeState::Ready if !answers(node) => found.push(unreachable(node, &managers)),
            _ => {}
        }
        found.extend(inactive(state, node, now));
    }
    found
}

/// The findings about the nodes that are down and have a wanted task of this service.
pub(super) fn of_service(state: &State, service: &str, stopped: &BTreeSet<&str>) -> Vec<Finding> {
    let live = state.tasks_of_service(service).filter(|task| is_live(task));
    let ids: BTreeSet<&str> = live.filter_map(|task| task.node_id.as_deref()).collect();
    let nodes = ids.into_iter().filter_map(|id| state.nodes.get(id));
    let nodes = nodes.filter(|node| node.status.state == NodeState::Down);
    let managers = Managers::of(state);
    let explain = |node: &Node| {
        let refused = too_old::node_finding(state, node).filter(|_| node.grace.is_some());
        refused.unwrap_or_else(|| with_tasks(down(state, node, &managers), state, node, stopped))
    };
    nodes.map(explain).collect()
}

fn is_live(task: &Task) -> bool {
    task.is_wanted() && !task.status.state.is_terminal()
}

/// Adds the tasks that are not replaced yet to the finding about a node that is down. Their services
/// have no fault of their own.
fn with_tasks(mut down: Finding, state: &State, node: &Node, stopped: &BTreeSet<&str>) -> Finding {
    if node.is_alive() {
        down.what.push_str("; its containers keep running, and keep their place for two minutes");
        return down;
    }
    let live = state.tasks_of_node(&node.id).filter(|task| is_live(task));
    let services = live.filter_map(|task| state.services.get(&task.service_id));
    let services: BTreeMap<&str, bool> =
        services.map(|service| (service.name(), stopped.contains(service.id.as_str()))).collect();
    for (is_stopped, severity, words) in [
        (false, Severity::Warning, "tasks of these services are down with the node"),
        (true, Severity::Critical, "these services have no running task without the node"),
    ] {
        let names = services.iter().filter(|(_, stopped)| **stopped == is_stopped);
        let names: Vec<&str> = names.map(|(name, _)| *name).collect();
        if !names.is_empty() {
            down.what = format!("{}; {words}: {}", down.what, list(&names));
            down.severity = severity;
        }
    }
    down
}

/// Whether the node's manager answers, if it has one. A ready manager has a status message only
/// while the others get no answer from it, or while the node waits for its address.
fn answers(node: &Node) -> bool {
    let ready = node.status.state == NodeState::Ready;
    let unreachable = !node.status.message.is_empty() && node.overlay.address.is_some();
    node.role == Role::Worker || ready && !unreachable
}

/// The managers and those of them that work.
struct Managers {
    all: usize,
    working: usize,
}

impl Managers {
    fn of(state: &State) -> Managers {
        let managers = state.nodes.values().filter(|node| node.role == Role::Manager);
        Managers {
            all: managers.clone().count(),
            working: managers.filter(|node| answers(node)).count(),
        }
    }

    /// Effect of the loss of one manager.
    fn loss(&self) -> String {
        let Managers { all, working } = self;
        let next = match *working <= all / 2 + 1 {
            true => ", and if another one fails the cluster cannot be changed",
            false => "",
        };
        format!("; {working} of {all} managers work{next}")
    }
}

/// What stands for a node in commands: its host name, or its id if other nodes have the same name.
/// A host that left and joined again is two nodes.
pub(crate) fn selector<'s>(state: &State, node: &'s Node) -> &'s str {
    let name = node.hostname();
    let mut others = state.nodes.values().filter(|other| other.id != node.id);
    if others.any(|other| other.hostname() == name) { &node.id } else { name }
}

fn down(state: &State, node: &Node, managers: &Managers) -> Finding {
    let name = selector(state, node);
    let object = format!("node {}", node.hostname());
    let remove = match node.role {
        Role::Manager => format!("`shoal node demote {name} && shoal node rm --force {name}`"),
        Role::Worker if node.status.message == NODE_LEFT => format!("`shoal node rm {name}`"),
        Role::Worker => format!("`shoal node rm --force {name}`"),
    };
    if node.status.message == NODE_LEFT {
        let remedy = format!("remove it from the list: {remove}");
        let left = finding(Severity::Notice, Fault::NodeDown, &object, NODE_LEFT.into(), remedy);
        return Finding { since: node.down_since, ..left };
    }
    let effect = match node.role {
        Role::Manager => managers.loss(),
        Role::Worker => String::new(),
    };
    let locks = state.cluster.as_ref().is_some_and(|cluster| cluster.unlock_key.is_some());
    let unlock = match node.role {
        Role::Manager if locks => "; if it has restarted, unlock it there: `shoal swarm unlock`",
        _ => "",
    };
    let what = match node.grace {
        Some(grace) if grace.announced => format!("the node's daemon has stopped{effect}"),
        None if node.status.message == HOST_SHUT_DOWN => format!("{HOST_SHUT_DOWN}{effect}"),
        _ => format!("the node is not sending heartbeats{effect}"),
    };
    let remedy = format!(
        "start the host and its daemon, and make sure it can reach the managers at port \
         2377/tcp{unlock}; if it is permanently lost, remove it: {remove}"
    );
    let down = finding(Severity::Warning, Fault::NodeDown, &object, what, remedy);
    Finding { since: node.down_since, ..down }
}

fn unreachable(node: &Node, managers: &Managers) -> Finding {
    let (name, what) = (node.hostname(), format!("{}{}", node.status.message, managers.loss()));
    let remedy = format!(
        "on {name}, `shoal status` shows the reason; make sure the managers can reach each other \
         at port 2377/tcp"
    );
    let object = format!("node {name}");
    let unreachable = finding(Severity::Warning, Fault::ManagerUnreachable, &object, what, remedy);
    Finding { since: Some(node.meta.updated), ..unreachable }
}

fn has_no_address(node: &Node, now: Timestamp) -> bool {
    node.overlay.address.is_none() && now.since(node.meta.created) > ADDRESS_TOLERANCE
}

fn no_address(node: &Node) -> Finding {
    let what = match node.status.message.as_str() {
        "" => "the node cannot run tasks yet: it has no address in the ingress network".to_owned(),
        message => message.to_owned(),
    };
    let object = format!("node {}", node.hostname());
    let remedy = "remove nodes that are not in use, or remove the services that publish ports and \
                  replace the ingress network by a larger one: `shoal network rm ingress && shoal \
                  network create -d overlay --ingress --subnet SUBNET ingress`";
    finding(Severity::Warning, Fault::AddressesExhausted, &object, what, remedy)
}

/// A paused node with tasks, and a drained one on which tasks still run.
fn inactive(state: &State, node: &Node, now: Timestamp) -> Option<Finding> {
    let since = node.meta.updated;
    let left = state.tasks_of_node(&node.id).filter(|task| task.occupied_node().is_some()).count();
    let (severity, what) = match node.availability {
        _ if left == 0 || node.status.state != NodeState::Ready => return None,
        Availability::Active => return None,
        Availability::Pause => {
            let tasks = plural(left, "task");
            (
                Severity::Notice,
                format!("the node is paused: it keeps its {tasks} and gets no new ones"),
            )
        }
        Availability::Drain if now.since(since) < DRAIN_TOLERANCE => return None,
        Availability::Drain => (
            Severity::Warning,
            format!("the node is drained, and still has {}", plural(left, "task")),
        ),
    };
    let name = selector(state, node);
    let remedy = format!(
        "let the node accept tasks again: `shoal node update --availability active {name}`; \
         `shoal node ps {name}` lists its tasks"
    );
    let object = format!("node {}", node.hostname());
    let inactive = finding(severity, Fault::NodeInactive, &object, what, remedy);
    Some(Finding { since: Some(since), ..inactive })
}

//! Nodes that have missed a release, and so get no session.
//!
//! Such a node is down, but its containers run with the last table that it got. It keeps its
//! [`Grace`] for as long as its daemon asks for a session, so its tasks are not replaced. If its host
//! fails too, it is lost like any other node.
use crate::{
    diagnosis::{finding, list, nodes::selector},
    stale_nodes::StaleNodes,
};
use shoal_model::{
    ClusterStatus, Fault, Finding, Grace, Node, NodeDescription, NodeState, ProtocolLevel, Role,
    Service, Severity, State, Task,
};

/// Status message of a node whose session is refused.
pub(crate) const TOO_OLD: &str = "its version is too old for this cluster";

/// The level of a node that is too old, as it last described itself.
fn old_level(node: &Node) -> Option<ProtocolLevel> {
    let level = node.description.as_ref()?.level;
    level.is_too_old().then_some(level)
}

/// Whether the node cannot have a session until it is upgraded.
pub fn is_too_old(node: &Node) -> bool {
    old_level(node).is_some()
}

/// Records that the node's daemon runs, and was refused. A lost node stays lost, because its tasks
/// have been replaced.
pub fn refuse(node: &mut Node, description: &NodeDescription) {
    let has_had_session = node.overlay.public_key.is_some();
    let is_lost = node.status.state == NodeState::Down && node.grace.is_none();
    if has_had_session && !is_lost {
        let tunnel = node.grace.is_none_or(|grace| grace.tunnel);
        node.grace = Some(Grace { announced: true, tunnel, follows: false });
    }
    node.description = Some(description.clone());
    node.status.state = NodeState::Down;
    TOO_OLD.clone_into(&mut node.status.message);
}

/// What the node itself is told. It shows this text in its log and its status.
pub fn refusal(level: ProtocolLevel) -> String {
    format!(
        "this node is too old for the cluster's leader; its containers keep running, but get no \
         changes: {}",
        steps(level)
    )
}

fn steps(level: ProtocolLevel) -> String {
    format!("install {}", level.later_releases().join(", then "))
}

/// The finding about a node that is too old.
pub(crate) fn node_finding(state: &State, node: &Node) -> Option<Finding> {
    let level = old_level(node)?;
    let host = node.hostname();
    let name = selector(state, node);
    let effect = if node.grace.is_some() {
        "its containers keep running but get no changes, not even to policies and bans, and \
         updates of services that it may call wait"
    } else {
        "it cannot run tasks"
    };
    let mut what = format!(
        "the node runs {}, and this cluster needs at least {}; {effect}",
        level.release(),
        ProtocolLevel::PREVIOUS.release()
    );
    let mut remedy = format!(
        "on {host}, {}; or stop its containers and remove it: `shoal node rm --force {name}`",
        steps(level)
    );
    let mut severity = Severity::Warning;
    // Raft needs no session, and taking its vote away could cost the quorum.
    if node.role == Role::Manager {
        severity = Severity::Critical;
        what.push_str("; it can still be elected leader, and would then ignore newer rules");
        remedy = format!("first demote it: `shoal node demote {name}`; then, {remedy}");
    }
    let found = finding(severity, Fault::NodeTooOld, &format!("node {host}"), what, remedy);
    Some(Finding { since: node.down_since, ..found })
}

/// Corrects the status that `leader` has sent, if that manager is too old. It does not know that, and
/// would advise installing the newest release on it.
pub fn check_leader(state: &State, leader: &str, mut status: ClusterStatus) -> ClusterStatus {
    let Some(node) = state.nodes.get(leader) else { return status };
    let Some(found) = node_finding(state, node) else { return status };
    let what = "the leader is too old for this manager, and ignores the rules of newer releases";
    status.findings.retain(|finding| finding.fault != Fault::VersionsDiffer);
    status.with_findings([Finding { what: what.to_owned(), ..found }])
}

/// The warning for a change to a service, or its removal, if it has tasks on nodes that are too old.
pub fn service_warning(state: &State, service: &str) -> Option<String> {
    let nodes =
        live_tasks(state, service).filter_map(|task| state.nodes.get(task.node_id.as_ref()?));
    let hosts = names(nodes)?;
    Some(format!(
        "the tasks on {hosts} do not get this change until you upgrade there: see `shoal status`"
    ))
}

/// The warning for an update that will wait for a node that is too old.
pub fn update_warning(state: &State, service: &Service) -> Option<String> {
    let hosts = names(state.nodes.values().filter(|node| node.is_alive()))?;
    let stale = StaleNodes::of(state);
    let is_held = |task| {
        stale.holds_update(state, service, task).is_some_and(|reason| reason.ends_with(TOO_OLD))
    };
    live_tasks(state, &service.id).any(is_held).then(|| {
        format!("an update replaces no task of this service until you upgrade {hosts}: see `shoal status`")
    })
}

fn live_tasks<'a>(state: &'a State, service: &'a str) -> impl Iterator<Item = &'a Task> {
    let tasks = state.tasks_of_service(service);
    tasks.filter(|task| task.is_wanted() && !task.status.state.is_terminal())
}

/// The warning for a new ban.
pub fn ban_warning(state: &State) -> Option<String> {
    let hosts = names(state.nodes.values().filter(|node| node.is_alive()))?;
    Some(format!("this ban has no effect on {hosts} until you upgrade there: see `shoal status`"))
}

/// The host names of the nodes that are too old, if there are any.
fn names<'a>(nodes: impl Iterator<Item = &'a Node>) -> Option<String> {
    let mut names = Vec::from_iter(nodes.filter(|node| is_too_old(node)).map(Node::hostname));
    names.sort_unstable();
    names.dedup();
    (!names.is_empty()).then(|| list(&names))
}

#[cfg(test)]
mod tests;

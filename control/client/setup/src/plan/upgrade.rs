//! The rules of a rolling upgrade.
use super::{
    cluster::{Node, Role, versions},
    facts::Facts,
    text,
    version::Version,
};
use crate::Problem;
use serde_json::Value;
use shoal_model::{Fault, Finding};

/// Whether a node needs the package with the `target` version. A downgrade is an error.
pub(crate) fn is_needed(host: &Facts, node: &Node, target: &Version) -> Result<bool, Problem> {
    let Some(installed) = host.packaged.as_ref().or(host.binary.as_ref()) else {
        return Ok(true);
    };
    if installed.compare(target).is_gt() {
        let installed = installed.to_string();
        return Err(Problem::Downgrade { installed, package: target.to_string() });
    }
    Ok(host.is_unfinished || !installed.is_same_build(target) || node.version != host.binary)
}

/// Checks that `target` skips no release, on this host or on any node. The cluster may not know what
/// the host has, for example after a downgrade whose daemon has never had a session.
pub(crate) fn check_step(host: &Facts, nodes: &[Node], target: &Version) -> Result<(), Problem> {
    let mut in_use = versions(nodes);
    in_use.extend(host.binary.clone());
    target.check_compatible(&in_use)
}

/// Followers go before the leader, so that the cluster needs only one election. Workers go last.
pub(crate) fn position(node: &Node) -> u8 {
    match node.role {
        Role::Manager => u8::from(node.is_leader),
        Role::Worker => 2,
    }
}

/// Checks that the quorum survives a restart of `node`. With one or two healthy managers a pause
/// is unavoidable, so it is allowed.
pub(crate) fn check_quorum(nodes: &[Node], node: &Node) -> Result<(), Problem> {
    let others = nodes.iter().filter(|other| other.role == Role::Manager && other.id != node.id);
    let (up, down): (Vec<&Node>, Vec<&Node>) = others.partition(|other| other.is_up);
    if node.role == Role::Worker || down.is_empty() || up.len() > down.len() + 1 {
        return Ok(());
    }
    let names: Vec<&str> = down.iter().map(|other| other.name.as_str()).collect();
    Err(Problem::Quorum(names.join(", ")))
}

/// Describes the nodes that run neither one of the `current` versions nor a newer one.
pub(crate) fn outdated(nodes: &[Node], current: &[Version]) -> Vec<String> {
    let describe = |node: &Node| match &node.version {
        Some(own) if current.iter().any(|it| own.is_same_build(it) || own.compare(it).is_gt()) => {
            None
        }
        Some(own) => Some(format!("{} ({own})", node.name)),
        None => Some(format!("{} (unknown version)", node.name)),
    };
    nodes.iter().filter_map(describe).collect()
}

#[derive(Clone, Debug)]
pub(crate) struct Service {
    name: String,
    running: u64,
    desired: u64,
}

impl Service {
    /// Parses the response of `/services?status=true`. Jobs are omitted, because their tasks end.
    pub(crate) fn parse_list(services: &Value) -> Vec<Service> {
        let lasting = services.as_array().into_iter().flatten().filter(|service| {
            let mode = &service["Spec"]["Mode"];
            mode["ReplicatedJob"].is_null() && mode["GlobalJob"].is_null()
        });
        let parsed = lasting.map(|service| Service {
            name: text(service, "/Spec/Name").to_owned(),
            running: service["ServiceStatus"]["RunningTasks"].as_u64().unwrap_or_default(),
            desired: service["ServiceStatus"]["DesiredTasks"].as_u64().unwrap_or_default(),
        });
        parsed.collect()
    }
}

/// The cluster's health at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Health {
    pub(crate) nodes: Vec<Node>,
    pub(crate) services: Vec<Service>,
    pub(crate) findings: Vec<Finding>,
}

impl Health {
    /// Describes the first problem that `tolerated` does not have.
    pub(crate) fn regression(&self, tolerated: &Health) -> Option<String> {
        // A worker that is too old cannot become ready before its own upgrade.
        for node in self.nodes.iter().filter(|node| !node.is_up && !self.is_refused(node)) {
            if !tolerated.nodes.iter().any(|old| old.id == node.id && !old.is_up) {
                return Some(format!("node {} is not ready", node.name));
            }
        }
        for Service { name, running, desired } in &self.services {
            let old = tolerated.services.iter().find(|old| old.name == *name);
            let missing = old.map_or(0, |old| old.desired.saturating_sub(old.running));
            if desired.saturating_sub(*running) > missing {
                return Some(format!("service {name} runs {running} of {desired} tasks"));
            }
        }
        // These faults mean that a part of Shoal did not start, although its node is ready.
        let faults = [Fault::DataPlaneFailed, Fault::ManagerFailed, Fault::ProxyDown];
        let new = self.findings.iter().find(|new| {
            let is_same = |old: &Finding| old.fault == new.fault && old.object == new.object;
            faults.contains(&new.fault) && !tolerated.findings.iter().any(is_same)
        });
        new.map(|finding| format!("{}: {}", finding.object, finding.what))
    }

    fn is_refused(&self, node: &Node) -> bool {
        let object = format!("node {}", node.name);
        let has = |fault| self.findings.iter().any(|f| f.fault == fault && f.object == object);
        node.role == Role::Worker && has(Fault::NodeTooOld) && !has(Fault::NodeDown)
    }
}

//! What the nodes report of themselves.
use super::{HealthReports, finding, paths, plural, unanswering::is_frozen};
use shoal_model::{
    Fault, Finding, NearlyFullDisk, Node, NodeHealth, NodeState, Severity, State, Task, Timestamp,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Largest acceptable difference between clocks, seconds. Beyond it certificates and logs suffer.
pub(super) const MAX_CLOCK_OFFSET: i64 = 5;

pub(super) fn findings(state: &State, health: &HealthReports, now: Timestamp) -> Vec<Finding> {
    let ready = health.iter().filter_map(|(id, health)| {
        let node = state.nodes.get(id).filter(|node| node.status.state == NodeState::Ready)?;
        Some((node, health.as_ref()))
    });
    let ready: Vec<_> = ready.collect();
    let mut found = Vec::new();
    for (node, health) in &ready {
        found.extend(of_node(node.hostname(), health, now));
        found.extend(super::ports::kept(state, node.hostname(), &health.kept_ports));
        found.extend(super::ports::hiding(state, node.hostname(), &health.hidden_servers));
        for writer in health.second_writers.iter().take(NodeHealth::MAX_ENTRIES) {
            found.extend(super::second_writers::container(state, node.hostname(), writer));
        }
    }
    let clocks = ready.iter().map(|(node, health)| (node.hostname(), *health)).collect();
    let is_leader_behind =
        state.cluster.iter().any(|cluster| cluster.meta.created.is_far_after(now));
    found.extend(wrong_clocks(clocks, is_leader_behind));
    let root_ends = ready.iter().filter_map(|(_, health)| health.root_ends).min();
    found.extend(root_ends.map(|end| root_certificate(end, now)));
    found.extend(super::overload::findings(&ready, now));
    found.extend(paths::findings(state, &ready));
    found.extend(ejected(state, health, &ready));
    found
}

/// Findings that need no comparison with other nodes.
pub(super) fn of_node(name: &str, health: &NodeHealth, now: Timestamp) -> Vec<Finding> {
    let object = format!("node {name}");
    let mut found: Vec<Finding> =
        health.disks.iter().map(|disk| nearly_full(&object, name, disk)).collect();
    found.extend(super::scrapes::findings(name, health));
    found.extend(super::repairs::findings(&object, health));
    found.extend(super::oom_kills::findings(name, health));
    found.extend(super::firewall::findings(name, &health.firewall));
    found.extend(health.xdp.iter().map(|problem| super::xdp::not_native(name, problem)));
    found.extend(health.plain.iter().flat_map(|plain| super::plain::findings(&object, plain)));
    found.extend(
        health.api_certificate_ends.map(|end| super::access::api_certificate(&object, end, now)),
    );
    if let Some(end) = health.certificate_ends {
        let (severity, what) = match now < end {
            true => (
                Severity::Warning,
                format!(
                    "the node's certificate expires in {} and was not renewed",
                    span(end.since(now))
                ),
            ),
            false => (
                Severity::Critical,
                format!(
                    "the node's certificate has expired, unless the clock is wrong: it shows {}",
                    crate::utc(now)
                ),
            ),
        };
        let remedy = format!(
            "make sure the node can reach a manager at port 2377/tcp; its daemon's log says why \
             the renewal fails; as a last resort let {name} leave the swarm and join again"
        );
        found.push(finding(severity, Fault::CertificateExpires, &object, what, remedy));
    }
    if !health.data_plane_error.is_empty() {
        let what = format!(
            "the node cannot apply its table of services and networks: {}",
            health.data_plane_error
        );
        let remedy = "see the daemon's log, then restart the daemon; containers keep running";
        let failed = finding(Severity::Critical, Fault::DataPlaneFailed, &object, what, remedy);
        found.push(Finding { since: health.data_plane_failed_since, ..failed });
    }
    if !health.requests_error.is_empty() {
        let what = format!(
            "the node balances connections to HTTP ports and not their requests, and callers that \
             a policy limits to methods or paths are refused: {}",
            health.requests_error
        );
        let remedy = "see the daemon's log, and mesh.log in its run-time directory";
        found.push(finding(Severity::Warning, Fault::RequestsUnbalanced, &object, what, remedy));
    }
    found
}

pub(super) fn nearly_full(object: &str, name: &str, disk: &NearlyFullDisk) -> Finding {
    let NearlyFullDisk { path, used_percent, full, hours_left, since } = disk;
    let soon = hours_left
        .map(|hours| format!(", and at this rate full within {hours} h"))
        .unwrap_or_default();
    let (severity, what) = match full {
        true => (Severity::Critical, format!("the disk with {path} is full")),
        false => {
            (Severity::Warning, format!("the disk with {path} is {used_percent} % full{soon}"))
        }
    };
    let remedy = format!(
        "remove what is not in use on {name} (`shoal system prune`, old logs), or enlarge the disk"
    );
    let found = finding(severity, Fault::DiskFull, object, what, remedy);
    Finding { since: Some(*since), ..found }
}

/// Clocks are compared with the middle one, because the leader's own may be wrong. Of two middle
/// ones, the one nearer to the leader's counts, unless that shows a time before the cluster existed.
fn wrong_clocks(nodes: Vec<(&str, &NodeHealth)>, is_leader_behind: bool) -> Vec<Finding> {
    let mut offsets: Vec<i64> = nodes.iter().map(|(_, h)| h.clock_ahead_seconds).collect();
    offsets.sort_unstable();
    let (Some(low), Some(high)) = (
        offsets.get(offsets.len().saturating_sub(1) / 2).copied(),
        offsets.get(offsets.len() / 2).copied(),
    ) else {
        return Vec::new();
    };
    let middle = if low.abs() <= high.abs() && !is_leader_behind { low } else { high };
    let first = nodes.iter().filter_map(|(_, health)| health.clock_wrong_since).min();
    let wrong = nodes.iter().filter_map(|(name, health)| {
        let ahead = health.clock_ahead_seconds - middle;
        (ahead.abs() >= MAX_CLOCK_OFFSET).then(|| {
            let found = wrong_clock(name, ahead, "the other nodes'");
            Finding { since: health.clock_wrong_since.or(first), ..found }
        })
    });
    wrong.collect()
}

/// The clock of a node is ahead, or behind if `ahead` is negative.
pub(super) fn wrong_clock(name: &str, ahead: i64, of: &str) -> Finding {
    let direction = if ahead > 0 { "ahead of" } else { "behind" };
    let difference = span(Duration::from_secs(ahead.unsigned_abs()));
    let what = format!("the node's clock is {difference} {direction} {of}");
    let remedy = format!(
        "run a time service on {name}, for example systemd-timesyncd or chrony; certificates and \
         logs need the right time"
    );
    finding(Severity::Warning, Fault::ClockWrong, &format!("node {name}"), what, remedy)
}

fn root_certificate(end: Timestamp, now: Timestamp) -> Finding {
    let (severity, what) = match now < end {
        true => (
            Severity::Warning,
            format!("the cluster's root certificate expires in {}", span(end.since(now))),
        ),
        false => (Severity::Critical, "the cluster's root certificate has expired".to_owned()),
    };
    let remedy = "replace it while all nodes are up: `shoal swarm ca --rotate`";
    finding(severity, Fault::CertificateExpires, "cluster", what, remedy)
}

/// Whether it is the task's own fault if this node gets no answer from it. It is not if one of their
/// nodes is down, overloaded or damaged, or if the path between them has a problem.
pub(super) fn is_to_blame(state: &State, reports: &HealthReports, task: &Task, by: &Node) -> bool {
    let Some(own) = task.occupied_node().and_then(|id| state.nodes.get(id)) else { return false };
    let reaches = |from: &Node, to: &Node| {
        let mut faulty = reports.get(&from.id).into_iter().flat_map(|health| &health.paths);
        from.status.state == NodeState::Ready
            && reports.get(&from.id).is_none_or(|health| !health.explains_failures())
            && !faulty.any(|path| {
                !path.has_detour && Some(&path.public_key) == to.overlay.public_key.as_ref()
            })
    };
    reaches(by, own) && reaches(own, by)
}

/// Tasks that nodes eject again and again.
fn ejected(state: &State, reports: &HealthReports, ready: &[(&Node, &NodeHealth)]) -> Vec<Finding> {
    /// Reports of one task.
    struct Ejections {
        times: u64,
        since: Timestamp,
        by: BTreeSet<String>,
    }
    let mut tasks: BTreeMap<&str, Ejections> = BTreeMap::new();
    for (node, health) in ready {
        for ejected in &health.ejected {
            let task = state.tasks.get(&ejected.task);
            let has_own_finding = |task: &Task| {
                is_frozen(reports, task)
                    || super::traffic::is_avoided(reports, &task.id)
                    || health
                        .failing_ports
                        .iter()
                        .any(|port| port.service == task.service_id.as_str())
            };
            if !task.is_some_and(|task| {
                is_to_blame(state, reports, task, node) && !has_own_finding(task)
            }) {
                continue;
            }
            let fresh = || Ejections { times: 0, since: ejected.since, by: BTreeSet::new() };
            let task = tasks.entry(&ejected.task).or_insert_with(fresh);
            task.times += ejected.times;
            task.since = task.since.min(ejected.since);
            task.by.insert(node.hostname().to_owned());
        }
    }
    let found = tasks.into_iter().filter_map(|(id, ejections)| {
        let task = state.tasks.get(id)?;
        let service = state.services.get(&task.service_id)?.name();
        let what = format!(
            "task {} refuses connections or does not respond: {} avoided it {}",
            task.name,
            plural(ejections.by.len(), "node"),
            plural(usize::try_from(ejections.times).unwrap_or(usize::MAX), "time"),
        );
        let node = ejections.by.first()?;
        let has_check = task.spec.container_spec.as_ref().is_some_and(|c| c.health_check.is_some());
        let check = if has_check { "" } else { "; give it a health check, if its image has none" };
        let remedy = format!(
            "see `shoal service logs {service}` and the load of its node; `shoal lb inspect \
             {service}` on {node} counts what failed{check}"
        );
        let object = format!("service {service}");
        let found = finding(Severity::Warning, Fault::BackendEjected, &object, what, remedy);
        Some(Finding { since: Some(ejections.since), ..found })
    });
    found.collect()
}

/// A time span in its largest unit: `3 days`, `1 hour`.
pub(super) fn span(span: Duration) -> String {
    let seconds = span.as_secs();
    let units = [(86_400, "day"), (3_600, "hour"), (60, "minute"), (1, "second")];
    let (size, unit) = units.into_iter().find(|(size, _)| seconds >= *size).unwrap_or(units[3]);
    plural(usize::try_from(seconds / size).unwrap_or(usize::MAX), unit)
}

//! Finds what is wrong with the cluster, and explains what a service waits for, from the cluster's
//! state and what the nodes report of themselves. For operators: nothing else depends on it.
//!
//! | module | findings about |
//! |---|---|
//! | `nodes` | nodes that are down, paused or drained; managers |
//! | `clones` | hosts that run as the same node |
//! | `access` | tokens and API certificates that expire |
//! | `versions` | nodes of different versions |
//! | `reports` | disks, clocks, certificates, paths and ejected tasks, which only the nodes know |
//! | `repairs` | what a node has repaired on its host, or cannot repair |
//! | `leader_clock` | a leader's clock that contradicts the state |
//! | `unanswering` | running tasks that are frozen, and ports at which no task accepts connections |
//! | `traffic` | tasks that nodes avoid, services whose clients give up, replicas without work |
//! | `far_calls` | callers at another site than their callees |
//! | `checks` | readiness checks that no task or too many tasks pass, or that do not work |
//! | `requests` | routes and services whose requests all fail |
//! | `shedding` | services whose requests the proxies reject for overload |
//! | `returns` | nothing: it removes from the reports what a node's absence has caused |
//! | `oom_kills` | running containers whose processes are killed for lack of memory |
//! | `overload` | nodes that lack CPU time or bandwidth |
//! | `paths` | which node is to blame when several paths have a problem |
//! | `services` | services whose tasks do not run, and updates that have failed |
//! | `schedules` | scheduled jobs whose runs fail or are left out |
//! | `scrapes` | tasks whose metrics cannot be scraped |
//! | `labels` | labels that are unknown or misplaced |
//! | `fixed_addresses` | services that do not have their fixed addresses |
//! | `names` | names that lead to services of several stacks |
//! | `ports` | published ports that a node uses itself |
//! | `overlaps` | networks with addresses that the hosts use |
//! | `volumes` | tasks that wait for a volume, or run on another copy of it |
//! | `second_writers` | orphans and containers that write a task's data |
//! | `own_node` | a node that cannot ask a manager |
//! | `host` | a host that is to become a node |
//! | `explanation` | one service |

mod access;
mod binds;
mod checks;
mod clones;
mod explanation;
mod far_calls;
mod firewall;
mod fixed_addresses;
mod host;
mod labels;
mod leader_clock;
mod names;
pub(crate) mod nodes;
mod oom_kills;
mod overlaps;
mod overload;
mod own_copies;
mod own_node;
mod paths;
mod plain;
mod policies;
mod ports;
mod repairs;
mod reports;
mod requests;
mod returns;
mod schedules;
mod scrapes;
mod second_writers;
mod services;
mod shedding;
#[cfg(test)]
mod tests;
mod traffic;
mod unanswering;
mod versions;
mod volumes;
mod xdp;

pub use clones::Clones;
pub use explanation::explain_service;
pub use host::{DockerPresence, HostFacts, ManagerProbe, WslNetwork, check_host};
pub use leader_clock::LeaderClock;
pub use nodes::NODE_LEFT;
pub use own_copies::{OwnCopies, OwnStandby};
pub use own_node::{
    ManagerContact, OwnMembership, OwnNode, node_status, quorum_lost, without_leader,
};
pub use requests::FailingRequests;
pub use returns::Returns;
pub use shedding::RejectedRequests;
pub use versions::versions_in_use;

use crate::volumes::{Volumes, other_stacks};
use shoal_model::{
    ClusterCounts, ClusterStatus, Fault, Finding, NodeHealth, NodeState, Role, ServiceTaskCounts,
    Severity, State, Timestamp,
};
use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// What the nodes report of themselves, by node id.
pub type HealthReports = BTreeMap<String, Arc<NodeHealth>>;

/// The status of the whole cluster. Reads all services and their tasks once.
pub fn cluster_status(state: &State, health: &HealthReports, now: Timestamp) -> ClusterStatus {
    cluster_status_at(state, health, now, now)
}

/// The same where the state's time, `now`, may be ahead of the time of day.
pub fn cluster_status_at(
    state: &State,
    health: &HealthReports,
    now: Timestamp,
    wall: Timestamp,
) -> ClusterStatus {
    let mut findings = reports::findings(state, health, wall);
    findings.extend(access::tokens(state, wall));
    findings.extend(unanswering::findings(state, health, |_| true));
    findings.extend(traffic::findings(state, health, |_| true));
    findings.extend(far_calls::findings(state, |_| true));
    findings.extend(checks::findings(state, health, |_| true));
    findings.extend(ports::findings(state, |_| true));
    findings.extend(labels::findings(state));
    findings.extend(policies::findings(state));
    findings.extend(fixed_addresses::findings(state));
    findings.extend(names::findings(state));
    findings.extend(overlaps::findings(state));
    let comparisons = Cell::new(services::MAX_COMPARISONS);
    let volumes = Volumes::of(state);
    let (mut running_tasks, mut stopped) = (0, BTreeSet::new());
    for service in state.services.values() {
        let counts = ServiceTaskCounts::of(state, service);
        running_tasks += counts.running;
        findings.extend(crate::exits::findings(state, service));
        stopped.extend(services::is_stopped(service, counts).then_some(service.id.as_str()));
        findings.extend(services::findings(state, &volumes, service, counts, now, &comparisons));
    }
    findings.extend(nodes::findings(state, &stopped, now));
    findings.extend(volumes::failed_moves(state));
    findings.extend(binds::findings(state));
    findings.extend(second_writers::orphans(state));
    findings.extend(other_stacks::findings(state));
    findings.extend(volumes::disputes(state, &volumes));
    findings.extend(versions::findings(state));
    let count = |n: usize| u64::try_from(n).unwrap_or(u64::MAX);
    let ready = state.nodes.values().filter(|node| node.status.state == NodeState::Ready);
    let managers = state.nodes.values().filter(|node| node.role == Role::Manager);
    let counts = ClusterCounts {
        nodes: count(state.nodes.len()),
        ready_nodes: count(ready.count()),
        managers: count(managers.count()),
        services: count(state.services.len()),
        running_tasks,
    };
    let versions = versions_in_use(state);
    ClusterStatus { versions, ..ClusterStatus::new(wall, Some(counts), findings) }
}

/// A finding without a time.
pub(crate) fn finding(
    severity: Severity,
    fault: Fault,
    object: &str,
    what: String,
    remedy: impl Into<String>,
) -> Finding {
    let object = object.to_owned();
    Finding { severity, fault, object, what, since: None, remedy: remedy.into() }
}

/// `1 task`, `2 tasks`.
fn plural(count: usize, noun: &str) -> String {
    if count == 1 { format!("1 {noun}") } else { format!("{count} {noun}s") }
}

/// `a, b and 3 more`.
pub(crate) fn list(names: &[&str]) -> String {
    const MAX_NAMES: usize = 5;
    let shown = names.iter().take(MAX_NAMES).copied().collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(MAX_NAMES) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

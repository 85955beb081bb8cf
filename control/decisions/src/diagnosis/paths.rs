//! Problems of the paths between nodes. Both ends of a path report the same problem, and a node
//! that has one on all its paths is reported once instead of each path.
use super::{finding, plural};
use shoal_model::{
    Fault, FaultyPath, Finding, Node, NodeHealth, PathFault, Severity, State, Timestamp,
};
use std::collections::{BTreeMap, BTreeSet};

/// Bytes that the tunnel adds to a packet: IPv6, UDP and WireGuard headers, and the tag.
const OVERHEAD: u16 = 80;
/// Nodes, and single paths, that get a finding of their own for one kind of problem. The remaining
/// paths share one.
const MAX_SEPARATE: usize = 5;

/// Paths with the same kind of problem, by the ids of their nodes in order.
type Paths<'a> = BTreeMap<(&'a str, &'a str), Report<'a>>;

/// The earlier report of a path's two ends.
struct Report<'a> {
    path: &'a FaultyPath,
    since: Timestamp,
}

/// `ready`: the nodes that are up, by id.
pub(super) fn findings(state: &State, ready: &[(&Node, &NodeHealth)]) -> Vec<Finding> {
    let mut by_fault: BTreeMap<Fault, Paths<'_>> = BTreeMap::new();
    let mut over_tls = Paths::new();
    let mut relayed = Paths::new();
    for (node, health) in ready {
        for path in &health.paths {
            // A node that is down is reported as such.
            let other = state.nodes_with_key(&path.public_key).next();
            let place = |id| ready.binary_search_by_key(&id, |(node, _)| node.id.as_str()).ok();
            let Some((other, other_health)) = other.and_then(place).map(|place| ready[place])
            else {
                continue;
            };
            // So is one that is overloaded, or that cannot restore its data plane.
            if other_health.overload.is_some() || !other_health.unrepaired.is_empty() {
                continue;
            }
            let (a, b) = (node.id.as_str(), other.id.as_str());
            let paths = if path.is_relayed {
                &mut relayed
            } else if path.has_detour {
                &mut over_tls
            } else {
                by_fault.entry(fault_of(path.fault)).or_default()
            };
            let report =
                paths.entry((a.min(b), a.max(b))).or_insert(Report { path, since: path.since });
            report.since = report.since.min(path.since);
        }
    }
    let found = by_fault.into_iter().flat_map(|(fault, paths)| blame(state, fault, paths));
    let detours = [over_tls, relayed].map(|paths| blame(state, Fault::PortBlocked, paths));
    found.chain(detours.into_iter().flatten()).collect()
}

/// The findings of the node `name`, which knows only its own paths.
pub(super) fn of_own_node(name: &str, paths: &[FaultyPath]) -> Vec<Finding> {
    let mut by_kind: BTreeMap<_, Vec<&FaultyPath>> = BTreeMap::new();
    for path in paths {
        let kind = (fault_of(path.fault), path.has_detour, path.is_relayed);
        by_kind.entry(kind).or_default().push(path);
    }
    let report = |path: &FaultyPath, object: String, between: &str| {
        let (what, remedy) = describe(path, between, name);
        let found = finding(severity_of(path), fault_of(path.fault), &object, what, remedy);
        Finding { since: Some(path.since), ..found }
    };
    let mut found = Vec::new();
    for similar in by_kind.into_values() {
        if similar.len() > MAX_SEPARATE {
            // The node's report has only the first paths.
            let between = format!("between it and at least {} other nodes", similar.len());
            let oldest = similar.into_iter().min_by_key(|path| path.since);
            found.extend(oldest.map(|path| report(path, format!("node {name}"), &between)));
        } else {
            for path in similar {
                found.push(report(path, format!("nodes {name} and {}", path.node), "between them"));
            }
        }
    }
    found
}

/// A path with a detour works, and the operator may be unable to change the firewall.
fn severity_of(path: &FaultyPath) -> Severity {
    if path.has_detour { Severity::Notice } else { Severity::Warning }
}

fn fault_of(fault: PathFault) -> Fault {
    match fault {
        PathFault::Blocked => Fault::PortBlocked,
        PathFault::Mtu(_) => Fault::SmallMtu,
        PathFault::Loss(_) => Fault::PacketLoss,
    }
}

/// Reports the node with most of the paths, then the one with most of the rest, and paths that have
/// no node in common one by one.
fn blame(state: &State, fault: Fault, mut paths: Paths<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    for _ in 0..MAX_SEPARATE {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for &(a, b) in paths.keys() {
            *counts.entry(a).or_default() += 1;
            *counts.entry(b).or_default() += 1;
        }
        let most = counts.into_iter().max_by_key(|(_, count)| *count);
        let Some((id, _)) = most.filter(|(_, count)| *count > 1) else { break };
        let (own, others): (Paths<'_>, Paths<'_>) =
            paths.into_iter().partition(|((a, b), _)| *a == id || *b == id);
        paths = others;
        found.extend(node_finding(state, fault, id, &own));
    }
    if paths.len() > MAX_SEPARATE {
        found.extend(cluster_finding(fault, &paths));
        return found;
    }
    let single = paths.iter().filter_map(|((a, b), report)| {
        let (a, b) = (state.nodes.get(*a)?.hostname(), state.nodes.get(*b)?.hostname());
        let object = format!("nodes {a} and {b}");
        let (what, remedy) = describe(report.path, "between them", a);
        let found = finding(severity_of(report.path), fault, &object, what, remedy);
        Some(Finding { since: Some(report.since), ..found })
    });
    found.extend(single);
    found
}

fn cluster_finding(fault: Fault, paths: &Paths<'_>) -> Option<Finding> {
    let nodes: BTreeSet<&str> = paths.keys().flat_map(|&(a, b)| [a, b]).collect();
    let path = paths.values().next()?.path;
    let (what, remedy) = describe(path, &format!("between {} nodes", nodes.len()), &path.node);
    let since = paths.values().map(|report| report.since).min();
    Some(Finding { since, ..finding(severity_of(path), fault, "cluster", what, remedy) })
}

fn node_finding(state: &State, fault: Fault, id: &str, paths: &Paths<'_>) -> Option<Finding> {
    let name = state.nodes.get(id)?.hostname();
    let others = format!("between it and {}", plural(paths.len(), "other node"));
    let path = paths.values().next()?.path;
    let (what, remedy) = describe(path, &others, name);
    let since = paths.values().map(|report| report.since).min();
    let found = finding(severity_of(path), fault, &format!("node {name}"), what, remedy);
    Some(Finding { since, ..found })
}

/// What is wrong with a path, and what to do. `between` names the path, `node` one of its ends.
fn describe(path: &FaultyPath, between: &str, node: &str) -> (String, String) {
    let check = format!("`shoal overlay check` on {node} tests it");
    match path.fault {
        PathFault::Blocked => {
            let port = path.endpoint.map_or("the overlay's port".to_owned(), |endpoint| {
                format!("port {}/udp", endpoint.port())
            });
            let effect = if path.is_relayed {
                "pass through a relay, which is slower, because direct ones get no response"
            } else if path.has_detour {
                "use TLS, which is slower, because UDP is blocked"
            } else {
                "get no response"
            };
            (
                format!("overlay packets {between} {effect}"),
                format!("open {port} in the firewalls {between}, in both directions; {check}"),
            )
        }
        PathFault::Mtu(0) => (
            format!("only small packets pass {between}"),
            format!(
                "allow large packets on all links {between}, or give them the same MTU; {check}"
            ),
        ),
        PathFault::Mtu(mtu) => (
            format!("the path MTU of the overlay {between} is only {mtu} bytes"),
            format!(
                "give all links {between} the same MTU, or the uplinks of all nodes one of {}; \
                 {check}",
                mtu.saturating_add(OVERHEAD)
            ),
        ),
        PathFault::Loss(percent) => (
            format!("{percent} % of the packets {between} are lost"),
            format!("look for overloaded or damaged links {between}; {check}"),
        ),
    }
}

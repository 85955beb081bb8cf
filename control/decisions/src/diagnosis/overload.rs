//! Nodes that lack CPU time or bandwidth. Their paths look blocked or lossy, so this finding
//! replaces the findings about those paths.
use super::{finding, list};
use shoal_model::{Fault, Finding, Node, NodeHealth, Overload, Severity, Timestamp};
use std::{collections::BTreeSet, time::Duration};

/// A shorter overload is reported only if paths fail. A deployment or a build may cause one.
const TOLERANCE: Duration = Duration::from_secs(30);
/// More nodes than this have a common cause, and share one finding.
const MAX_SEPARATE: usize = 3;

const EFFECT: &str = "overlay packets are late or lost";
const REMEDY: &str = "look for a lack of CPU time, memory or bandwidth; `shoal stats --no-stream` \
    shows what a node's containers use";

pub(super) fn findings(ready: &[(&Node, &NodeHealth)], now: Timestamp) -> Vec<Finding> {
    let faulty_paths = ready.iter().flat_map(|(_, health)| &health.paths);
    let accused: BTreeSet<&String> = faulty_paths.map(|path| &path.public_key).collect();
    let mut names = Vec::new();
    let mut found = Vec::new();
    for (node, health) in ready {
        let Some(mut overload) = health.overload else { continue };
        overload.has_faulty_paths |=
            node.overlay.public_key.iter().any(|key| accused.contains(key));
        if let Some(finding) = of_node(node.hostname(), overload, now) {
            names.push(node.hostname());
            found.push(finding);
        }
    }
    if found.len() <= MAX_SEPARATE {
        return found;
    }
    names.sort_unstable();
    let what = format!("{} nodes are overloaded ({}): {EFFECT}", names.len(), list(&names));
    let since = found.iter().filter_map(|finding| finding.since).min();
    let common = finding(Severity::Warning, Fault::NodeOverloaded, "cluster", what, REMEDY);
    vec![Finding { since, ..common }]
}

pub(super) fn of_node(name: &str, overload: Overload, now: Timestamp) -> Option<Finding> {
    if !overload.has_faulty_paths && now.since(overload.since) < TOLERANCE {
        return None;
    }
    let object = format!("node {name}");
    let what = format!("the node is overloaded: {EFFECT}");
    let found = finding(Severity::Warning, Fault::NodeOverloaded, &object, what, REMEDY);
    Some(Finding { since: Some(overload.since), ..found })
}

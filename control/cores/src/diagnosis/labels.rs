//! Stored labels that have no effect.
use super::{finding, list};
use shoal_labels::{Labels, Place, Problem, Weight, check};
use shoal_model::{Fault, Finding, Severity, State, borrowed_labels, label_problems};

pub(super) fn findings(state: &State) -> Vec<Finding> {
    let services = state.services.values();
    let mut findings = Vec::from_iter(
        services.filter_map(|one| worst("service", one.name(), &label_problems(&one.spec))),
    );
    let mut add = |kind: &str, name: &str, place: Place, labels: Labels<'_>| {
        findings.extend(worst(kind, name, &check(place, &labels)));
    };
    for node in state.nodes.values() {
        add("node", node.hostname(), Place::Node, borrowed_labels(Some(&node.labels)));
    }
    for one in state.networks.values() {
        add("network", one.name(), Place::Network, borrowed_labels(one.spec.labels.as_ref()));
    }
    for one in state.secrets.values() {
        add("secret", &one.name, Place::Secret, borrowed_labels(Some(&one.labels)));
    }
    for one in state.configs.values() {
        add("config", &one.name, Place::Config, borrowed_labels(Some(&one.labels)));
    }
    if let Some(cluster) = &state.cluster {
        add("cluster", "", Place::Cluster, borrowed_labels(cluster.spec.labels.as_ref()));
    }
    findings
}

/// One finding for an object: its worst problem, and the names of the other labels.
fn worst(kind: &str, name: &str, problems: &[Problem]) -> Option<Finding> {
    let (first, others) = problems.split_first()?;
    let (severity, fault) = match first.weight {
        Weight::Guard => (Severity::Warning, Fault::GuardIgnored),
        Weight::Mistake => (Severity::Warning, Fault::LabelIgnored),
        Weight::Doubt => (Severity::Notice, Fault::LabelIgnored),
    };
    let others = Vec::from_iter(others.iter().map(Problem::shown_label));
    let what = match list(&Vec::from_iter(others.iter().map(String::as_str))) {
        none if none.is_empty() => first.what.clone(),
        others => format!("{}; also check {others}", first.what),
    };
    Some(finding(severity, fault, format!("{kind} {name}").trim_end(), what, &first.remedy))
}

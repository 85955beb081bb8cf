//! Stored labels that have no effect.
use super::{finding, list};
use crate::traffic::ignored_labels;
use shoal_labels::{ALLOW_FROM, ALLOW_TO, Labels, Place, Problem, WATCH, Watch, Weight, check};
use shoal_model::{Fault, Finding, Service, Severity, State, borrowed_labels, label_problems};

pub(super) fn findings(state: &State) -> Vec<Finding> {
    let mut findings = Vec::new();
    for service in state.services.values() {
        findings.extend(worst("service", service.name(), &label_problems(&service.spec)));
        for ignored in ignored_labels(state, &service.spec) {
            findings.extend(worst("service", service.name(), &[ignored]));
        }
    }
    findings.extend(state.services.values().filter_map(suspended));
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

/// A list that a watch keeps out of force, which is easily forgotten.
fn suspended(service: &Service) -> Option<Finding> {
    let labels = service.spec.labels.as_ref()?;
    let lists = match Watch::read(labels).ok()?? {
        Watch::All => &[ALLOW_FROM, ALLOW_TO][..],
        Watch::Egress => &[ALLOW_TO],
        Watch::Off => return None,
    };
    let lists = Vec::from_iter(lists.iter().copied().filter(|list| labels.contains_key(*list)));
    let what = format!("while the service is watched, {} blocks nothing", list(&lists));
    let (object, remedy) = (
        format!("service {}", service.name()),
        format!("remove {WATCH} when its lists are complete"),
    );
    (!lists.is_empty())
        .then(|| finding(Severity::Notice, Fault::GuardIgnored, &object, what, remedy))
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

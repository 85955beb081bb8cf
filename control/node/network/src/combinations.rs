//! Tries all pairs and triples of traffic features at every kind of frontend, in every state of the
//! tasks. It reads only what the kernel and the proxies are given.
mod scene;

use scene::{Feature, Outcome, Scene, Tasks};
use shoal_labels::{ALLOW_CLIENTS, DENY_CLIENTS, Effect, FrontendKind, TRAFFIC_LABELS};
use std::collections::{BTreeMap, BTreeSet};

fn declared(feature: Feature, kind: FrontendKind) -> Option<Effect> {
    let label = TRAFFIC_LABELS.iter().find(|label| Some(label.name) == feature.label())?;
    Some(label.effect(kind))
}

/// Up to three features, with those that they need.
fn combinations() -> BTreeSet<BTreeSet<Feature>> {
    let mut all = BTreeSet::new();
    for (first, a) in Feature::ALL.iter().enumerate() {
        for (second, b) in Feature::ALL.iter().enumerate().skip(first) {
            for c in &Feature::ALL[second..] {
                let chosen = [*a, *b, *c];
                let needed = chosen.iter().flat_map(|feature| feature.needs());
                all.insert(needed.chain(&chosen).copied().collect());
            }
        }
    }
    all
}

/// The combinations that the leader rejects.
fn is_rejected(features: &BTreeSet<Feature>, kind: FrontendKind) -> bool {
    let is_grouped = features.contains(&Feature::Group);
    features.iter().any(|feature| declared(*feature, kind) == Some(Effect::Rejected))
        || is_grouped && (features.contains(&Feature::Near) || features.contains(&Feature::Sleep))
}

#[test]
fn each_label_changes_exactly_the_frontends_that_it_declares() {
    let mut wrong = Vec::new();
    // The lists of clients have their own maps, outside these tables.
    let lists = [ALLOW_CLIENTS, DENY_CLIENTS];
    for label in TRAFFIC_LABELS.iter().filter(|label| !lists.contains(&label.name)) {
        let feature = Feature::ALL.into_iter().find(|one| one.label() == Some(label.name));
        let feature = feature.unwrap_or_else(|| panic!("{} needs a feature", label.name));
        let without: BTreeSet<Feature> = feature.needs().iter().copied().collect();
        let with: BTreeSet<Feature> = without.iter().copied().chain([feature]).collect();
        for kind in FrontendKind::ALL.into_iter().filter(|kind| !is_rejected(&with, *kind)) {
            let changes = Tasks::ALL.into_iter().any(|tasks| {
                let outcome = |features| Scene { features, kind, tasks }.outcome();
                outcome(&with) != outcome(&without)
            });
            if changes != (label.effect(kind) == Effect::Applies) {
                wrong.push(format!(
                    "{} at a {}: {:?}",
                    label.name,
                    kind.noun(),
                    label.effect(kind)
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "these declarations are not true: {wrong:#?}");
}

#[test]
fn no_feature_breaks_the_promise_of_another() {
    // The smallest case for each promise and kind.
    let mut broken: BTreeMap<String, BTreeSet<Feature>> = BTreeMap::new();
    for features in &combinations() {
        for kind in FrontendKind::ALL.into_iter().filter(|kind| !is_rejected(features, *kind)) {
            for tasks in Tasks::ALL {
                let scene = Scene { features, kind, tasks };
                let outcome = scene.outcome();
                for feature in features.iter().filter(|one| !is_kept(**one, &scene, &outcome)) {
                    let case = broken.entry(format!("{feature:?} at {kind:?}, {tasks:?}"));
                    let smallest = case.or_insert_with(|| features.clone());
                    if features.len() < smallest.len() {
                        smallest.clone_from(features);
                    }
                }
            }
        }
    }
    let lines = Vec::from_iter(broken.iter().map(|(what, case)| format!("{what}: {case:?}")));
    assert!(lines.is_empty(), "broken promises: {lines:#?}");
}

/// Whether the outcome has what the manual promises of a feature.
fn is_kept(feature: Feature, scene: &Scene<'_>, outcome: &Outcome) -> bool {
    use FrontendKind::{HostPort, PublishedPort, Route, SecondName, TaskAddress, Vip};
    let Scene { features, kind, tasks } = *scene;
    let has = |feature| features.contains(&feature);
    let reaches = |task: &str| outcome.tasks.contains(task);
    let is_for_outside = matches!(kind, PublishedPort | HostPort | Route);
    if feature == Feature::Policy {
        return outcome.is_guarded && !(is_for_outside && outcome.wakes);
    }
    if feature == Feature::Exit {
        return tasks == Tasks::None || scene.uses_exit();
    }
    if declared(feature, kind).is_some_and(|effect| effect != Effect::Applies)
        || is_for_outside && has(Feature::Policy)
    {
        return true;
    }
    let keeps_canary_out = has(Feature::CanaryPolicy) && matches!(kind, PublishedPort | Route)
        || has(Feature::CanaryClients) && kind == PublishedPort;
    let keeps_member_out = has(Feature::MemberPolicy) && kind == PublishedPort;
    match feature {
        Feature::Affinity => outcome.has_affinity,
        Feature::Wait => outcome.wait_seconds == 30,
        Feature::Check => {
            !tasks.withdrawn().iter().any(|task| reaches(task)) && !outcome.ends_connections
        }
        Feature::Single => matches!(kind, SecondName | TaskAddress) || outcome.tasks.len() <= 1,
        // Only a connection that finds no task waits, and only one that waits wakes the service.
        Feature::Sleep if tasks == Tasks::None && matches!(kind, Vip | PublishedPort) => {
            outcome.tasks.is_empty()
        }
        Feature::Canary if tasks == Tasks::Ready && !has(Feature::Single) && !keeps_canary_out => {
            reaches("canary") && outcome.is_same_at_all_members
        }
        Feature::CanaryPolicy | Feature::CanaryClients => !(keeps_canary_out && reaches("canary")),
        Feature::Group if tasks == Tasks::AllWithdrawn && !keeps_member_out => reaches("member"),
        Feature::MemberPolicy => !(keeps_member_out && reaches("member")),
        Feature::Near | Feature::PreferLocal if tasks == Tasks::Ready && !has(Feature::Single) => {
            let is_preferred = outcome.preferred.contains("local") || !reaches("far");
            is_preferred && reaches("local")
        }
        _ => true,
    }
}

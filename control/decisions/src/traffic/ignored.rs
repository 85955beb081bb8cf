//! Traffic labels that are accepted, but have no effect beside a service's other settings.
use crate::frontends::frontend_kinds;
use shoal_labels::{
    ALLOW_FROM, CANARY_OF, CHECK_SINGLE, Effect, FrontendKind, GROUP, Place, Problem,
    TRAFFIC_LABELS, Weight,
};
use shoal_model::{
    MAX_CANARIES, Service, ServiceOptions, SharedNetwork, State, docker::ServiceSpec, uses_vip,
};

/// The labels of a service that do less than they say.
pub fn ignored_labels(state: &State, spec: &ServiceSpec) -> Vec<Problem> {
    let Some(labels) = &spec.labels else { return Vec::new() };
    let mut problems = Vec::new();
    if !TRAFFIC_LABELS.iter().any(|label| labels.contains_key(label.name)) {
        return problems;
    }
    let options = ServiceOptions::of(spec);
    problems.extend(listed_sharers(state, &options));
    if options.canary.is_some() {
        problems.extend(canary(state, spec, &options));
    } else {
        problems.extend(without_frontend(spec));
    }
    if options.group().is_some() && frontend_kinds(spec).contains(&FrontendKind::Route) {
        let what = "does not apply to routes, which lead to this service's own tasks";
        let remedy = "use a published port to reach the whole group";
        problems.push(problem(Weight::Doubt, GROUP, what, remedy));
    }
    problems
}

fn problem(weight: Weight, label: &str, what: &str, remedy: &str) -> Problem {
    Problem {
        weight,
        label: label.to_owned(),
        place: Place::Service,
        what: format!("label {label} {what}"),
        remedy: remedy.to_owned(),
    }
}

fn named<'a>(state: &'a State, by: &ServiceOptions, name: &str) -> Option<&'a Service> {
    by.candidates(name).find_map(|full| state.service_named(&full))
}

/// Balancing labels that apply at none of the service's frontends. Access rules have their own
/// findings, and it is no mistake to set them before a port.
fn without_frontend(spec: &ServiceSpec) -> Vec<Problem> {
    let kinds = frontend_kinds(spec);
    let mut problems = Vec::new();
    for label in &TRAFFIC_LABELS {
        let value = spec.labels.as_ref().and_then(|labels| labels.get(label.name));
        let is_off = |value: &String| ["none", "false"].contains(&&*shoal_labels::word(value));
        let guards = shoal_labels::find(label.name).is_some_and(|row| row.guards);
        if value.is_none_or(is_off) || guards || label.name == GROUP {
            continue;
        }
        if kinds.iter().all(|kind| label.effect(*kind) != Effect::Applies)
            && let Some(&kind) = kinds.last()
            && let Effect::Exempt(reason) = label.effect(kind)
        {
            let what = format!("has no effect at a {}, because {reason}", kind.noun());
            let remedy = "give the service a VIP on an overlay network, or remove the label";
            problems.push(problem(Weight::Doubt, label.name, &what, remedy));
        }
    }
    problems
}

/// Packets from a shared namespace count as its owner's. Admitting the owner instead would allow
/// more than the policy says.
fn listed_sharers(state: &State, options: &ServiceOptions) -> Vec<Problem> {
    let listed = options.named().filter(|(label, _)| *label == ALLOW_FROM);
    let services: Vec<&Service> =
        listed.filter_map(|(_, name)| named(state, options, name)).collect();
    let mut problems = Vec::new();
    for service in &services {
        if let Some(SharedNetwork { owner, .. }) = SharedNetwork::of_service(&service.spec)
            && services.iter().all(|other| other.name() != owner)
        {
            let what =
                format!("does not admit {}, which uses the network of {owner}", service.name());
            let remedy = format!("list {owner}, which admits both");
            problems.push(problem(Weight::Mistake, ALLOW_FROM, &what, &remedy));
        }
    }
    problems
}

fn canary(state: &State, spec: &ServiceSpec, options: &ServiceOptions) -> Option<Problem> {
    let own = options.canary.as_ref()?;
    let main = named(state, options, &own.of)?;
    let name = main.name();
    let theirs = &state.service_config(&main.id).traffic;
    let kinds = frontend_kinds(&main.spec);
    let shares = TRAFFIC_LABELS.iter().find(|label| label.name == CANARY_OF)?;
    let has_other_clients = !options.clients.is_open() && options.clients != theirs.clients;
    let (what, remedy) = if is_single(state, theirs) {
        (format!("has no effect, because {name} has {CHECK_SINGLE}"), "remove one of the labels")
    } else if !kinds.is_empty() && kinds.iter().all(|kind| shares.effect(*kind) != Effect::Applies)
    {
        (format!("has no effect, because {name} has no VIP, port or route"), "give it a VIP")
    } else if kinds.contains(&FrontendKind::Vip) && !uses_vip(spec) {
        (format!("has no effect at the VIP of {name}"), "give the canary a VIP too, without dnsrr")
    } else if kinds.contains(&FrontendKind::PublishedPort) && has_other_clients {
        let what = format!("has no effect at the ports of {name}, which admit other clients");
        (what, "give both services the same lists of clients")
    } else if overfills_group(state, spec, own.weight, theirs) {
        let what = format!(
            "exceeds the {MAX_CANARIES} canaries or 100 % that the group of {name} can have"
        );
        (what, "remove a canary of the group, or lower the weights")
    } else {
        return None;
    };
    Some(problem(Weight::Doubt, CANARY_OF, &what, remedy))
}

/// In a group, the strictest member decides.
fn is_single(state: &State, options: &ServiceOptions) -> bool {
    if options.group().is_none() {
        return options.is_single();
    }
    let mut all = state.services.keys().map(|id| &state.service_config(id).traffic);
    all.any(|member| member.is_single() && member.is_grouped_with(options))
}

/// The limits hold for each member, but a group's VIPs have the canaries of all members.
fn overfills_group(state: &State, spec: &ServiceSpec, weight: u8, main: &ServiceOptions) -> bool {
    let others = state.services.values().filter(|other| other.spec.name != spec.name);
    let shares = others.filter_map(|other| {
        let options = &state.service_config(&other.id).traffic;
        let canary = options.canary.as_ref()?;
        let theirs = &state.service_config(&named(state, options, &canary.of)?.id).traffic;
        theirs.is_grouped_with(main).then_some(canary.weight)
    });
    let weights = Vec::from_iter(shares.chain([weight]).map(u32::from));
    weights.len() > MAX_CANARIES || weights.iter().sum::<u32>() > 100
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;
    use shoal_model::docker::EndpointSpecModeEnum::DNSRR;

    type Labels<'a> = &'a [(&'a str, &'a str)];

    fn add(world: &mut World, name: &str, labels: Labels<'_>, has_vip: bool) -> String {
        world.service(name, 1, &["app"], |spec| {
            let labels = labels.iter().map(|(name, value)| (name.to_string(), value.to_string()));
            spec.labels = Some(labels.collect());
            spec.endpoint_spec.get_or_insert_default().mode = (!has_vip).then_some(DNSRR);
        });
        let problems = ignored_labels(&world.state, &world.of(name).spec);
        problems.iter().map(Problem::to_string).collect()
    }

    fn world() -> World {
        let mut world = World::new();
        world.network("app", "10.0.1.0/24");
        world
    }

    #[test]
    fn dnsrr_gets_a_warning_for_balancing_labels_unless_a_route_applies_them() {
        for label in [("shoal.lb.affinity", "client-ip"), ("shoal.lb.prefer", "near")] {
            assert!(add(&mut world(), "web", &[label], false).contains("has no effect"));
            assert_eq!(add(&mut world(), "web", &[label], true), "");
            assert_eq!(add(&mut world(), "web", &[label, ("shoal.http.host", "a")], false), "");
        }
    }

    #[test]
    fn a_canary_is_told_why_it_gets_no_traffic() {
        let canary = ("shoal.lb.canary-of", "web");
        let single = [("shoal.lb.check", "tcp:1"), ("shoal.lb.check.single", "true")];
        let warning = |main: Labels<'_>, own: Labels<'_>, vips: [bool; 2]| {
            let mut world = world();
            add(&mut world, "web", main, vips[0]);
            add(&mut world, "next", own, vips[1])
        };
        assert_eq!(warning(&[], &[canary], [true, true]), "");
        assert!(warning(&single, &[canary], [true, true]).contains("check.single"));
        assert!(warning(&[], &[canary], [false, true]).contains("web has no VIP"));
        assert!(warning(&[], &[canary], [true, false]).contains("without dnsrr"));
    }

    #[test]
    fn a_policy_that_lists_a_sharer_without_its_owner_gets_a_warning() {
        let mut world = world();
        add(&mut world, "vpn", &[], true);
        world.service("app", 1, &[], |spec| {
            let template = spec.task_template.get_or_insert_default();
            let labels = [("shoal.network.of".to_owned(), "vpn".to_owned())];
            template.container_spec.get_or_insert_default().labels = Some(labels.into());
        });
        let policy = |list| [("shoal.policy.allow-from", list)];
        assert!(add(&mut world, "one", &policy("app"), true).contains("list vpn"));
        assert_eq!(add(&mut world, "two", &policy("app,vpn"), true), "");
    }
}

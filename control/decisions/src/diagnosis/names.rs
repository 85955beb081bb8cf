//! Names that lead a caller to services of several stacks, because its own stack has no such name.
use super::{finding, list};
use crate::{frontends, spec::network_of};
use shoal_model::{Fault, Finding, Severity, State, attachments, is_proxy, stack_in};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of findings. Further names show when these are fixed.
const MAX_FINDINGS: usize = 20;

/// The services with one name on one network: one for each stack. Services outside stacks count as
/// one stack, since they share an alias only on purpose.
type Owners<'a> = BTreeMap<Option<&'a str>, &'a str>;

/// What decides the answers for a caller.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct View<'a> {
    stack: Option<&'a str>,
    networks: BTreeSet<&'a str>,
}

pub(super) fn findings(state: &State) -> Vec<Finding> {
    let mut contested = names(state);
    contested.retain(|_, by_network| has_several_stacks(by_network.values()));
    if contested.is_empty() {
        return Vec::new();
    }
    let callers = callers(state);
    let found = contested.iter().filter_map(|(name, by_network)| {
        callers.iter().find_map(|(view, caller)| {
            let seen = || view.networks.iter().filter_map(|network| by_network.get(network));
            let has_own = view.stack.is_some() && seen().any(|all| all.contains_key(&view.stack));
            if has_own || !has_several_stacks(seen()) {
                return None;
            }
            let services = BTreeSet::from_iter(seen().flat_map(Owners::values).copied());
            let services = list(&Vec::from_iter(services));
            let what = format!("the name is ambiguous for {caller}, which can get any of {services}");
            let remedy = "call these services by their full names, or remove them from the networks \
                          that they do not need";
            // The caller may never use the name: a proxy sees the `web` of every stack.
            let object = format!("name {name}");
            Some(finding(Severity::Notice, Fault::NameAmbiguous, &object, what, remedy))
        })
    });
    found.take(MAX_FINDINGS).collect()
}

fn has_several_stacks<'a>(owners: impl Iterator<Item = &'a Owners<'a>>) -> bool {
    let mut stacks = owners.flat_map(Owners::keys);
    stacks.next().is_some_and(|first| stacks.any(|other| other != first))
}

/// The owners of each name and alias, by the ids of their networks.
fn names(state: &State) -> BTreeMap<String, BTreeMap<&str, Owners<'_>>> {
    let mut names: BTreeMap<String, BTreeMap<&str, Owners<'_>>> = BTreeMap::new();
    for service in state.services.values() {
        let stack = stack_in(service.spec.labels.as_ref());
        for frontend in frontends(state, &service.spec) {
            for name in frontend.names {
                // A stack's wildcard alias never reaches another stack.
                if stack.is_some() && name.starts_with("*.") {
                    continue;
                }
                // Nodes keep the full name of a stack's service for that stack.
                let owner = state.service_with_dns_name(&name);
                let owner = owner.and_then(|owner| stack_in(owner.spec.labels.as_ref()));
                if owner.is_some() && owner != stack {
                    continue;
                }
                let by_network = names.entry(name).or_default();
                by_network.entry(&frontend.network.id).or_default().insert(stack, service.name());
            }
        }
    }
    names
}

/// The name of one service or single container for each view.
fn callers(state: &State) -> BTreeMap<View<'_>, &str> {
    let containers = state.nodes.values().flat_map(|node| &node.attachments);
    let containers = containers.filter(|one| !is_proxy(&one.container)).map(|one| {
        let networks = one.networks.iter().map(|at| at.network_id.as_str()).collect();
        (View { stack: None, networks }, one.name.as_str())
    });
    let services = state.services.values().map(|service| {
        let networks = attachments(&service.spec).iter().filter_map(|at| network_of(state, at));
        let networks = networks.map(|network| network.id.as_str()).collect();
        (View { stack: stack_in(service.spec.labels.as_ref()), networks }, service.name())
    });
    containers.chain(services).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    fn add(world: &mut World, name: &str, networks: &[&str]) {
        let (stack, short) = name.split_once('_').unwrap();
        world.service(name, 1, networks, |spec| {
            spec.labels = Some([("com.docker.stack.namespace".into(), stack.into())].into());
            for at in spec.task_template.as_mut().unwrap().networks.iter_mut().flatten() {
                at.aliases = Some(vec![short.into(), "*.site.test".into()]);
            }
        });
    }

    #[test]
    fn a_name_is_ambiguous_only_for_a_caller_that_sees_several_and_none_of_its_stack() {
        let mut world = World::new();
        world.network("proxy", "10.0.1.0/24");
        world.network("own", "10.0.2.0/24");
        add(&mut world, "a_db", &["proxy"]);
        add(&mut world, "b_DB", &["proxy"]);
        add(&mut world, "c_db", &["own"]);
        add(&mut world, "c_app", &["proxy", "own"]);
        add(&mut world, "d_tool", &["own"]);
        assert_eq!(findings(&world.state), []);
        add(&mut world, "c_web", &["proxy"]);
        let found = Vec::from_iter(findings(&world.state).into_iter().map(|found| found.what));
        assert_eq!(found, ["the name is ambiguous for c_web, which can get any of a_db, b_DB"]);
    }
}

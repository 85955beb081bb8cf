//! All nodes for one more task of a service, with the reasons of those that cannot take it. For
//! operators: unlike the scheduler, this reads every node.
use super::order::Descriptor;
use crate::{
    filters::{Filters, Refusal},
    sites::Affinity,
    volumes::local_volumes,
};
use shoal_model::{Load, Node, State, Task, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

/// A node for one more task.
pub(crate) struct Candidate<'a> {
    pub(crate) node: &'a Node,
    /// Wanted tasks of the service on it.
    pub(crate) of_service: u64,
    /// Why it cannot take the task, with a sentence.
    pub(crate) refusal: Option<(Refusal, String)>,
}

/// All nodes. Those that can take the task come first, in the order in which the scheduler prefers
/// them.
pub(crate) fn candidates<'a>(state: &'a State, task: &Task, now: Timestamp) -> Vec<Candidate<'a>> {
    let mut of_service: BTreeMap<&str, u64> = BTreeMap::new();
    for other in state.tasks_of_service(&task.service_id).filter(|other| other.is_wanted()) {
        if let Some(node) = other.occupied_node() {
            *of_service.entry(node).or_default() += 1;
        }
    }
    let count = |node: &Node| of_service.get(node.id.as_str()).copied().unwrap_or(0);
    // The values of the spread preferences' labels lead to a node's branch.
    let preferences = Descriptor::all(task.spec.placement.as_ref());
    let path = |node: &'a Node| -> Vec<&'a str> {
        preferences.iter().map(|preference| preference.value(node)).collect()
    };
    let mut in_branch: BTreeMap<Vec<&str>, u64> = BTreeMap::new();
    for node in state.nodes.values() {
        let path = path(node);
        for depth in 1..=path.len() {
            *in_branch.entry(path[..depth].to_vec()).or_default() += count(node);
        }
    }
    let (filters, unused) = (Filters::of(state, task), Load::default());
    let failing = state.failures.failing_nodes(&task.service_id, task.spec_version, now);
    let failing: BTreeSet<&str> = failing.collect();
    let volumes = local_volumes(state, task);
    let service = state.services.get(&task.service_id);
    let sites = service.and_then(|service| Affinity::of(state).for_new_task(service));
    let mut all: Vec<_> = state
        .nodes
        .values()
        .map(|node| {
            let (load, of_service) = (state.load(&node.id).unwrap_or(&unused), count(node));
            let refusal = filters.refusal(node, load, || of_service);
            let refusal = refusal.map(|why| (why, filters.describe(why, task, node, load)));
            let path = path(node);
            let branches: Vec<u64> =
                (1..=path.len()).map(|depth| in_branch[&path[..depth]]).collect();
            let has =
                |name: &String| node.description.as_ref().is_some_and(|d| d.volumes.contains(name));
            let missing_volumes = volumes.iter().filter(|name| !has(name)).count();
            let id = node.id.as_str();
            let rank = (
                refusal.is_some(),
                branches,
                failing.contains(id),
                sites.map(|sites| sites.of_node(node)),
                of_service,
                missing_volumes,
                load.tasks,
                id,
            );
            (rank, Candidate { node, of_service, refusal })
        })
        .collect();
    all.sort_by(|(a, _), (b, _)| a.cmp(b));
    all.into_iter().map(|(_, candidate)| candidate).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{schedule, testing::World};
    use shoal_model::{Availability, Change, Object, docker};

    fn spread_by_zone(spec: &mut docker::ServiceSpec) {
        let template = spec.task_template.get_or_insert_default();
        let over = docker::TaskSpecPlacementSpread {
            spread_descriptor: Some("node.labels.zone".to_owned()),
        };
        let preference = docker::TaskSpecPlacementPreferences { spread: Some(over) };
        template.placement.get_or_insert_default().preferences = Some(vec![preference]);
    }

    type Edit = fn(&mut docker::ServiceSpec);

    #[test]
    fn the_first_candidate_is_the_node_that_the_scheduler_chooses() {
        let mut world = World::new();
        for (node, zone) in [("a", "east"), ("b", "east"), ("c", "west"), ("d", "west")] {
            world.node(node);
            world.set_node(node, |n| drop(n.labels.insert("zone".to_owned(), zone.to_owned())));
        }
        world.settle();
        let services: [(&str, Edit); 2] = [("plain", |_| {}), ("zones", spread_by_zone)];
        for (name, edit) in services {
            world.service(name, 0, &[], edit);
            for replicas in 1..6 {
                world.scale(name, replicas);
                world.settle_but_schedule();
                let waiting = world.tasks(name).into_iter().find(|task| task.awaits_scheduling());
                let first = candidates(&world.state, waiting.unwrap(), world.now).remove(0);
                assert!(first.refusal.is_none());
                let changes = schedule(&world.state, world.now);
                let chosen = changes.iter().find_map(|change| match change {
                    Change::Put(Object::Task(task)) => task.node_id.clone(),
                    _ => None,
                });
                assert_eq!(chosen.as_ref(), Some(&first.node.id), "{name} {replicas}");
                world.run();
            }
        }
    }

    #[test]
    fn nodes_that_cannot_take_the_task_come_last_with_their_reason() {
        let mut world = World::new();
        ["a", "b"].iter().for_each(|node| world.node(node));
        world.set_node("a", |n| n.availability = Availability::Drain);
        world.service("web", 1, &[], |_| {});
        world.run();
        let task = world.tasks("web")[0].clone();
        let all = candidates(&world.state, &task, world.now);
        assert_eq!((all[0].node.id.as_str(), all[0].of_service), ("b", 1));
        let (refusal, why) = all[1].refusal.as_ref().unwrap();
        assert_eq!((*refusal, why.as_str()), (Refusal::NotReady, "it is drained"));
    }
}

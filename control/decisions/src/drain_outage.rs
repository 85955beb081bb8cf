//! The warning that a drain interrupts services. Pure.
//!
//! A drain stops all tasks of its node before their replacements start, whatever the update order.
use crate::{
    diagnosis::list,
    filters::takes_tasks,
    serving::is_backend,
    volumes::{Constraints, has_data},
};
use shoal_model::{Availability, Mode, Node, Service, State};
use std::collections::BTreeSet;

/// Names the services that a drain of this node is about to interrupt, although an update could move
/// them without a gap. `state` is from before the drain.
pub fn drain_outage_warning(state: &State, node_id: &str) -> Option<String> {
    let node = state.nodes.get(node_id)?;
    if node.availability == Availability::Drain {
        return None;
    }
    let ids = BTreeSet::from_iter(state.tasks_of_node(node_id).map(|task| &task.service_id));
    let services = ids.into_iter().filter_map(|id| state.services.get(id));
    let interrupted = services.filter(|service| is_needlessly_interrupted(state, service, node));
    let mut names = Vec::from_iter(interrupted.map(Service::name));
    if names.is_empty() {
        return None;
    }
    names.sort_unstable();
    tracing::debug!(node = node.hostname(), ?names, "a drain stops all tasks of some services");
    Some(format!(
        "WARNING: the drain stops all running tasks of {} before their replacements start, even \
         with start-first. To avoid the gap next time, set the node's availability to pause, run \
         `shoal service update --force --update-order start-first SERVICE`, and then drain it",
        list(&names)
    ))
}

fn is_needlessly_interrupted(state: &State, service: &Service, node: &Node) -> bool {
    if !matches!(service.mode(), Mode::Replicated { .. }) {
        return false;
    }
    let tasks = state.tasks_of_service(&service.id);
    let serving = Vec::from_iter(tasks.filter(|task| is_backend(state, task)));
    let is_only_here = serving.iter().all(|task| task.node_id.as_ref() == Some(&node.id));
    // A task with data always stops first, and its volume has its own warning.
    let is_stateless = !serving.iter().any(|task| has_data(state, service, task));
    if serving.is_empty() || !is_only_here || !is_stateless {
        return false;
    }
    let constraints = Constraints::of_template(service.spec.task_template.as_ref());
    let mut others = state.nodes.values().filter(|other| other.id != node.id);
    others.any(|other| takes_tasks(other) && constraints.admit(other))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    #[test]
    fn a_drain_warns_of_services_that_run_only_on_its_node() {
        let mut world = World::new();
        world.node("n1");
        world.service("web", 2, &[], |_| {});
        world.global("agent", |_| {});
        world.run();
        assert_eq!(drain_outage_warning(&world.state, "n1"), None, "no other node could help");
        world.node("n2");
        world.service("api", 2, &[], |_| {});
        world.run();
        let warning = drain_outage_warning(&world.state, "n1").unwrap();
        assert!(warning.contains("all running tasks of web before"), "{warning}");
        assert_eq!(drain_outage_warning(&world.state, "n2"), None);
    }

    #[test]
    fn an_update_that_moves_the_tasks_off_the_paused_node_ends_the_warning() {
        let mut world = World::new();
        world.node("n1");
        world.service("web", 1, &[], |_| {});
        world.run();
        world.node("n2");
        world.set_node("n1", |node| node.availability = Availability::Pause);
        world.run();
        assert!(drain_outage_warning(&world.state, "n1").is_some());
        world.update("web");
        world.run();
        assert_eq!(drain_outage_warning(&world.state, "n1"), None);
    }

    #[test]
    fn a_database_gets_no_advice_to_start_first() {
        let world = World::with_database("");
        assert_eq!(drain_outage_warning(&world.state, "n1"), None);
    }
}

//! Which tasks continue when a lost node registers again.
//!
//! Its tasks were ordered to stop, but the node has not heard that. The order is withdrawn for a task
//! that still runs and that no other task has replaced. This is the only case in which a desired state
//! goes back. It has to be one proposal with the registration, because the node would otherwise get
//! the order, or the scheduler would place the successor there.
use super::{plan::SlotId, slots};
use crate::volumes::{Volumes, mounts_data};
use shoal_model::{
    Availability, Change, Node, Object, Service, State, Task, TaskState, standby::PAIRS,
};
use std::collections::BTreeSet;

/// Why the order to stop a task stands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Obstacle {
    /// It was to stop anyway, or only the leader can judge its run.
    NotLost,
    /// The service has changed meanwhile.
    Outdated,
    /// Another task of its slot was given a node.
    Replaced,
    /// Its data is elsewhere now, or is about to be.
    Data,
}

/// The changes that let a node's tasks continue. `node` is as the state has it before the
/// registration, and `running` has the ids of the tasks that it runs without an order to stop.
pub fn continued_tasks(state: &State, node: &Node, running: &BTreeSet<&str>) -> Vec<Change> {
    let mut changes = Vec::new();
    if node.down_since.is_none() || node.availability == Availability::Drain {
        return changes;
    }
    let volumes = Volumes::of(state);
    let is_candidate =
        |task: &&Task| task.desired == TaskState::Shutdown && running.contains(task.id.as_str());
    for task in state.tasks_of_node(&node.id).filter(is_candidate) {
        let Some(service) = state.services.get(&task.service_id) else { continue };
        let successors = match waiting_successors(state, &volumes, node, service, task) {
            Ok(successors) => successors,
            Err(obstacle) => {
                tracing::debug!(task = task.id, ?obstacle, "a returning node's task has to stop");
                continue;
            }
        };
        tracing::debug!(task = task.id, "a returning node's task was not replaced, and continues");
        let mut continued = Task { desired: TaskState::Running, ..task.clone() };
        continued.times.stop_requested = None;
        changes.push(Change::Put(Object::Task(continued.into())));
        // Unlike a deletion, this fails if the scheduler has placed the successor meanwhile.
        for successor in successors {
            let removed = Task { desired: TaskState::Remove, ..successor.clone() };
            changes.push(Change::Put(Object::Task(removed.into())));
        }
    }
    changes
}

/// The tasks that wait for a node in this task's slot.
fn waiting_successors<'a>(
    state: &'a State,
    volumes: &Volumes<'a>,
    node: &Node,
    service: &Service,
    task: &Task,
) -> Result<Vec<&'a Task>, Obstacle> {
    let was_lost = task.times.stop_requested >= node.down_since && !task.times.stopped_for_move;
    if !was_lost || task.status.state != TaskState::Running || task.job_iteration.is_some() {
        return Err(Obstacle::NotLost);
    }
    if task.spec_version != service.spec_version {
        return Err(Obstacle::Outdated);
    }
    let slot = SlotId::of(service, task);
    let mut successors = Vec::new();
    for other in state.tasks_of_service(&service.id) {
        let is_later = slots::is_live(other) || other.meta.created > task.meta.created;
        if other.id == task.id || SlotId::of(service, other) != slot || !is_later {
            continue;
        }
        if other.is_assigned() {
            return Err(Obstacle::Replaced);
        }
        successors.push(other);
    }
    // Its placement group does not count, because the other members have no node until now either.
    let has_data = volumes.by_data(task).allows(node);
    if !has_data || mounts_data(&task.spec) && is_taken_over(state, node) {
        return Err(Obstacle::Data);
    }
    Ok(successors)
}

/// Whether a standby is taking over from the node, or has recently done so.
fn is_taken_over(state: &State, node: &Node) -> bool {
    PAIRS.values(state).iter().any(|pair| pair.writer == node.id && pair.takeover.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{choose_copy, standby::tests::paired, testing::World};
    use shoal_labels::{NETWORK_OF, PLACEMENT_GROUP};
    use shoal_model::{
        NodeState,
        docker::{ServiceSpec, TaskSpecPlacement},
        standby::{Step, Takeover},
    };

    fn pinned(spec: &mut ServiceSpec) {
        let constraints = Some(vec!["node.id==n1".to_owned()]);
        let placement = TaskSpecPlacement { constraints, ..TaskSpecPlacement::default() };
        spec.task_template.get_or_insert_default().placement = Some(placement);
    }

    /// Each service has a task on n1, which is lost.
    fn outage() -> World {
        let mut world = World::with_database("");
        world.service("pinned", 1, &[], pinned);
        world.global("agent", |_| {});
        world.service("free", 6, &[], |_| {});
        world.run();
        world.pass(1_000);
        world.lose("n1");
        world.run();
        world
    }

    fn on_node(world: &World) -> Vec<Task> {
        let tasks = world.state.tasks_of_node("n1");
        tasks.filter(|task| task.status.state == TaskState::Running).cloned().collect()
    }

    /// Registers n1 with the tasks that `runs` selects. Returns the services whose tasks continue.
    fn come_back(world: &mut World, runs: impl Fn(&Task) -> bool) -> BTreeSet<String> {
        let before = on_node(world);
        let running =
            before.iter().filter(|task| runs(task)).map(|task| task.id.as_str()).collect();
        let mut node = world.state.nodes.get("n1").unwrap().clone();
        let mut changes = continued_tasks(&world.state, &node, &running);
        node.status.state = NodeState::Ready;
        changes.push(Change::Put(Object::Node(Box::new(node))));
        world.apply(changes);
        world.run();
        let after = on_node(world);
        let kept = before.iter().filter(|task| after.iter().any(|other| other.id == task.id));
        kept.map(|task| world.state.services.get(&task.service_id).unwrap().name().to_owned())
            .collect()
    }

    fn names<const N: usize>(names: [&str; N]) -> BTreeSet<String> {
        names.map(str::to_owned).into()
    }

    #[test]
    fn tasks_that_were_not_replaced_continue_and_their_successors_go() {
        let mut world = outage();
        assert_eq!(come_back(&mut world, |_| true), names(["agent", "db", "pinned"]));
        for (service, count) in [("db", 1), ("pinned", 1), ("agent", 3)] {
            assert_eq!(world.tasks(service).len(), count, "{service}");
        }
        assert_eq!(world.running("free").len(), 6);
    }

    #[test]
    fn a_task_continues_with_the_one_whose_network_it_shares() {
        let mut world = World::new();
        world.node("n1");
        let label = |name: &str, value: &str| Some([(name.to_owned(), value.to_owned())].into());
        world.service("vpn", 1, &[], |spec| spec.labels = label(PLACEMENT_GROUP, "all"));
        world.service("app", 1, &[], |spec| {
            spec.labels = label(PLACEMENT_GROUP, "all");
            let template = spec.task_template.get_or_insert_default();
            template.container_spec.get_or_insert_default().labels = label(NETWORK_OF, "vpn");
        });
        world.run();
        world.pass(1_000);
        world.lose("n1");
        assert_eq!(come_back(&mut world, |_| true), names(["app", "vpn"]));
    }

    #[test]
    fn a_task_that_has_ended_on_its_node_gets_its_successor() {
        let mut world = outage();
        assert_eq!(come_back(&mut world, |_| false), names([]));
        assert_eq!(world.running("db").len(), 1);
    }

    #[test]
    fn what_was_decided_during_the_outage_stands() {
        let mut world = outage();
        world.update("pinned");
        world.scale("db", 0);
        world.run();
        assert_eq!(come_back(&mut world, |_| true), names(["agent"]));

        let mut world = outage();
        world.set_node("n1", |node| node.availability = Availability::Drain);
        assert_eq!(come_back(&mut world, |_| true), names([]));
    }

    #[test]
    fn a_writer_stops_if_another_copy_was_chosen_even_though_no_successor_runs() {
        let mut world = outage();
        world.give_volume("n2");
        world.set_node("n2", |node| node.availability = Availability::Pause);
        let chosen = world.state.nodes.get("n2");
        world.apply(choose_copy(&world.state, "rows", chosen, world.now).unwrap().0);
        world.run();
        assert_eq!(come_back(&mut world, |_| true), names(["agent", "pinned"]));
    }

    #[test]
    fn a_writer_stops_while_its_standby_takes_over() {
        let (mut world, mut pair, _) = paired("shoal.standby=1m");
        world.pass(1_000);
        world.lose("n1");
        pair.takeover = Some(Takeover { began: world.now, by_hand: true, step: Step::Fencing });
        world.apply(PAIRS.put(&world.state, &pair.id.to_string(), &pair).unwrap());
        assert_eq!(come_back(&mut world, |_| true), names([]));
    }
}

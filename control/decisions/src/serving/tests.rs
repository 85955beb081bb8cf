use crate::{Revision, testing::World};
use shoal_model::{
    Availability, MadeBy, Task, TaskState,
    checks::Readiness::{self, Ready, SecondOnly, Withdrawn},
    docker::ServiceSpec,
};

const ORDERS: [[Readiness; 3]; 6] = [
    [Ready, SecondOnly, Withdrawn],
    [Ready, Withdrawn, SecondOnly],
    [SecondOnly, Ready, Withdrawn],
    [SecondOnly, Withdrawn, Ready],
    [Withdrawn, Ready, SecondOnly],
    [Withdrawn, SecondOnly, Ready],
];

fn label(spec: &mut ServiceSpec, name: &str, value: &str) {
    spec.labels.get_or_insert_default().insert(name.to_owned(), value.to_owned());
}

/// All slots of `db` run on n1, and n2 is empty.
fn database(slots: [Readiness; 3]) -> World {
    let mut world = World::new();
    world.node("n1");
    world.node("n2");
    world.set_node("n2", |node| node.availability = Availability::Pause);
    world.service("db", 3, &[], |spec| {
        label(spec, "shoal.lb.check", "tcp:1");
        label(spec, "shoal.lb.check.single", "true");
    });
    world.run();
    world.set_node("n2", |node| node.availability = Availability::Active);
    let tasks: Vec<Task> = world.running("db").into_iter().cloned().collect();
    for task in tasks {
        world.set_readiness(&task.id, slots[task.slot as usize - 1]);
    }
    world
}

/// The readiness of the original tasks that have not been told to stop.
fn remaining(world: &World) -> Vec<Readiness> {
    let wanted = world.tasks("db").into_iter().filter(|task| task.desired == TaskState::Running);
    wanted.filter_map(|task| task.status.container.as_ref()?.readiness).collect()
}

#[test]
fn scaling_down_keeps_the_tasks_that_clients_use() {
    for slots in ORDERS {
        let mut world = database(slots);
        world.scale("db", 2);
        world.run();
        assert!(!remaining(&world).contains(&Withdrawn), "{slots:?}");
        world.scale("db", 1);
        world.run();
        assert_eq!(remaining(&world), [Ready], "{slots:?}");
    }
}

#[test]
fn an_update_replaces_the_primary_last() {
    for slots in ORDERS {
        let mut world = database(slots);
        world.update("db");
        for _ in 0..100 {
            world.settle();
            let left = remaining(&world);
            assert!(left.is_empty() || left.contains(&Ready), "{slots:?}: {left:?}");
            world.agents();
            world.pass(1_000);
        }
        assert_eq!(remaining(&world), []);
    }
}

#[test]
fn a_drain_stops_the_primary_when_the_replicas_run_elsewhere() {
    for slots in ORDERS {
        let mut world = database(slots);
        world.set_node("n1", |node| node.availability = Availability::Drain);
        world.settle();
        assert_eq!(remaining(&world), [Ready], "{slots:?}");
        world.run();
        assert_eq!(remaining(&world), []);
        assert_eq!(world.running("db").len(), 3);
    }
}

#[test]
fn a_drain_keeps_a_groups_primary_while_the_node_is_edited() {
    let mut world = World::new();
    world.node("n1");
    for name in ["db", "replica"] {
        world.service(name, 1, &[], |spec| {
            label(spec, "shoal.lb.check", "tcp:1");
            label(spec, "shoal.lb.check.single", "true");
            label(spec, "shoal.lb.group", "pg");
        });
    }
    world.run();
    for (name, readiness) in [("db", Ready), ("replica", Withdrawn)] {
        let task = world.running(name)[0].id.clone();
        world.set_readiness(&task, readiness);
    }
    world.set_node("n1", |node| node.availability = Availability::Drain);
    world.run();
    world.pass(5_000);
    world.set_node("n1", |node| _ = node.labels.insert("rack".to_owned(), "7".to_owned()));
    world.run();
    assert_eq!(remaining(&world), [Ready]);
    world.node("n2");
    world.run();
    assert_eq!(remaining(&world), []);
}

#[test]
fn a_drain_waits_at_most_a_minute_for_replicas_that_find_no_node() {
    let mut world = database(ORDERS[0]);
    world.set_node("n2", |node| node.availability = Availability::Pause);
    world.set_node("n1", |node| node.availability = Availability::Drain);
    world.run();
    assert_eq!(remaining(&world), [Ready]);
    world.pass(60_000);
    world.run();
    assert_eq!(remaining(&world), []);
}

#[test]
fn rebalancing_moves_the_task_that_serves_least_and_tells_its_successor() {
    for slots in ORDERS {
        let mut world = database(slots);
        world.revise("db", Revision::None, |spec| label(spec, "shoal.rebalance", "true"));
        world.pass(60_000);
        world.run();
        let tasks = world.tasks("db");
        let moved = tasks.iter().find(|task| task.made_by == MadeBy::Rebalance).unwrap();
        assert_eq!(slots[moved.slot as usize - 1], Withdrawn);
        assert!(moved.succeeds_withdrawn_task());
    }
}

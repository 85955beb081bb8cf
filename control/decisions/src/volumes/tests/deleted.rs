//! Volumes that were deleted by hand.
use super::*;
use crate::assignment::digest;
use shoal_model::data::AnonymousOwner;

/// Lets n1 report that its task of `db` waits for `rows`, and returns the task's id.
fn hold(world: &mut World) -> String {
    let task = world.state.tasks_of_node("n1").find(|task| task.is_wanted()).unwrap().id.clone();
    world.set_node("n1", |node| {
        let description = node.description.as_mut().unwrap();
        description.volumes.clear();
        description.awaited_volumes.insert(task.clone(), vec!["rows".to_owned()]);
    });
    task
}

fn put_to_sleep(world: &mut World) {
    world.scale("db", 0);
    run(world);
    world.pass(60_000);
    run(world);
}

#[test]
fn a_task_that_its_node_holds_back_is_reported_and_only_that_task_may_start_empty() {
    let mut world = cluster();
    world.global("db", |spec| mount(spec, volume("rows")));
    world.settle();
    let held = hold(&mut world);
    let findings = cluster_status(&world.state, &HealthReports::new(), world.now).findings;
    let found = findings.iter().find(|found| found.fault == Fault::VolumeUnavailable).unwrap();
    assert!(found.what.contains("volume rows was on host-n1"), "{found:?}");
    assert!(generations::stop_outdated(&world.state, world.now).is_none());

    let sent = |world: &World| digest(&world.state, world.state.tasks.get(&held).unwrap());
    let before = sent(&world);
    world.apply(choose_copy(&world.state, "rows", None, world.now).unwrap().0);
    assert_ne!(sent(&world), before, "the node is told");
    for task in world.tasks("db") {
        assert_eq!(task.empty_volumes == ["rows"], task.id == held);
    }
}

#[test]
fn a_task_that_was_placed_before_the_loss_was_known_gives_up_its_node() {
    let mut world = with_database();
    put_to_sleep(&mut world);
    world.scale("db", 1);
    world.settle();
    hold(&mut world);
    world.apply(generations::stop_outdated(&world.state, world.now).unwrap());
    run(&mut world);
    assert!(waits(&world, "db").contains("is gone from there"));
    choose(&mut world, "rows", None).unwrap();
    assert_eq!(world.running("db")[0].empty_volumes, ["rows"]);
}

#[test]
fn a_task_returns_to_the_node_that_has_lost_its_anonymous_volume() {
    let mut world = cluster();
    world.set_node("n3", |node| {
        let name = format!("{}a", AnonymousOwner::new("svc-db", None).slot_prefix(1));
        node.description.as_mut().unwrap().lost_anonymous_volumes.push(name);
    });
    world.service("db", 1, &[], |spec| {
        spec.labels.get_or_insert_default().insert(shoal_labels::ANONYMOUS.into(), "keep".into());
    });
    run(&mut world);
    assert_eq!(nodes(&world, "db"), ["n3"]);
}

#[test]
fn choosing_a_copy_that_a_container_has_restored_ends_the_wait() {
    let mut world = with_database();
    put_to_sleep(&mut world);
    world.scale("db", 1);
    world.settle();
    hold(&mut world);
    set_volume(&mut world, "n1", "rows", true);
    choose(&mut world, "rows", Some("n1")).unwrap();
    assert_eq!(world.running("db")[0].empty_volumes, ["rows"]);
}

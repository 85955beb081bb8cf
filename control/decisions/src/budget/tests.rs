use super::*;
use crate::testing::World;
use shoal_model::{Change, set_replicas};

/// Thirteen services of 10,000 replicas on the network `big`, so that 1,072 addresses are left, and
/// `probe` on the given one.
fn nearly_full(of_probe: &str) -> World {
    let mut world = World::new();
    world.node("n1");
    world.network("big", "10.64.0.0/12");
    world.network("other", "10.128.0.0/12");
    world.service("probe", 0, &[of_probe], |_| {});
    world.service("s0", 1, &["big"], |_| {});
    world.run();
    world.scale("s0", 10_000);
    (1..13).for_each(|n| world.service(&format!("s{n}"), 10_000, &["big"], |_| {}));
    world
}

fn scale(budget: &mut TableBudget, world: &World, name: &str, to: u64) -> Result<(), OverBudget> {
    let mut spec = world.of(name).spec.clone();
    set_replicas(&mut spec, to);
    budget.check(&world.state, Some(&world.of(name).id), &spec)
}

#[test]
fn the_change_that_exceeds_a_bound_is_refused_until_there_is_room() {
    let (mut world, budget) = (nearly_full("big"), &mut TableBudget::default());
    scale(budget, &world, "probe", 1_072).unwrap();
    let refusal = scale(budget, &world, "probe", 1_073).unwrap_err().to_string();
    assert!(refusal.contains("131073 addresses of tasks, and the limit is 131072"), "{refusal}");
    world.apply(vec![Change::Delete(ObjectKind::Service, "svc-s1".to_owned())]);
    scale(budget, &world, "probe", 1_073).unwrap();
}

#[test]
fn another_network_counts_only_where_a_node_has_a_task_on_it() {
    let (mut world, budget) = (nearly_full("other"), &mut TableBudget::default());
    assert!(scale(budget, &world, "probe", 2_000).is_err());
    let task = world.tasks("s0")[0].id.clone();
    world.apply(vec![Change::Delete(ObjectKind::Task, task)]);
    scale(budget, &world, "probe", 2_000).unwrap();
}

#[test]
fn a_cluster_that_is_beyond_a_bound_may_change_what_adds_nothing() {
    let (mut world, budget) = (nearly_full("big"), &mut TableBudget::default());
    world.scale("probe", 9_000);
    for replicas in [10_000, 9_999] {
        scale(budget, &world, "s1", replicas).unwrap();
    }
}

#[test]
fn replicas_beyond_the_size_of_their_subnet_do_not_count() {
    let mut world = nearly_full("big");
    world.network("small", "10.0.1.0/24");
    world.service("web", 0, &["small"], |_| {});
    scale(&mut TableBudget::default(), &world, "web", 10_000).unwrap();
}

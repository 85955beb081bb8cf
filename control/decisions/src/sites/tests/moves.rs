//! The finding about a far caller, and what rebalancing does about it.
use super::*;
use crate::{HealthReports, cluster_status};
use proptest::prelude::*;
use shoal_model::{Availability, Fault, Finding, MadeBy, Severity};

/// Starts a service while only the nodes with these letters take tasks.
fn start_at(
    world: &mut World,
    letters: &str,
    name: &str,
    replicas: i64,
    edit: impl FnOnce(&mut ServiceSpec),
) {
    let others = world.state.nodes.keys().filter(|id| !letters.contains(&id[..1]));
    let others = Vec::from_iter(others.cloned());
    others.iter().for_each(|id| world.set_node(id, |node| node.availability = Availability::Pause));
    start(world, name, replicas, edit);
    others
        .iter()
        .for_each(|id| world.set_node(id, |node| node.availability = Availability::Active));
}

/// `db` has its data on `b1`, and `app` runs at site 1.
fn split(replicas: i64, edit: impl FnOnce(&mut ServiceSpec)) -> World {
    let mut world = three_sites();
    set_zones(&mut world, 0);
    declare(&mut world, "app>db app>cache");
    start_with_data(&mut world, "db", "b1");
    start_at(&mut world, "a", "app", replicas, edit);
    world
}

fn findings(world: &World) -> Vec<Finding> {
    let status = cluster_status(&world.state, &HealthReports::new(), world.now);
    status.findings.into_iter().filter(|finding| finding.fault == Fault::CallerFar).collect()
}

fn rebalance(world: &mut World, name: &str) {
    world.set_service(name, |service| service.rebalance = true);
    for_a_while(world);
}

#[test]
fn a_far_caller_is_named_with_the_cost_and_moves_only_when_asked() {
    let mut world = split(2, |_| {});
    for_a_while(&mut world);
    assert_eq!(sites(&world, "app"), "aa");
    let [finding] = &findings(&world)[..] else { panic!("{:?}", findings(&world)) };
    assert_eq!(finding.object, "service app");
    assert_eq!(
        finding.what,
        "it runs on host-a1, host-a2, 40 ms from db on host-b1; 25 calls in a row take 1.0 s longer \
         than within one site"
    );
    assert!(finding.remedy.ends_with("`shoal service update --rebalance app`"), "{finding:?}");
    rebalance(&mut world, "app");
    assert_eq!(nodes(&world, "app"), "b1 b2");
    assert_eq!(findings(&world), []);
    assert!(!world.of("app").rebalance);
}

#[test]
fn a_callee_without_data_is_the_one_to_move_if_its_caller_is_anchored() {
    let mut world = split(1, |_| {});
    rebalance(&mut world, "app");
    start_at(&mut world, "c", "cache", 1, |_| {});
    assert!(findings(&world)[0].remedy.ends_with("--rebalance cache`"));
    rebalance(&mut world, "cache");
    assert_eq!(sites(&world, "cache"), "b");
    assert_eq!(findings(&world), []);
}

#[test]
fn two_services_with_data_get_a_notice_and_stay() {
    let mut world = three_sites();
    declare(&mut world, "app>db");
    start_with_data(&mut world, "db", "b1");
    start_with_data(&mut world, "app", "a1");
    rebalance(&mut world, "app");
    assert_eq!(nodes(&world, "app"), "a1");
    assert_eq!(findings(&world)[0].severity, Severity::Notice);
}

#[test]
fn a_caller_that_is_far_on_purpose_is_neither_named_nor_moved() {
    let edits: [fn(&mut ServiceSpec); 2] = [
        |spec| constrain(spec, "node.labels.zone == a"),
        |spec| label(spec, "shoal.lb.prefer", "near"),
    ];
    for edit in edits {
        let mut world = split(2, edit);
        assert_eq!(findings(&world), []);
        rebalance(&mut world, "app");
        assert_eq!(sites(&world, "app"), "aa");
    }
}

#[test]
fn rebalancing_keeps_a_spread_over_sites_and_names_none_of_it() {
    let mut world = split(3, spread_by_zone);
    rebalance(&mut world, "app");
    assert_eq!(sites(&world, "app"), "abc");
    assert_eq!(findings(&world), []);
}

#[test]
fn a_single_task_with_a_spread_preference_still_moves_to_its_data() {
    let mut world = split(1, spread_by_zone);
    rebalance(&mut world, "app");
    assert_eq!(sites(&world, "app"), "b");
}

#[test]
fn rebalancing_does_not_spread_a_caller_to_empty_nodes_at_other_sites() {
    let mut world = split(6, |spec| label(spec, "shoal.rebalance", "true"));
    for_a_while(&mut world);
    assert_eq!(nodes(&world, "app"), "b1 b1 b1 b2 b2 b2");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn continuous_rebalancing_comes_to_rest_whoever_calls_whom(
        services in prop::collection::vec((0..3usize, 0..4i64, any::<bool>()), 2..6),
        calls in prop::collection::vec((0..6usize, 0..6usize), 1..9),
    ) {
        let mut world = three_sites();
        set_zones(&mut world, 1);
        for (number, (site, replicas, is_spread)) in services.iter().copied().enumerate() {
            let name = format!("s{number}");
            let letter = ["a", "b", "c"][site];
            if replicas == 0 {
                start_with_data(&mut world, &name, &format!("{letter}1"));
            } else {
                start_at(&mut world, letter, &name, replicas, |spec| if is_spread { spread_by_zone(spec) });
            }
        }
        let calls = calls.iter().filter(|(caller, callee)| caller != callee);
        declare(&mut world, &String::from_iter(calls.map(|(caller, callee)| format!("s{caller}>s{callee} "))));
        world.set_cluster(|cluster| {
            cluster.spec.labels = Some([("shoal.rebalance".to_owned(), "true".to_owned())].into());
        });
        for_a_while(&mut world);
        for_a_while(&mut world);
        let at_rest = world.now;
        for_a_while(&mut world);
        let mut moves = world.state.tasks.values().filter(|task| task.made_by == MadeBy::Rebalance);
        prop_assert!(moves.all(|task| task.meta.created < at_rest));
        prop_assert!(findings(&world).iter().all(|finding| finding.severity == Severity::Notice));
    }
}

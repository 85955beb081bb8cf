//! Where new tasks go.
use super::*;
use shoal_model::{Availability, TaskState, docker::ResourceObject};

/// `db` has its data on `b1`.
fn with_database(calls: &str) -> World {
    let mut world = three_sites();
    declare(&mut world, calls);
    start_with_data(&mut world, "db", "b1");
    world
}

#[test]
fn replicas_spread_over_the_nodes_of_their_database_s_site() {
    let mut world = with_database("app>db");
    start(&mut world, "app", 4, |_| {});
    assert_eq!(nodes(&world, "app"), "b1 b1 b2 b2");
}

#[test]
fn a_service_without_calls_spreads_over_all_sites() {
    let mut world = with_database("app>db");
    start(&mut world, "other", 5, |_| {});
    assert_eq!(nodes(&world, "other"), "a1 a2 b1 b2 c1");
}

#[test]
fn data_draws_a_whole_chain_and_its_caller_s_cache_before_the_caller_exists() {
    let mut world = with_database("web>app app>db app>cache");
    for name in ["cache", "web", "app"] {
        start(&mut world, name, 2, |_| {});
        assert_eq!(sites(&world, name), "bb", "{name}");
    }
}

#[test]
fn services_that_start_in_one_call_meet_at_one_site() {
    let mut world = three_sites();
    declare(&mut world, "app>db app>cache");
    for name in ["app", "cache"] {
        world.service(name, 1, &[], |_| {});
    }
    world.service("db", 1, &[], |spec| mount(spec, "rows"));
    world.run();
    assert_eq!(["app", "cache", "db"].map(|name| sites(&world, name)), ["a", "a", "a"]);
}

#[test]
fn a_caller_that_has_waited_longer_still_follows_its_callee() {
    let mut world = three_sites();
    declare(&mut world, "app>db");
    world.service("app", 2, &[], |_| {});
    world.settle_but_schedule();
    world.pass(1_000);
    start(&mut world, "db", 1, |spec| constrain(spec, "node.hostname == host-b2"));
    assert_eq!(sites(&world, "app"), "bb");
}

#[test]
fn a_stack_s_cache_waits_until_the_site_of_its_database_is_known() {
    let mut world = three_sites();
    declare(&mut world, "app>db app>cache");
    start(&mut world, "cache", 1, |spec| label(spec, "com.docker.stack.namespace", "shop"));
    start_with_data(&mut world, "db", "b1");
    for_a_while(&mut world);
    assert_eq!(sites(&world, "cache"), "b");
}

#[test]
fn the_data_of_a_stopped_database_still_draws_its_callers() {
    let mut world = with_database("app>db");
    world.scale("db", 0);
    world.run();
    start(&mut world, "app", 2, |_| {});
    assert_eq!(sites(&world, "app"), "bb");
}

#[test]
fn the_data_that_a_service_calls_outweighs_the_data_of_its_caller() {
    let mut world = with_database("proxy>app app>db");
    start_with_data(&mut world, "proxy", "a1");
    start(&mut world, "app", 2, |_| {});
    assert_eq!(sites(&world, "app"), "bb");
}

#[test]
fn replicas_with_their_own_data_are_not_gathered_by_their_caller() {
    let mut world = with_database("db>store");
    start(&mut world, "store", 5, |spec| mount(spec, "part-{{.Task.Slot}}"));
    assert_eq!(sites(&world, "store"), "aabbc");
}

#[test]
fn constraints_win_and_leave_the_nearest_site_that_they_allow() {
    let mut world = with_database("app>db");
    set_zones(&mut world, 0);
    start(&mut world, "app", 2, |spec| constrain(spec, "node.labels.zone != b"));
    assert_eq!(nodes(&world, "app"), "c1 c1");
}

#[test]
fn a_spread_over_sites_wins() {
    let mut world = with_database("app>db");
    set_zones(&mut world, 0);
    start(&mut world, "app", 3, spread_by_zone);
    assert_eq!(sites(&world, "app"), "abc");
}

#[test]
fn a_spread_that_one_site_can_satisfy_stays_there() {
    let mut world = with_database("app>db");
    set_zones(&mut world, 1);
    start(&mut world, "app", 4, spread_by_zone);
    assert_eq!(nodes(&world, "app"), "b1 b1 b2 b2");
}

#[test]
fn what_does_not_fit_into_the_site_goes_to_the_nearest_other() {
    let mut world = with_database("app>db");
    start(&mut world, "app", 3, |spec| {
        let whole_node = ResourceObject { nano_cpus: Some(2_000_000_000), ..Default::default() };
        let resources = spec.task_template.as_mut().unwrap().resources.get_or_insert_default();
        resources.reservations = Some(whole_node);
    });
    assert_eq!(nodes(&world, "app"), "b1 b2 c1");
}

#[test]
fn replicas_leave_a_site_that_fails() {
    let mut world = with_database("app>db");
    start(&mut world, "app", 2, |_| {});
    world.lose("b1");
    world.lose("b2");
    for_a_while(&mut world);
    assert_eq!(nodes(&world, "app"), "c1 c1");
}

#[test]
fn a_task_that_keeps_failing_at_the_site_is_tried_elsewhere() {
    let mut world = with_database("app>db");
    world.set_node("b2", |node| node.availability = Availability::Pause);
    start(&mut world, "app", 1, |_| {});
    for _ in 0..10 {
        if nodes(&world, "app") == "b1" {
            let task = world.running("app")[0].id.clone();
            world.end(&task, TaskState::Failed);
        }
        world.run();
        world.pass(6_000);
        world.run();
    }
    assert_eq!(nodes(&world, "app"), "c1");
}

#[test]
fn services_for_near_callers_and_global_services_stay_spread_and_draw_nothing() {
    let mut world = with_database("edge>db agent>db client>edge client>agent");
    start(&mut world, "edge", 5, |spec| label(spec, "shoal.lb.prefer", "near"));
    world.global("agent", |_| {});
    start(&mut world, "client", 5, |_| {});
    for name in ["edge", "agent", "client"] {
        assert_eq!(sites(&world, name), "aabbc", "{name}");
    }
}

#[test]
fn a_callee_on_a_node_without_a_site_draws_nothing() {
    let mut world = three_sites();
    world.node("d1");
    declare(&mut world, "app>db");
    start_with_data(&mut world, "db", "d1");
    start(&mut world, "app", 6, |_| {});
    assert_eq!(sites(&world, "app"), "aabbcd");
}

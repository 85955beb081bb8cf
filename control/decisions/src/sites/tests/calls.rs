//! Which observed calls count.
use super::*;
use crate::ObservedCalls;

const MINUTE: i64 = 60_000;
const DAY: i64 = 1_440 * MINUTE;

fn with_services(names: &[&str]) -> World {
    let mut world = three_sites();
    start_with_data(&mut world, "db", "b1");
    names.iter().for_each(|name| start(&mut world, name, 1, |_| {}));
    world
}

/// Lets time pass, and then has `app` call these services.
fn observe(world: &mut World, calls: &mut ObservedCalls, after: i64, callees: &[&str]) {
    world.pass(after);
    world.apply(calls.poll_changes(&world.state, world.now));
    for callee in callees {
        calls.handle_call(&world.state, world.of("app"), world.of(callee), world.now);
    }
    world.apply(calls.poll_changes(&world.state, world.now));
}

#[test]
fn repeated_calls_move_no_running_task_but_draw_the_next_one() {
    let mut world = with_services(&["app"]);
    let mut calls = ObservedCalls::default();
    observe(&mut world, &mut calls, 0, &["db"]);
    observe(&mut world, &mut calls, 2 * MINUTE, &["db"]);
    for_a_while(&mut world);
    assert_eq!(sites(&world, "app"), "a");
    world.update("app");
    for_a_while(&mut world);
    assert_eq!(sites(&world, "app"), "b");
}

#[test]
fn a_burst_of_calls_each_night_and_calls_to_itself_never_count() {
    let mut world = with_services(&["app"]);
    let mut calls = ObservedCalls::default();
    for pause in [0, 1_000, DAY, 1_000, DAY] {
        observe(&mut world, &mut calls, pause, &["db"]);
    }
    for _ in 0..3 {
        observe(&mut world, &mut calls, MINUTE, &["app"]);
    }
    assert!(world.of("app").observed_callees.is_empty());
}

#[test]
fn a_call_outlasts_a_new_leader_and_a_weekend_and_is_then_forgotten() {
    let mut world = with_services(&["app"]);
    let mut calls = ObservedCalls::default();
    observe(&mut world, &mut calls, 0, &["db"]);
    observe(&mut world, &mut calls, MINUTE, &["db"]);
    let mut calls = ObservedCalls::default();
    observe(&mut world, &mut calls, 0, &[]);
    observe(&mut world, &mut calls, 2 * DAY, &[]);
    assert_eq!(world.of("app").observed_callees, ["db"]);
    observe(&mut world, &mut calls, 2 * DAY, &[]);
    assert!(world.of("app").observed_callees.is_empty());
}

#[test]
fn the_calls_of_a_monitor_of_many_services_do_not_count() {
    let callees = ["s1", "s2", "s3", "s4", "s5", "s6", "s7", "s8", "s9"];
    for (count, expected) in [(8, 8), (9, 0)] {
        let mut world = with_services(&[&callees[..], &["app"]].concat());
        let mut calls = ObservedCalls::default();
        observe(&mut world, &mut calls, 0, &callees[..count]);
        observe(&mut world, &mut calls, MINUTE, &callees[..count]);
        assert_eq!(world.of("app").observed_callees.len(), expected);
    }
}

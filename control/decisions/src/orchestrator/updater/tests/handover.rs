//! An old task runs until its successor is prepared.
use super::{
    room::{fewest_serving, host_port, most_memory, one_per_node},
    *,
};
use crate::{HealthReports, cluster_status, testing::volume};
use shoal_model::{ServiceTaskCounts, docker::ServiceSpec};
use std::collections::BTreeSet;

fn with_volume(spec: &mut ServiceSpec) {
    let container = spec.task_template.as_mut().unwrap().container_spec.as_mut().unwrap();
    container.mounts = Some(vec![volume("rows")]);
}

fn with_volume_and_port(spec: &mut ServiceSpec) {
    with_volume(spec);
    host_port(spec);
}

/// One node with one task of `web`, for each way in which two tasks can exclude each other.
fn all_cases() -> Vec<World> {
    let limits = [
        |_: &mut ServiceSpec| {},
        one_per_node,
        host_port,
        most_memory,
        with_volume,
        with_volume_and_port,
    ];
    let mut worlds = Vec::new();
    for order in [Order::STOP_FIRST, Order::START_FIRST] {
        for limit in limits {
            for is_global in [false, true] {
                let mut world = World::new();
                world.node("n1");
                world.give_volume("n1");
                let edit = |spec: &mut ServiceSpec| {
                    spec.update_config.get_or_insert_default().order = Some(order);
                    limit(spec);
                };
                if is_global {
                    world.global("web", edit);
                } else {
                    world.service("web", 1, &[], edit);
                }
                world.run();
                world.pass(60_000);
                worlds.push(world);
            }
        }
    }
    worlds
}

fn serving(world: &World) -> Vec<String> {
    world.running("web").iter().map(|task| task.id.clone()).collect()
}

/// The tasks whose nodes are pulling their image.
fn pulling(world: &mut World) -> Vec<String> {
    world.settle();
    let tasks = world.tasks("web").into_iter().filter(|task| task.is_wanted());
    let assigned = tasks.filter(|task| task.status.state == TaskState::Assigned);
    assigned.map(|task| task.id.clone()).collect()
}

fn fail_pulls(world: &mut World) {
    for _ in 0..10 {
        let stopping = world
            .tasks("web")
            .into_iter()
            .find(|task| !task.is_wanted() && !task.status.state.is_terminal());
        if let Some(task) = stopping.cloned() {
            world.end(&task.id, TaskState::Shutdown);
        }
        for task in pulling(world) {
            world.end(&task, TaskState::Rejected);
        }
        world.pass(6_000);
    }
    world.settle();
}

#[test]
fn a_slow_pull_stops_nothing_in_an_update_or_a_rollback() {
    for (case, mut world) in all_cases().into_iter().enumerate() {
        for change in [World::update, World::roll_back] {
            let old = serving(&world);
            change(&mut world, "web");
            let successors = pulling(&mut world);
            assert_eq!(successors.len(), 1, "case {case}");
            world.pass(600_000);
            world.settle();
            assert_eq!(serving(&world), old, "case {case}");
            world.run();
            assert_eq!(serving(&world), successors, "case {case}");
            world.pass(60_000);
            world.run();
        }
    }
}

#[test]
fn two_mistyped_tags_stop_nothing_and_a_correct_one_completes() {
    for (case, mut world) in all_cases().into_iter().enumerate() {
        let old = serving(&world);
        for _ in 0..2 {
            world.update("web");
            fail_pulls(&mut world);
            assert_eq!(status(&world).0, UpdateState::Paused, "case {case}");
            assert_eq!(serving(&world), old, "case {case}");
            world.pass(1_000);
        }
        world.roll_back("web");
        fail_pulls(&mut world);
        assert_eq!(serving(&world), old, "case {case}");
        world.update("web");
        fewest_serving(&mut world);
        assert_eq!(status(&world).0, UpdateState::Completed, "case {case}");
        assert_eq!(world.running("web")[0].spec_version, world.of("web").spec_version);
    }
}

#[test]
fn an_automatic_rollback_after_a_failed_pull_keeps_the_old_task() {
    let mut world = service(1, |config| config.failure_action = Some(Action::ROLLBACK));
    let old = serving(&world);
    world.update("web");
    fail_pulls(&mut world);
    world.run();
    assert_eq!(status(&world).0, UpdateState::RollbackCompleted);
    assert_eq!(serving(&world), old);
}

#[test]
fn after_a_long_pull_the_old_task_still_has_a_minute_to_stop() {
    let mut world = service(1, |_| {});
    world.update("web");
    let successor = pulling(&mut world).remove(0);
    world.pass(600_000);
    world.agents();
    for (wait, desired) in
        [(0, TaskState::Ready), (59_999, TaskState::Ready), (1, TaskState::Running)]
    {
        world.pass(wait);
        world.settle();
        assert_eq!(world.state.tasks[&successor].desired, desired);
    }
}

#[test]
fn a_successor_never_starts_while_the_old_task_has_its_port() {
    let mut world = World::new();
    world.node("n1");
    world.global("web", host_port);
    world.run();
    world.pass(1_000);
    world.update("web");
    let successor = pulling(&mut world).remove(0);
    assert_eq!(ServiceTaskCounts::of(&world.state, world.of("web")).desired, 1);
    world.agents();
    world.settle();
    world.pass(600_000);
    world.settle();
    assert_eq!(world.state.tasks[&successor].desired, TaskState::Ready);
}

#[test]
fn when_the_registry_returns_the_retries_respect_the_parallelism() {
    let mut world = service(3, |config| config.failure_action = Some(Action::CONTINUE));
    world.update("web");
    fail_pulls(&mut world);
    assert_eq!(pulling(&mut world).len(), 3);
    world.pass(60_000);
    assert_eq!(fewest_serving(&mut world), 2);
    assert_eq!(status(&world).0, UpdateState::Completed);
}

#[test]
fn the_status_reports_rejected_successors_although_the_old_task_serves() {
    let mut world = service(1, |config| config.failure_action = Some(Action::CONTINUE));
    world.update("web");
    fail_pulls(&mut world);
    let retry = pulling(&mut world).remove(0);
    world.end(&retry, TaskState::Rejected);
    world.settle();
    let findings = cluster_status(&world.state, &HealthReports::new(), world.now).findings;
    assert!(
        findings.iter().any(|finding| finding.what.contains("could not start")),
        "{findings:?}"
    );
}

#[test]
fn an_update_spreads_its_tasks_as_if_the_old_ones_had_stopped() {
    for parallelism in 0..3 {
        let mut world = World::new();
        world.node("n1");
        world.service("web", 3, &[], |spec| {
            spec.update_config.get_or_insert_default().parallelism = Some(parallelism);
        });
        world.run();
        world.node("n2");
        world.node("n3");
        for _ in 0..2 {
            world.update("web");
            fewest_serving(&mut world);
            let nodes =
                BTreeSet::from_iter(world.running("web").into_iter().map(|task| &task.node_id));
            assert_eq!(nodes.len(), 3, "parallelism {parallelism}");
        }
    }
}

#[test]
fn a_mistyped_constraint_stops_nothing_even_if_the_nodes_change() {
    let mut world = service(3, |_| {});
    world.revise("web", Revision::Placement, |spec| {
        let placement = spec.task_template.as_mut().unwrap().placement.get_or_insert_default();
        placement.constraints = Some(vec!["node.labels.dsik==ssd".to_owned()]);
    });
    world.run();
    for node in ["n1", "n2", "n3"] {
        world.give_volume(node);
    }
    assert_eq!(fewest_serving(&mut world), 3);
}

fn full_subnet() -> World {
    let mut world = three_nodes();
    world.network("small", "10.0.9.0/29");
    world.network("wide", "10.0.8.0/24");
    world.service("web", 8, &["small", "wide"], |_| {});
    world.run();
    let fitting = world.running("web").len();
    world.scale("web", i64::try_from(fitting).unwrap());
    world.run();
    world
}

#[test]
fn in_a_full_subnet_a_mistyped_tag_stops_nothing() {
    let mut world = full_subnet();
    let old = serving(&world);
    world.update("web");
    fail_pulls(&mut world);
    assert_eq!(status(&world).0, UpdateState::Paused);
    assert_eq!(serving(&world), old);
}

#[test]
fn in_a_full_subnet_the_successor_gets_the_old_address_before_other_tasks() {
    let mut world = full_subnet();
    let fitting = serving(&world).len();
    world.service("other", 1, &["small"], |spec| {
        spec.endpoint_spec = serde_json::from_str(r#"{"Mode": "dnsrr"}"#).unwrap();
    });
    world.run();
    world.update("web");
    assert_eq!(fewest_serving(&mut world), fitting - 1);
    assert_eq!(status(&world).0, UpdateState::Completed);
    for task in world.running("web") {
        let networks = Vec::from_iter(task.networks.iter().map(|held| &held.network_id));
        assert_eq!(networks, ["net-small", "net-wide"]);
    }
}

#[test]
fn a_task_that_exits_during_a_paused_update_restarts_with_its_own_specification() {
    for (case, mut world) in all_cases().into_iter().enumerate() {
        world.set_service("web", |service| service.image_id = Some("good".to_owned()));
        world.update("web");
        world.set_service("web", |service| service.image_id = Some("broken".to_owned()));
        fail_pulls(&mut world);
        for restarts in 1..3 {
            world.pass(1_000);
            world.end(&serving(&world)[0], TaskState::Failed);
            world.run();
            assert!(serving(&world).is_empty(), "case {case}: the restart delay applies");
            world.pass(5_000);
            world.run();
            let task = world.running("web")[0];
            assert_eq!((is_new(task), task.restarts), (false, restarts), "case {case}");
            let assigned = crate::assignment::assigned_task(&world.state, task);
            assert_eq!(assigned.image_id.as_deref(), Some("good"));
        }
        world.update("web");
        fewest_serving(&mut world);
        assert_eq!(status(&world).0, UpdateState::Completed, "case {case}");
        assert!(is_new(world.running("web")[0]));
    }
}

#[test]
fn a_node_that_is_lost_during_a_paused_update_costs_no_replica() {
    for node in ["n1", "n2", "n3"] {
        let mut world = service(3, |_| {});
        world.update("web");
        fail_pulls(&mut world);
        world.pass(1);
        world.lose(node);
        world.run();
        assert_eq!(world.running("web").iter().filter(|task| !is_new(task)).count(), 3, "{node}");
    }
}

#[test]
fn a_task_of_an_earlier_version_gets_only_the_login_for_its_own_registry() {
    let mut world = service(1, |_| {});
    let deploy = |world: &mut World, registry: &str| {
        world.revise("web", Revision::Tasks, |spec| {
            let container = spec.task_template.as_mut().unwrap().container_spec.as_mut().unwrap();
            container.image = Some(format!("{registry}/web:1"));
        });
        let login = registry.as_bytes().to_vec();
        world.set_service("web", |service| service.registry_auth = Some(login.into()));
    };
    deploy(&mut world, "a.example");
    let task = made(&mut world);
    let login = |world: &World| crate::assignment::assigned_task(&world.state, &task).registry_auth;
    deploy(&mut world, "b.example");
    assert_eq!(login(&world).unwrap().bytes(), b"a.example");
    deploy(&mut world, "c.example");
    assert!(login(&world).is_none());
}

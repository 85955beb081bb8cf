//! Updates on nodes that are full.
use super::*;
use serde_json::{from_value, json};
use shoal_model::docker::ServiceSpec;

pub(super) fn one_per_node(spec: &mut ServiceSpec) {
    spec.task_template.get_or_insert_default().placement.get_or_insert_default().max_replicas =
        Some(1);
}

pub(super) fn host_port(spec: &mut ServiceSpec) {
    let port =
        json!({ "Protocol": "tcp", "TargetPort": 80, "PublishedPort": 80, "PublishMode": "host" });
    spec.endpoint_spec = from_value(json!({ "Ports": [port] })).unwrap();
}

fn reserve(spec: &mut ServiceSpec, mebibytes: i64) {
    let resources = json!({ "Reservations": { "MemoryBytes": mebibytes << 20 } });
    spec.task_template.get_or_insert_default().resources = from_value(resources).unwrap();
}

pub(super) fn most_memory(spec: &mut ServiceSpec) {
    reserve(spec, 600);
}

/// Without `replicas` the service is global.
fn limited(replicas: Option<i64>, limit: fn(&mut ServiceSpec)) -> World {
    let mut world = three_nodes();
    let edit = |spec: &mut ServiceSpec| {
        spec.update_config.get_or_insert_default().order = Some(Order::START_FIRST);
        limit(spec);
    };
    match replicas {
        Some(replicas) => world.service("web", replicas, &[], edit),
        None => world.global("web", edit),
    }
    world.run();
    world
}

/// Lets the update go on for a while. Returns the lowest number of tasks that served meanwhile.
pub(super) fn fewest_serving(world: &mut World) -> usize {
    let counts = (0..100).map(|_| {
        world.settle();
        let serving =
            world.running("web").iter().filter(|t| t.desired == TaskState::Running).count();
        world.agents();
        world.pass(1_000);
        serving
    });
    counts.min().unwrap()
}

#[test]
fn without_room_the_old_tasks_stop_first_one_by_one_and_the_message_says_why() {
    for (replicas, limit, cause) in [
        (Some(3), one_per_node as fn(&mut ServiceSpec), "max replicas per node"),
        (Some(3), host_port, "host-mode port"),
        (Some(3), most_memory, "reserved resources"),
        (None, host_port, "host-mode port"),
        (None, most_memory, "reserved resources"),
    ] {
        let mut world = limited(replicas, limit);
        world.update("web");
        world.settle();
        assert_eq!(new(&world)[0].desired, TaskState::Ready, "{cause}");
        assert_eq!(fewest_serving(&mut world), 2, "{cause}");
        let message = format!(
            "update completed (stop-first, as no node has room for an extra task: {cause})"
        );
        assert_eq!(status(&world), (UpdateState::Completed, message));
    }
}

#[test]
fn with_one_spare_node_each_new_task_waits_for_the_room_of_the_last_old_one() {
    for limit in [one_per_node, host_port, most_memory] {
        let mut world = limited(Some(2), limit);
        world.revise("web", Revision::None, |spec| {
            spec.update_config.get_or_insert_default().failure_action = Some(Action::CONTINUE);
        });
        world.update("web");
        assert_eq!(fewest_serving(&mut world), 2);
        assert_eq!(status(&world), (UpdateState::Completed, "update completed".to_owned()));
    }
}

#[test]
fn an_old_task_stays_if_the_new_one_would_not_fit_in_its_place() {
    let mut world = limited(Some(3), most_memory);
    world.revise("web", Revision::Tasks, |spec| reserve(spec, 2_000));
    assert_eq!(fewest_serving(&mut world), 3);
    assert_eq!(status(&world), (UpdateState::Updating, "update in progress".to_owned()));
}

fn overfull(replicas: i64, order: Order, limit: fn(&mut ServiceSpec)) -> World {
    let mut world = three_nodes();
    world.service("web", replicas, &[], |spec| {
        spec.update_config.get_or_insert_default().order = Some(order);
        limit(spec);
    });
    world.run();
    world
}

#[test]
fn replicas_without_room_do_not_hold_back_the_others() {
    for order in [Order::STOP_FIRST, Order::START_FIRST] {
        for limit in [one_per_node, host_port, most_memory] {
            let mut world = overfull(5, order, limit);
            world.update("web");
            assert_eq!(fewest_serving(&mut world), 2, "{order:?}");
            assert_eq!(world.running("web").iter().filter(|task| is_new(task)).count(), 3);
            let (state, message) = status(&world);
            assert_eq!(state, UpdateState::Completed, "{order:?}");
            assert!(message.ends_with("; 2 replicas still wait for a node"), "{message}");
        }
    }
}

#[test]
fn a_replica_without_room_holds_back_a_specification_that_fits_nowhere() {
    for order in [Order::STOP_FIRST, Order::START_FIRST] {
        let mut world = overfull(4, order, most_memory);
        world.revise("web", Revision::Tasks, |spec| reserve(spec, 2_000));
        assert_eq!(fewest_serving(&mut world), 3);
        assert_eq!(new(&world).len(), 1);
        assert_eq!(status(&world), (UpdateState::Updating, "update in progress".to_owned()));
    }
}

#[test]
fn a_full_node_does_not_hold_back_the_update_of_a_global_service() {
    let mut world = three_nodes();
    world.service("other", 1, &[], most_memory);
    world.run();
    world.global("web", most_memory);
    world.run();
    world.update("web");
    assert_eq!(fewest_serving(&mut world), 1);
    let message = "update completed; 1 replica still waits for a node".to_owned();
    assert_eq!(status(&world), (UpdateState::Completed, message));
}

//! Services that exchange their host-mode ports.
use super::*;
use serde_json::{from_value, json};
use shoal_model::docker::ServiceSpec;

fn publish(spec: &mut ServiceSpec, port: usize) {
    let port = json!({ "Protocol": "tcp", "TargetPort": 80, "PublishedPort": port, "PublishMode": "host" });
    spec.endpoint_spec = from_value(json!({ "Ports": [port] })).unwrap();
}

/// Each service runs on all three nodes, and is updated to the next service's port.
fn rotate(names: &[&str], order: Order) -> World {
    let mut world = three_nodes();
    for (index, name) in names.iter().enumerate() {
        // This gives the services' slots different nodes.
        let late_node = format!("n{}", index + 1);
        world.set_node(&late_node, |node| node.availability = Availability::Pause);
        world.service(name, 3, &[], |spec| {
            spec.update_config.get_or_insert_default().order = Some(order);
            publish(spec, 80 + index);
        });
        world.run();
        world.set_node(&late_node, |node| node.availability = Availability::Active);
        world.run();
    }
    world.pass(60_000);
    for (index, name) in names.iter().enumerate() {
        world.revise(name, Revision::Tasks, |spec| publish(spec, 80 + (index + 1) % names.len()));
        world.settle();
    }
    world
}

fn ports(world: &World, name: &str) -> Vec<usize> {
    world.running(name).iter().map(|task| task.host_ports[0].published.into()).collect()
}

fn assert_no_port_is_opened_twice(world: &World) {
    let mut open = std::collections::BTreeSet::new();
    for task in world.state.tasks.values().filter(|task| task.occupied_node().is_some()) {
        if task.desired == TaskState::Running || task.status.state == TaskState::Running {
            assert!(open.insert((&task.node_id, task.host_ports[0])), "{task:?}");
        }
    }
}

#[test]
fn services_exchange_their_ports_one_node_at_a_time() {
    for order in [Order::STOP_FIRST, Order::START_FIRST] {
        for names in [&["web", "api"][..], &["web", "api", "db"]] {
            let mut world = rotate(names, order);
            for _ in 0..60 {
                world.settle();
                assert_no_port_is_opened_twice(&world);
                assert!(names.iter().all(|name| world.running(name).len() >= 2));
                world.agents();
                world.pass(1_000);
            }
            for (index, name) in names.iter().enumerate() {
                assert_eq!(ports(&world, name), [80 + (index + 1) % names.len(); 3], "{order:?}");
            }
        }
    }
}

#[test]
fn a_mistyped_tag_in_a_swap_stops_neither_service_and_a_rollback_frees_the_port() {
    let mut world = rotate(&["web", "api"], Order::STOP_FIRST);
    let waiting = made(&mut world).id;
    world.end(&waiting, TaskState::Ready);
    let mistyped = world.run_until("api", is_new).id;
    world.end(&mistyped, TaskState::Rejected);
    world.settle();
    world.pass(600_000);
    world.settle();
    world.roll_back("api");
    world.run();
    assert_eq!(ports(&world, "web"), [80; 3]);
    assert_eq!(ports(&world, "api"), [81; 3]);
    assert!(made(&mut world).status.err.contains("host-mode port already in use"));
}

use crate::{
    Revision, moves,
    testing::{World, volume},
};
use serde_json::json;
use shoal_model::{
    Availability, MoveRequest, NodeDescription, Object, Task, TaskState, UpdateState, docker,
};

fn describe(world: &mut World, node: &str, edit: impl FnOnce(&mut NodeDescription)) {
    world.set_node(node, |node| edit(node.description.as_mut().unwrap()));
}

fn cluster() -> World {
    let mut world = World::new();
    for id in ["n1", "n2", "n3"] {
        world.node(id);
    }
    world
}

/// A member of the group. One called `client` shares the network of `vpn`, and is never restarted.
fn member(world: &mut World, name: &str, edit: impl FnOnce(&mut docker::ServiceSpec)) {
    world.service(name, 1, &[], |spec| {
        set_label(spec, "shoal.placement.group", "g");
        if name == "client" {
            let template = json!({
                "ContainerSpec": { "Labels": { "shoal.network.of": "vpn" } },
                "RestartPolicy": { "Condition": "none" },
            });
            spec.task_template = serde_json::from_value(template).unwrap();
        }
        edit(spec);
    });
}

fn set_label(spec: &mut docker::ServiceSpec, name: &str, value: &str) {
    spec.labels.get_or_insert_default().insert(name.to_owned(), value.to_owned());
}

fn member_with_data(world: &mut World, name: &str, node: &str) {
    describe(world, node, |node| {
        node.volumes.push(name.to_owned());
        node.volumes.sort();
    });
    member(world, name, |spec| {
        let container = spec.task_template.as_mut().unwrap().container_spec.as_mut().unwrap();
        container.mounts = Some(vec![volume(name)]);
    });
}

fn nodes(world: &mut World, services: &str) -> String {
    world.run();
    let tasks = services.split(' ').flat_map(|name| world.running(name));
    Vec::from_iter(tasks.filter_map(|task| task.node_id.clone())).join(" ")
}

#[test]
fn a_group_leaves_a_drained_node_together_and_returns_to_its_home() {
    let mut world = cluster();
    for name in ["a", "b", "c"] {
        member(&mut world, name, |spec| set_label(spec, "shoal.placement.home", "host-n2"));
    }
    assert_eq!(nodes(&mut world, "a b c"), "n2 n2 n2");
    world.set_node("n2", |node| node.availability = Availability::Drain);
    assert_eq!(nodes(&mut world, "a b c"), "n1 n1 n1");
    world.set_node("n2", |node| node.availability = Availability::Active);
    assert_eq!(nodes(&mut world, "a b c"), "n2 n2 n2");
}

#[test]
fn the_owner_follows_the_data_of_a_later_client_and_stays_there() {
    let mut world = cluster();
    member(&mut world, "vpn", |spec| set_label(spec, "shoal.placement.home", "host-n1"));
    assert_eq!(nodes(&mut world, "vpn"), "n1");
    member_with_data(&mut world, "client", "n3");
    assert_eq!(nodes(&mut world, "vpn client"), "n3 n3");
    world.update("vpn");
    assert_eq!(nodes(&mut world, "vpn client"), "n3 n3");
}

#[test]
fn the_planned_node_of_a_new_volume_comes_before_the_home() {
    let mut world = cluster();
    member(&mut world, "vpn", |spec| {
        set_label(spec, "shoal.placement.home", "host-n1");
        set_label(spec, "shoal.volume.first-node", "n3");
        let container = spec.task_template.as_mut().unwrap().container_spec.as_mut().unwrap();
        container.mounts = Some(vec![volume("keys")]);
    });
    assert_eq!(nodes(&mut world, "vpn"), "n3");
}

#[test]
fn a_shared_network_stays_together_when_the_rest_of_the_group_cannot() {
    let mut world = cluster();
    member_with_data(&mut world, "db", "n2");
    member_with_data(&mut world, "client", "n3");
    member(&mut world, "vpn", |_| {});
    assert_eq!(nodes(&mut world, "db vpn client"), "n2 n3 n3");
}

#[test]
fn a_client_waits_while_its_data_and_the_owners_are_on_different_nodes() {
    let mut world = cluster();
    member_with_data(&mut world, "vpn", "n2");
    member_with_data(&mut world, "client", "n3");
    assert_eq!(nodes(&mut world, "vpn client"), "n2");
    let why = &world.tasks("client")[0].status.err;
    assert!(why.contains("vpn can run on host-n2; client can run on host-n3"), "{why}");
}

#[test]
fn the_volumes_of_a_shared_network_move_together() {
    let mut world = cluster();
    member_with_data(&mut world, "vpn", "n2");
    member_with_data(&mut world, "client", "n2");
    world.run();
    let request = MoveRequest { volume: "client".to_owned(), ..MoveRequest::default() };
    world.apply(moves::begin(&world.state, &request, world.now).unwrap());
    assert_eq!(world.state.nodes["n2"].volume_moves[0].volumes, ["client", "vpn"]);
}

#[test]
fn a_service_of_another_stack_is_no_owner() {
    let mut world = cluster();
    member(&mut world, "vpn", |spec| set_label(spec, "com.docker.stack.namespace", "other"));
    member(&mut world, "client", |_| {});
    world.pass(60_000);
    assert_eq!(nodes(&mut world, "client"), "");
}

#[test]
fn a_client_that_loses_its_network_is_replaced_and_fails_no_update() {
    let mut world = cluster();
    member(&mut world, "vpn", |_| {});
    member(&mut world, "client", |_| {});
    world.run();
    world.update("client");
    world.run();
    let task = world.running("client")[0].id.clone();
    world.end(&task, TaskState::Shutdown);
    world.pass(60_000);
    assert_eq!(nodes(&mut world, "vpn client"), "n1 n1");
    assert_eq!(world.of("client").update_status.as_ref().unwrap().state, UpdateState::Completed);
}

/// Updates both services. The client's successor is prepared, while the owner's has only a node.
fn update_both(config: &serde_json::Value, edit_owner: fn(&mut docker::ServiceSpec)) -> World {
    let mut world = cluster();
    for name in ["vpn", "client"] {
        member(&mut world, name, |spec| {
            spec.update_config = serde_json::from_value(config.clone()).unwrap();
        });
    }
    world.run();
    world.pass(60_000);
    world.set_service("vpn", |service| edit_owner(&mut service.spec));
    world.update("vpn");
    world.update("client");
    world.settle();
    let mut task = successor(&world, "client");
    task.status.state = TaskState::Ready;
    world.put(Object::Task(task.into()));
    world.settle();
    world
}

fn successor(world: &World, name: &str) -> Task {
    let version = world.of(name).spec_version;
    let new =
        Vec::from_iter(world.tasks(name).into_iter().filter(|task| task.spec_version == version));
    assert_eq!(new.len(), 1, "{new:?}");
    new[0].clone()
}

#[test]
fn an_updated_client_does_not_start_in_a_network_that_is_about_to_be_replaced() {
    for order in ["stop-first", "start-first"] {
        let mut world = update_both(&json!({ "Order": order }), |_| {});
        world.pass(600_000);
        world.settle();
        assert_eq!(world.running("client").len(), 1, "{order}");
        assert_eq!(successor(&world, "client").desired, TaskState::Ready, "{order}");
        world.run();
        assert_eq!(world.running("client"), [&successor(&world, "client")], "{order}");
    }
}

#[test]
fn a_client_that_ends_with_the_old_owner_is_followed_by_its_prepared_successor() {
    let mut world = update_both(&json!({ "Order": "start-first" }), |_| {});
    let old = world.running("client")[0].id.clone();
    world.end(&old, TaskState::Shutdown);
    world.settle();
    assert_eq!(successor(&world, "client").desired, TaskState::Running);
}

#[test]
fn a_client_does_not_wait_for_an_owner_whose_update_fails() {
    for action in ["pause", "continue", "rollback"] {
        let mut world = update_both(&json!({ "FailureAction": action }), |_| {});
        world.end(&successor(&world, "vpn").id, TaskState::Rejected);
        world.settle();
        assert!(world.running("client").is_empty(), "{action}");
    }
}

#[test]
fn a_client_does_not_wait_for_an_owner_that_finds_no_room() {
    let world = update_both(&json!({}), |spec| {
        let resources = json!({ "Reservations": { "MemoryBytes": 1_i64 << 50 } });
        spec.task_template.as_mut().unwrap().resources = serde_json::from_value(resources).unwrap();
    });
    assert_eq!(successor(&world, "vpn").status.state, TaskState::Pending);
    assert!(world.running("client").is_empty());
}

/// Changes the placement in a way that keeps the task, and with it the earlier constraints.
fn constrain(world: &mut World, name: &str, constraint: &str) {
    world.revise(name, Revision::Placement, |spec| {
        let placement = json!({ "Constraints": [constraint] });
        spec.task_template.as_mut().unwrap().placement = serde_json::from_value(placement).unwrap();
    });
    world.run();
}

#[test]
fn moves_and_groups_follow_the_constraints_of_the_service_and_not_of_its_task() {
    let mut world = cluster();
    member_with_data(&mut world, "db", "n2");
    member(&mut world, "web", |_| {});
    for name in ["db", "web"] {
        constrain(&mut world, name, "node.hostname==host-n2");
        world.update(name);
        world.run();
        constrain(&mut world, name, "node.hostname!=host-n3");
    }
    let move_to = |node: &str| {
        let request =
            MoveRequest { volume: "db".into(), to: Some(node.into()), ..Default::default() };
        moves::begin(&world.state, &request, world.now)
    };
    move_to("n1").unwrap();
    assert!(move_to("n3").unwrap_err().contains("node.hostname!=host-n3"));

    world.remove_protected("db");
    world.revise("web", Revision::None, |spec| set_label(spec, "shoal.placement.home", "host-n1"));
    assert_eq!(nodes(&mut world, "web"), "n1");
}

//! What the nodes' traffic shows.
use super::*;
use shoal_model::{AvoidedFor, AvoidedTask, IdleTasks, OverloadedPort};

fn only_finding(scene: &Scene) -> Finding {
    let mut found = scene.findings();
    assert_eq!(found.len(), 1, "{found:?}");
    found.remove(0)
}

#[test]
fn an_avoided_task_has_one_finding_with_its_worst_reason() {
    let mut scene = Scene::healthy();
    let task = scene.world.tasks("web")[0].id.clone();
    for (node, reason) in [("a", AvoidedFor::Slowness), ("b", AvoidedFor::Silence)] {
        let avoided = AvoidedTask { task: task.clone(), reason, since: Timestamp(5) };
        scene.report(node, |health| health.traffic.avoided.push(avoided));
    }
    let ejected = EjectedTask { task, times: 4, since: Timestamp(5) };
    scene.report("c", |health| health.ejected.push(ejected));
    let found = only_finding(&scene);
    assert_eq!((found.fault, found.object.as_str()), (Fault::BackendEjected, "service web"));
    assert!(found.what.contains("does not respond to it; it is avoided on host-a"), "{found:?}");
}

#[test]
fn a_task_is_not_blamed_for_a_lossy_path() {
    let mut scene = Scene::healthy();
    let on_b = scene.world.tasks("web").into_iter().find(|task| task.occupied_node() == Some("b"));
    let task = on_b.unwrap().id.clone();
    let avoided = AvoidedTask { task, reason: AvoidedFor::Loss, since: Timestamp(5) };
    scene.report("a", |health| health.traffic.avoided.push(avoided));
    scene.path("a", &["b"], PathFault::Loss(20));
    assert_eq!(only_finding(&scene).fault, Fault::PacketLoss);
}

#[test]
fn a_task_is_not_blamed_while_a_repair_of_its_node_explains_its_failures() {
    for explains_failures in [true, false] {
        let mut scene = Scene::healthy();
        let tasks = scene.world.tasks("web");
        let on_b = tasks.into_iter().find(|task| task.occupied_node() == Some("b"));
        let task = on_b.unwrap().id.clone();
        let avoided = AvoidedTask { task, reason: AvoidedFor::Silence, since: Timestamp(5) };
        scene.report("a", |health| health.traffic.avoided.push(avoided));
        let repair = shoal_model::RepairedObject { explains_failures, ..repair(1) };
        scene.report("b", |health| health.repairs.push(repair));
        let faults = Vec::from_iter(scene.findings().iter().map(|found| found.fault));
        assert!(faults.contains(&Fault::NodeRepaired));
        assert_eq!(faults.contains(&Fault::BackendEjected), !explains_failures);
    }
}

#[test]
fn the_mesh_is_a_remedy_for_overload_only_if_clients_do_not_use_it_yet() {
    for is_proxied in [false, true] {
        let mut scene = Scene::healthy();
        let service = scene.world.tasks("web")[0].service_id.to_string();
        let port = OverloadedPort { service, port: 80, is_proxied, since: Timestamp(5) };
        scene.report("b", |health| health.traffic.overloaded.push(port));
        let found = only_finding(&scene);
        assert_eq!(found.fault, Fault::ServiceOverloaded);
        assert!(found.remedy.contains("`shoal service scale web=6`"), "{found:?}");
        assert_eq!(found.remedy.contains("shoal.http.ports=80"), !is_proxied, "{found:?}");
    }
}

#[test]
fn a_replica_is_idle_only_if_the_busy_callers_of_all_nodes_leave_it_so() {
    let mut scene = Scene::healthy();
    let tasks = Vec::from_iter(scene.world.tasks("web").into_iter().cloned());
    let using = |used: usize| {
        let others = tasks.iter().filter(|task| task.id != tasks[used].id);
        let ids = others.map(|task| task.id.clone()).collect();
        IdleTasks { service: tasks[0].service_id.to_string(), tasks: ids, since: Timestamp(5) }
    };
    scene.report("a", |health| health.traffic.idle.push(using(0)));
    scene.report("b", |health| health.traffic.idle.push(using(1)));
    let found = only_finding(&scene);
    assert_eq!(found.fault, Fault::ReplicasIdle);
    assert!(found.what.ends_with(&format!("send no work to {}", tasks[2].name)), "{found:?}");
    scene.report("c", |health| health.traffic.idle.push(using(2)));
    assert_eq!(scene.findings(), []);
}

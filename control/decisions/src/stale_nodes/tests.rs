use super::*;
use crate::{
    HealthReports, daemon_ends, explain_service,
    testing::{World, volume},
};
use shoal_model::{Fault, Grace, NodeState, docker};

/// `db` runs on n2, whose daemon has ended. `web` shares its network, and `other` does not.
fn world() -> World {
    let mut world = World::new();
    world.network("app", "10.0.1.0/24");
    world.network("apart", "10.0.2.0/24");
    world.node("n2");
    world.service("db", 1, &["app"], |spec| {
        let container = spec.task_template.as_mut().unwrap().container_spec.get_or_insert_default();
        container.mounts = Some(vec![volume("rows")]);
    });
    world.run();
    world.node("n1");
    world.set_node("n2", |node| node.availability = Availability::Pause);
    world.service("web", 1, &["app"], |_| {});
    world.service("other", 1, &["apart"], |_| {});
    world.run();
    world.set_node("n2", daemon_ends);
    world
}

fn follows(node: &mut Node) {
    node.grace = Some(Grace { announced: true, tunnel: true, follows: true });
}

/// The daemon returns, the supervisor follows, the host dies, or the grace ends.
const ENDS: [fn(&mut Node); 4] = [
    |node| node.status.state = NodeState::Ready,
    follows,
    |node| (node.status.state, node.grace) = (NodeState::Down, Some(Grace::default())),
    |node| (node.status.state, node.grace) = (NodeState::Down, None),
];

/// What the service's only finding says.
fn finding(world: &World, service: &str) -> String {
    let (id, health) = (&world.of(service).id, HealthReports::default());
    let found = explain_service(&world.state, &health, id, world.now).unwrap().findings;
    assert!(found.len() == 1 && found[0].fault == Fault::NodeDown, "{found:?}");
    found[0].what.clone()
}

#[test]
fn tasks_and_jobs_wait_while_a_node_with_a_backend_on_their_network_gets_no_tables() {
    for end in ENDS {
        let mut world = world();
        world.service("new", 1, &["app"], |_| {});
        world.service("job", 1, &["app"], |spec| {
            let replicated_job = Some(Default::default());
            spec.mode = Some(docker::ServiceSpecMode { replicated_job, ..Default::default() });
        });
        world.scale("other", 2);
        world.run();
        assert!(world.tasks("other").iter().all(|task| task.status.state == TaskState::Running));
        for service in ["new", "job"] {
            let status = &world.tasks(service)[0].status;
            assert_eq!(status.state, TaskState::Pending);
            assert!(status.err.contains("n2: its tasks on network app"), "{status:?}");
            assert!(finding(&world, service).ends_with(&status.err));
        }
        world.set_node("n2", end);
        world.run();
        assert!(["new", "job"].iter().all(|service| world.tasks(service)[0].is_assigned()));
    }
}

#[test]
fn an_update_keeps_the_old_task_while_a_node_would_not_learn_of_the_new_one() {
    for end in ENDS {
        let mut world = world();
        world.update("web");
        world.update("other");
        world.run();
        assert_eq!(["web", "other"].map(|service| world.tasks(service).len()), [1, 2]);
        assert!(is_backend(&world.state, world.tasks("web")[0]));
        assert!(finding(&world, "web").ends_with("n2: it would not learn of the new tasks"));
        world.set_node("n2", end);
        world.run();
        assert_eq!(world.tasks("web").len(), 2);
        assert_eq!(world.of("web").update_status.as_ref().unwrap().message, "update in progress");
    }
}

#[test]
fn a_task_outlasts_the_start_of_its_successor_while_a_node_would_not_learn_of_that() {
    for (end, replicas) in ENDS.into_iter().flat_map(|end| [(end, 1), (end, 2)]) {
        let mut world = world();
        world.set_node("n2", follows);
        world.service("shop", replicas, &["app"], |spec| {
            let order = Some(docker::ServiceSpecUpdateConfigOrderEnum::START_FIRST);
            spec.update_config =
                Some(docker::ServiceSpecUpdateConfig { order, ..Default::default() });
        });
        world.run();
        let old = Vec::from_iter(world.tasks("shop").iter().map(|task| task.id.clone()));
        let serving = |world: &World| {
            let tasks = old.iter().map(|id| world.state.tasks.get(id).unwrap());
            tasks.filter(|task| is_backend(&world.state, task)).count()
        };
        world.update("shop");
        world.settle();
        world.set_node("n2", daemon_ends);
        world.run();
        assert_eq!((serving(&world), world.running("shop").len()), (old.len(), old.len() + 1));
        let reason = update_waits(world.of("shop")).unwrap();
        assert!(reason.ends_with("n2: it would not learn of the new tasks"));
        world.set_node("n2", end);
        for _ in 0..3 {
            world.run();
            assert_eq!(update_waits(world.of("shop")), None);
            world.pass(6_000);
        }
        world.run();
        assert_eq!(serving(&world), 0);
        assert_eq!(world.of("shop").update_status.as_ref().unwrap().message, "update completed");
    }
}

#[test]
fn an_update_leaves_a_database_in_service_until_its_daemon_is_back() {
    let mut world = world();
    world.set_node("n2", |node| node.description.as_mut().unwrap().volumes.push("rows".into()));
    world.set_node("n2", follows);
    world.update("db");
    world.run();
    assert!(is_backend(&world.state, world.tasks("db")[0]));
    assert!(finding(&world, "db").ends_with("a task and its volume are there"));
}

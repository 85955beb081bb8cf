use super::*;
use crate::{assignment, testing::World};
use shoal_labels::FAILOVER as FAILOVER_LABEL;
use shoal_model::{Object, Task};

const SECOND: Duration = Duration::from_secs(1);

/// Two nodes with a task of `web` each. `db` has its only task on n2, and so has `quick`.
fn world() -> World {
    let mut world = World::new();
    world.network("app", "10.0.1.0/24");
    world.node("n2");
    world.service("db", 1, &["app"], |_| {});
    world.service("quick", 1, &["app"], |spec| {
        spec.labels = Some([(FAILOVER_LABEL.to_owned(), "fast".to_owned())].into());
    });
    world.run();
    world.node("n1");
    world.service("web", 2, &["app"], |_| {});
    world.global("agent", |_| {});
    world.run();
    world
}

/// Lets n2 be silent for so many seconds. Its tunnel last answered `tunnel` seconds before.
fn silent(world: &mut World, daemon: u32, tunnel: Option<u32>) {
    let silence = Silence { daemon: SECOND * daemon, tunnel: tunnel.map(|s| SECOND * s) };
    if let Some(node) = Clocks::of(&world.state).judge(&world.state.nodes["n2"], silence) {
        world.put(Object::Node(Box::new(node)));
    }
    world.run();
}

/// Services that still want their task on n2.
fn kept(world: &World) -> Vec<&'static str> {
    let there = |task: &&Task| task.node_id.as_deref() == Some("n2");
    let all = ["agent", "db", "quick", "web"].into_iter();
    all.filter(|name| world.running(name).iter().any(there)).collect()
}

/// Services with a backend on n2, in the table of n1.
fn backends(world: &World) -> Vec<String> {
    let services = assignment(&world.state, "n1").table.services;
    let serve = services.iter().filter(|s| s.tasks.iter().any(|t| t.serving && t.node_id == "n2"));
    serve.map(|service| service.name.clone()).collect()
}

#[test]
fn traffic_leaves_a_silent_node_after_three_seconds_and_tasks_after_fifteen() {
    let mut world = world();
    silent(&mut world, 2, None);
    assert_eq!(backends(&world), ["db", "quick", "web"]);
    for seconds in [3, 14] {
        silent(&mut world, seconds, None);
        assert_eq!(world.state.nodes["n2"].status.state, NodeState::Down);
        assert_eq!((backends(&world).len(), kept(&world)), (0, vec!["agent", "db", "web"]));
    }
    silent(&mut world, 15, None);
    assert!(kept(&world).is_empty());
    assert_eq!(world.running("web").len(), 2);
}

#[test]
fn a_node_that_returns_in_time_serves_with_the_same_tasks() {
    let mut world = world();
    silent(&mut world, 10, None);
    world.set_node("n2", |node| node.status.state = NodeState::Ready);
    world.run();
    assert_eq!(backends(&world), ["db", "web"]);
    assert_eq!(world.state.nodes["n2"].grace, None);
}

#[test]
fn scaling_down_removes_the_task_on_a_silent_node_first() {
    let mut world = world();
    world.scale("web", 3);
    world.run();
    silent(&mut world, 5, None);
    world.scale("web", 2);
    world.run();
    assert_eq!(kept(&world), ["agent", "db"]);
}

#[test]
fn a_daemon_that_ends_in_order_gets_two_minutes_and_all_its_tasks_serve() {
    let mut world = world();
    world.set_node("n2", daemon_ends);
    for (daemon, tunnel) in [(0, None), (4, None), (119, Some(1))] {
        silent(&mut world, daemon, tunnel);
        assert_eq!((backends(&world).len(), kept(&world).len()), (3, 4), "{daemon} s");
    }
    silent(&mut world, 119, Some(30));
    assert_eq!((backends(&world).len(), kept(&world).len()), (0, 4), "its tunnel is gone");
    silent(&mut world, 120, Some(1));
    assert!(kept(&world).is_empty());
    world.set_node("n2", daemon_ends);
    assert_eq!(world.state.nodes["n2"].grace, None, "a late message changes nothing");
}

#[test]
fn a_node_whose_tunnel_answers_keeps_its_tasks_and_serves_where_there_is_no_other() {
    let mut world = world();
    silent(&mut world, 119, Some(1));
    assert_eq!((backends(&world), kept(&world)), (vec!["db".into()], vec!["agent", "db", "web"]));
    silent(&mut world, 120, Some(1));
    assert!(kept(&world).is_empty());

    let mut world = self::world();
    silent(&mut world, 40, Some(14));
    assert_eq!((backends(&world).len(), kept(&world).len()), (0, 3));
    silent(&mut world, 41, Some(15));
    assert!(kept(&world).is_empty());
}

#[test]
fn tasks_stay_for_three_periods_of_the_specification() {
    let mut world = world();
    for (period, clocks) in [(5, [1, 3, 15]), (10, [2, 6, 30]), (60, [12, 36, 180])] {
        world.set_cluster(|cluster| {
            let heartbeat_period = Some(period * 1_000_000_000);
            cluster.spec.dispatcher =
                Some(shoal_model::docker::SwarmSpecDispatcher { heartbeat_period });
        });
        let Clocks { heartbeat, down, lost } = Clocks::of(&world.state);
        assert_eq!([heartbeat, down, lost].map(|time| time.as_secs()), clocks);
    }
    silent(&mut world, 179, None);
    assert_eq!(kept(&world).len(), 3);
}

use super::*;
use crate::{
    Clocks, HealthReports, Silence, calls::check_node_removal, cluster_status, explain_service,
    liveness::applies_tables, serving::is_backend, testing::World,
};
use shoal_model::{Availability, Object, TaskState};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
/// The services with a task on n2.
const THERE: [&str; 4] = ["db", "alone", "quick", "agent"];

/// n2 was refused. `web` runs on n1 and shares a network with `db`, and `other` shares none.
fn world() -> World {
    let mut world = World::new();
    world.network("app", "10.0.1.0/24");
    world.network("apart", "10.0.2.0/24");
    world.node("n2");
    world.service("db", 1, &["app"], |_| {});
    world.service("alone", 1, &[], |_| {});
    world.service("quick", 1, &["app"], |spec| {
        spec.labels = Some([(shoal_labels::FAILOVER.to_owned(), "fast".to_owned())].into());
    });
    world.global("agent", |_| {});
    world.run();
    world.node("n1");
    knock(&mut world, "n2", 6);
    world.service("web", 1, &["app"], |_| {});
    world.service("other", 1, &["apart"], |_| {});
    world.run();
    world
}

fn knock(world: &mut World, id: &str, level: u32) {
    world.set_node(id, |node| {
        let before = node.description.clone().unwrap();
        refuse(node, &NodeDescription { level: ProtocolLevel::new(level), ..before });
    });
    world.run();
}

fn judge(world: &mut World, daemon: Duration, tunnel: Option<Duration>) {
    let silence = Silence { daemon, tunnel };
    if let Some(node) = Clocks::of(&world.state).judge(&world.state.nodes["n2"], silence) {
        world.put(Object::Node(Box::new(node)));
    }
    world.run();
}

fn tasks_there(world: &World) -> Vec<String> {
    let wanted = world.state.tasks_of_node("n2").filter(|task| task.is_wanted());
    wanted.map(|task| task.id.clone()).collect()
}

fn findings(world: &World) -> Vec<Finding> {
    cluster_status(&world.state, &HealthReports::default(), world.now).findings
}

#[test]
fn its_tasks_stay_and_serve_for_as_long_as_its_daemon_asks_for_a_session() {
    let mut world = world();
    let before = tasks_there(&world);
    assert_eq!(before.len(), THERE.len());
    for _ in 0..100 {
        world.pass(8_000);
        judge(&mut world, SECOND * 8, Some(SECOND));
        knock(&mut world, "n2", 6);
    }
    assert_eq!(tasks_there(&world), before);
    assert!(is_backend(&world.state, world.tasks("db")[0]));
    assert_eq!(world.tasks("quick").len(), 1);
}

#[test]
fn a_repeated_refusal_changes_nothing() {
    for tunnel in [Some(SECOND), None] {
        let mut world = world();
        judge(&mut world, SECOND * 8, tunnel);
        let before = world.state.nodes["n2"].clone();
        let mut after = before.clone();
        refuse(&mut after, before.description.as_ref().unwrap());
        assert_eq!(after, before);
    }
}

#[test]
fn its_tasks_are_replaced_when_its_host_fails_too() {
    let mut world = world();
    judge(&mut world, SECOND * 120, None);
    assert!(tasks_there(&world).is_empty());
    knock(&mut world, "n2", 6);
    assert_eq!(world.state.nodes["n2"].grace, None);
}

#[test]
fn updates_wait_only_if_they_concern_it_and_continue_after_its_upgrade() {
    let mut world = world();
    let before = tasks_there(&world);
    for service in ["db", "alone", "web", "other"] {
        world.update(service);
    }
    world.run();
    assert_eq!(tasks_there(&world), before);
    let counts =
        |world: &World| ["db", "alone", "web", "other"].map(|name| world.tasks(name).len());
    assert_eq!(counts(&world), [1, 1, 1, 2]);
    let id = &world.of("web").id;
    let explained =
        explain_service(&world.state, &HealthReports::default(), id, world.now).unwrap();
    assert_eq!(explained.findings[0].fault, Fault::NodeTooOld, "{explained:?}");

    world.set_node("n2", |node| {
        node.status.state = NodeState::Ready;
        node.description.as_mut().unwrap().level = ProtocolLevel::PREVIOUS;
    });
    world.run();
    assert_eq!(counts(&world), [2, 2, 2, 2]);
}

#[test]
fn draining_it_lets_updates_continue() {
    let mut world = world();
    world.update("web");
    world.set_node("n2", |node| node.availability = Availability::Drain);
    world.run();
    assert_eq!(world.tasks("web").len(), 2);
}

#[test]
fn no_start_and_no_stop_elsewhere_waits_for_it() {
    let world = world();
    assert_eq!(world.tasks("web")[0].status.state, TaskState::Running);
    assert!(!applies_tables(&world.state.nodes["n2"]));
}

#[test]
fn it_gets_no_task_before_the_new_leader_has_heard_from_it() {
    let mut world = World::new();
    world.node("n1");
    world.set_node("n1", |node| node.description.as_mut().unwrap().level = ProtocolLevel::new(6));
    world.service("web", 1, &[], |_| {});
    world.run();
    assert_eq!(world.tasks("web")[0].node_id, None);
}

#[test]
fn the_status_names_the_node_and_each_release_to_install() {
    let mut world = world();
    knock(&mut world, "n2", 4);
    let mut found = findings(&world);
    found.retain(|finding| finding.object == "node host-n2");
    let [found] = &found[..] else { panic!("{found:?}") };
    assert_eq!((found.fault, found.severity), (Fault::NodeTooOld, Severity::Warning));
    assert!(found.what.starts_with("the node runs 0.4.0"), "{}", found.what);
    assert!(found.remedy.starts_with("on host-n2, install 0.5.0, then 0.6.0"), "{}", found.remedy);
}

#[test]
fn a_manager_that_is_too_old_is_critical_because_it_can_be_elected() {
    let mut world = world();
    world.set_node("n2", |node| node.role = Role::Manager);
    let found = node_finding(&world.state, &world.state.nodes["n2"]).unwrap();
    assert_eq!(found.severity, Severity::Critical);
    assert!(found.remedy.starts_with("first demote it"), "{}", found.remedy);
}

#[test]
fn only_changes_that_it_misses_get_a_warning() {
    let world = world();
    let warning = |name: &str| service_warning(&world.state, &world.of(name).id);
    assert!(warning("db").unwrap().contains("host-n2"));
    assert_eq!(warning("web"), None);
    assert!(update_warning(&world.state, world.of("web")).unwrap().contains("host-n2"));
    assert_eq!(update_warning(&world.state, world.of("other")), None);
    assert!(ban_warning(&world.state).unwrap().contains("host-n2"));
}

#[test]
fn no_finding_advises_skipping_a_release_even_if_the_leader_is_too_old() {
    let mut world = world();
    for (id, version) in [("n1", "0.8.0"), ("n2", "0.6.0")] {
        world.set_node(id, |node| {
            node.description.as_mut().unwrap().engine_version = version.into()
        });
    }
    let found = findings(&world);
    let differ = found.iter().find(|finding| finding.fault == Fault::VersionsDiffer).unwrap();
    assert!(!differ.remedy.contains("0.8.0"), "{}", differ.remedy);

    world.set_node("n2", |node| node.role = Role::Manager);
    let sent = || ClusterStatus::new(world.now, None, vec![differ.clone()]);
    assert_eq!(check_leader(&world.state, "n1", sent()).findings, sent().findings);
    let corrected = check_leader(&world.state, "n2", sent()).findings;
    let [found] = &corrected[..] else { panic!("{corrected:?}") };
    assert_eq!((found.fault, found.severity), (Fault::NodeTooOld, Severity::Critical));
}

#[test]
fn removing_it_needs_force_while_its_containers_run() {
    let mut world = world();
    let is_allowed = |world: &World, force| check_node_removal(&world.state, "n2", force).is_ok();
    assert!(!is_allowed(&world, false) && is_allowed(&world, true));
    judge(&mut world, SECOND * 120, None);
    assert!(is_allowed(&world, false));
}

#[test]
fn a_node_of_the_previous_release_is_not_too_old() {
    let mut world = World::new();
    world.node("n1");
    world.set_node("n1", |node| node.description.as_mut().unwrap().level = ProtocolLevel::PREVIOUS);
    world.service("web", 1, &[], |_| {});
    world.run();
    assert_eq!(world.running("web").len(), 1);
    assert!(findings(&world).iter().all(|finding| finding.fault != Fault::NodeTooOld));
    assert_eq!(ban_warning(&world.state), None);
}

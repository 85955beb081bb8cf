mod binds;
mod conversions;
mod courses;
mod deleted;
mod renamed;
mod restored;
mod runs;
mod shared;
mod stacks;
mod unnamed;

use super::*;
use crate::{
    HealthReports, Revision, cluster_status, explain_service,
    testing::{World, disposable_volume, volume},
};
use proptest::prelude::*;
use shoal_model::{
    Availability, Change, Fault, NodeState, Object, ObjectKind, Severity, State, Task, TaskState,
    data::DataId, docker,
};
use std::collections::BTreeMap;

const NODES: [&str; 3] = ["n1", "n2", "n3"];

fn cluster() -> World {
    let mut world = World::new();
    NODES.iter().for_each(|node| world.node(node));
    world.settle();
    world
}

fn template(spec: &mut docker::ServiceSpec) -> &mut docker::TaskSpec {
    spec.task_template.get_or_insert_default()
}

fn mount(spec: &mut docker::ServiceSpec, mount: docker::Mount) {
    template(spec)
        .container_spec
        .get_or_insert_default()
        .mounts
        .get_or_insert_default()
        .push(mount);
}

fn pin(spec: &mut docker::ServiceSpec, node: &str) {
    template(spec).placement.get_or_insert_default().constraints =
        Some(vec![format!("node.id == {node}")]);
}

fn read_only(name: &str) -> docker::Mount {
    docker::Mount { read_only: Some(true), ..volume(name) }
}

fn set_volume(world: &mut World, node: &str, name: &str, exists: bool) {
    world.set_node(node, |node| {
        let volumes = &mut node.description.as_mut().unwrap().volumes;
        volumes.retain(|other| other != name);
        volumes.extend(exists.then(|| name.to_owned()));
        volumes.sort();
    });
}

/// Runs the cluster. Nodes make the volumes of their tasks and report them first, except `nas`,
/// which is on a server.
fn run(world: &mut World) {
    loop {
        world.settle();
        let before = world.state.version;
        let state = &world.state;
        let new =
            state.tasks.values().filter(|t| t.is_wanted() && t.status.state < TaskState::Ready);
        let new = new.filter_map(|task| Some((task, state.nodes.get(task.occupied_node()?)?)));
        let made: Vec<(String, String)> = new
            .filter(|(_, node)| node.status.state == NodeState::Ready)
            .flat_map(|(t, node)| local_volumes(state, t).into_iter().map(|v| (node.id.clone(), v)))
            .filter(|(_, name)| name != "nas")
            .collect();
        made.iter().for_each(|(node, name)| set_volume(world, node, name, true));
        world.agents();
        if world.state.version == before {
            return;
        }
    }
}

fn nodes(world: &World, service: &str) -> Vec<String> {
    let mut nodes: Vec<_> =
        world.running(service).iter().filter_map(|t| t.node_id.clone()).collect();
    nodes.sort();
    nodes
}

/// Updates `db`, whose task then exits. An update alone keeps the task until its successor has a node.
fn restart(world: &mut World) {
    let old = world.running("db")[0].id.clone();
    world.update("db");
    world.settle();
    world.end(&old, TaskState::Failed);
    run(world);
}

fn waits(world: &World, service: &str) -> String {
    assert_eq!(nodes(world, service), [""; 0], "{service} runs");
    let waiting = world.tasks(service).into_iter().find(|task| task.awaits_scheduling());
    waiting.expect("a task waits").status.err.clone()
}

fn set_state(world: &mut World, node: &str, state: NodeState) {
    world.set_node(node, |node| node.status.state = state);
    run(world);
}

fn choose(world: &mut World, name: &str, node: Option<&str>) -> Result<String, VolumeError> {
    let node = node.map(|id| &world.state.nodes[id]);
    let (changes, node) = choose_copy(&world.state, name, node, world.now)?;
    let node = node.id.clone();
    world.apply(changes);
    run(world);
    Ok(node)
}

fn remove(world: &mut World, service: &str) {
    world.apply(vec![Change::Delete(ObjectKind::Service, format!("svc-{service}"))]);
    run(world);
    world.pass(2_000);
    run(world);
}

/// `db` runs on n1 with the volume `rows`.
fn with_database() -> World {
    let mut world = cluster();
    world.service("db", 1, &[], |s| mount(s, volume("rows")));
    run(&mut world);
    assert_eq!(nodes(&world, "db"), ["n1"]);
    world
}

#[test]
fn a_task_waits_for_a_node_that_is_away_drained_or_unfit_and_says_so() {
    type Step = fn(&mut World, bool);
    let cases: [(Step, &str); 3] = [
        (
            |w, away| set_state(w, "n1", if away { NodeState::Down } else { NodeState::Ready }),
            "it is down; start host-n1, or restore a backup",
        ),
        (
            |w, away| {
                let availability = if away { Availability::Drain } else { Availability::Active };
                w.set_node("n1", |node| node.availability = availability);
            },
            "--availability active host-n1",
        ),
        (
            |w, away| {
                w.revise("db", Revision::Tasks, |s| pin(s, if away { "n2" } else { "n1" }));
                if away {
                    restart(w);
                }
            },
            "does not satisfy node.id == n2",
        ),
    ];
    for (step, words) in cases {
        let mut world = with_database();
        step(&mut world, true);
        run(&mut world);
        world.pass(60_000);
        let err = waits(&world, "db");
        assert!(err.starts_with("volume rows is on host-n1") && err.contains(words), "{err}");
        assert!(err.ends_with("`shoal volume start-empty rows`"), "{err}");
        let status = cluster_status(&world.state, &HealthReports::new(), world.now);
        let of_db: Vec<_> = status.findings.iter().filter(|f| f.object == "service db").collect();
        let kinds: Vec<_> = of_db.iter().map(|finding| (finding.fault, finding.severity)).collect();
        assert_eq!(kinds, [(Fault::VolumeUnavailable, Severity::Critical)]);
        let explained = explain_service(&world.state, &HealthReports::new(), "svc-db", world.now);
        assert!(explained.unwrap().nodes.iter().all(|node| !node.refusal.is_empty()));
        step(&mut world, false);
        run(&mut world);
        assert_eq!(nodes(&world, "db"), ["n1"], "{words}");
    }
}

#[test]
fn neither_load_nor_an_old_copy_nor_failures_move_a_task() {
    let mut world = with_database();
    set_volume(&mut world, "n2", "rows", true);
    world.service("busy", 5, &[], |s| pin(s, "n1"));
    world.update("db");
    for _ in 0..8 {
        run(&mut world);
        assert_eq!(nodes(&world, "db"), ["n1"]);
        let task = world.running("db")[0].id.clone();
        world.end(&task, TaskState::Failed);
        run(&mut world);
        world.pass(6_000);
    }
}

#[test]
fn the_claim_outlasts_the_service_and_its_name() {
    let mut world = with_database();
    set_volume(&mut world, "n2", "rows", true);
    world.service("busy", 5, &[], |s| pin(s, "n1"));
    world.scale("db", 0);
    run(&mut world);
    remove(&mut world, "db");
    world.service("postgres", 1, &[], |s| mount(s, volume("rows")));
    run(&mut world);
    assert_eq!(nodes(&world, "postgres"), ["n1"]);
    assert_eq!(world.state.nodes["n1"].volume_claims.len(), 1, "the former one is dropped");
    let listed = current_volumes(&world.state).remove(0);
    assert_eq!(
        (listed.services, listed.old_copies),
        (vec!["postgres".into()], vec!["host-n2".into()])
    );
}

#[test]
fn starting_empty_avoids_old_copies_and_the_returning_node_takes_nothing_back() {
    let mut world = with_database();
    assert_eq!(choose(&mut world, "rows", None), Err(VolumeError::NoneWaits("rows".into())));
    set_volume(&mut world, "n2", "rows", true);
    set_state(&mut world, "n1", NodeState::Down);
    assert!(waits(&world, "db").contains("old ones are on host-n2"));
    assert_eq!(choose(&mut world, "rows", None).unwrap(), "n3");
    set_state(&mut world, "n1", NodeState::Ready);
    world.update("db");
    run(&mut world);
    assert_eq!(nodes(&world, "db"), ["n3"]);
    set_state(&mut world, "n3", NodeState::Down);
    assert_eq!(choose(&mut world, "rows", None), Err(VolumeError::NoNode("rows".into())));
}

#[test]
fn a_chosen_copy_takes_the_owner_and_those_that_share_it() {
    let mut world = with_database();
    world.service("backup", 2, &[], |s| mount(s, read_only("rows")));
    run(&mut world);
    assert_eq!(nodes(&world, "backup"), ["n1", "n1"]);
    assert!(matches!(choose(&mut world, "rows", Some("n2")), Err(VolumeError::NoCopy { .. })));
    set_volume(&mut world, "n2", "rows", true);
    choose(&mut world, "rows", Some("n2")).unwrap();
    assert_eq!([nodes(&world, "db"), nodes(&world, "backup")].concat(), ["n2"; 3]);
}

#[test]
fn the_volume_of_a_removed_node_is_not_forgotten() {
    let mut world = with_database();
    let node = world.state.nodes["n1"].clone();
    world.set_cluster(|cluster| strand_volumes(cluster, &node));
    world.apply(vec![Change::Delete(ObjectKind::Node, "n1".to_owned())]);
    run(&mut world);
    assert!(waits(&world, "db").starts_with("volume rows is on host-n1, which was removed"));
    // The host joins again, as another node.
    world.node("n4");
    set_volume(&mut world, "n4", "rows", true);
    choose(&mut world, "rows", Some("n4")).unwrap();
    assert_eq!(nodes(&world, "db"), ["n4"]);
    assert_eq!(world.state.cluster.as_ref().unwrap().stranded_volumes, []);
}

#[test]
fn a_volume_that_vanishes_stops_the_task_unless_it_was_removed_with_its_service() {
    let mut world = with_database();
    set_state(&mut world, "n1", NodeState::Down);
    set_volume(&mut world, "n1", "rows", false);
    set_state(&mut world, "n1", NodeState::Ready);
    assert!(waits(&world, "db").starts_with("volume rows was on host-n1, and is gone"));
    remove(&mut world, "db");
    world.service("db", 1, &[], |s| {
        mount(s, volume("rows"));
        pin(s, "n3");
    });
    run(&mut world);
    assert_eq!(nodes(&world, "db"), ["n3"]);
}

/// `db` has had two slots or one, and loses `name` while it has no task.
fn with_volume_lost_at_zero(source: &str, name: &str, replicas: i64) -> World {
    let mut world = World::new();
    world.node("n1");
    world.service("db", replicas, &[], |spec| mount(spec, volume(source)));
    run(&mut world);
    world.scale("db", 0);
    run(&mut world);
    world.pass(60_000);
    run(&mut world);
    assert!(world.tasks("db").is_empty());
    set_volume(&mut world, "n1", name, false);
    run(&mut world);
    world
}

#[test]
fn a_service_that_loses_its_volume_at_zero_replicas_starts_empty_only_on_request() {
    for (source, name, replicas) in [("rows", "rows", 1), ("part-{{.Task.Slot}}", "part-2", 2)] {
        let mut world = with_volume_lost_at_zero(source, name, replicas);
        world.scale("db", replicas);
        run(&mut world);
        assert!(!world.state.nodes["n1"].has_volume(name), "{name} was created again");
        let status = cluster_status(&world.state, &HealthReports::new(), world.now);
        assert_eq!(status.findings[0].fault, Fault::VolumeUnavailable);
        assert!(status.findings[0].remedy.contains(&format!("volume start-empty {name}`")));
        choose(&mut world, name, None).unwrap();
        assert_eq!(i64::try_from(nodes(&world, "db").len()), Ok(replicas));
    }
}

#[test]
fn the_claim_on_a_lost_volume_ends_with_its_service_or_its_mount() {
    let unmount = |world: &mut World| {
        world.revise("db", Revision::Tasks, |spec| {
            template(spec).container_spec.as_mut().unwrap().mounts = None;
        });
        run(world);
    };
    let endings: [fn(&mut World); 2] = [|world| remove(world, "db"), unmount];
    for end in endings {
        let mut world = with_volume_lost_at_zero("rows", "rows", 1);
        end(&mut world);
        assert_eq!(world.state.nodes["n1"].volume_claims, []);
    }
}

#[test]
fn a_vanished_volume_keeps_its_claim_in_a_state_from_before_its_task_ran() {
    let mut world = with_database();
    let mut task = world.running("db")[0].clone();
    (task.times.running, task.status.state) = (None, TaskState::Starting);
    world.apply(vec![Change::Put(Object::Task(task.into()))]);
    world.set_node("n1", |node| node.description.as_mut().unwrap().volumes.clear());
    world.settle();
    assert_eq!(world.state.volume_claims("rows").len(), 1);
    let mut task = world.tasks("db")[0].clone();
    (task.status.state, task.status.container) = (TaskState::Shutdown, None);
    world.apply(vec![Change::Put(Object::Task(task.into()))]);
    run(&mut world);
    assert!(waits(&world, "db").starts_with("volume rows was on host-n1, and is gone"));
}

#[test]
fn each_slot_stays_with_the_volume_that_is_named_by_it() {
    let mut world = cluster();
    world.service("ring", 3, &[], |s| mount(s, volume("part-{{.Task.Slot}}")));
    run(&mut world);
    let places = |world: &World| -> BTreeMap<u64, Option<String>> {
        world.running("ring").iter().map(|task| (task.slot, task.node_id.clone())).collect()
    };
    let mut before = places(&world);
    set_state(&mut world, "n2", NodeState::Down);
    world.update("ring");
    set_state(&mut world, "n2", NodeState::Ready);
    for _ in 0..4 {
        world.pass(6_000);
        run(&mut world);
    }
    assert_eq!(places(&world), before);
    set_state(&mut world, "n2", NodeState::Down);
    before.retain(|_, node| node.as_deref() != Some("n2"));
    assert_eq!(places(&world), before);
}

#[test]
fn rebalancing_moves_no_task_from_its_volume() {
    let mut world = World::new();
    world.node("n1");
    world.service("ring", 3, &[], |s| mount(s, volume("part-{{.Task.Slot}}")));
    run(&mut world);
    world.node("n2");
    world.set_service("ring", |service| service.rebalance = true);
    run(&mut world);
    assert_eq!((nodes(&world, "ring"), world.of("ring").rebalance), (vec!["n1".into(); 3], false));
}

#[test]
fn a_task_waits_for_a_writer_that_is_being_started_and_does_not_start_without_its_service() {
    use starts::{Leaver, Obstacle, obstacle};
    let mut world = with_database();
    let assigned = crate::assignment(&world.state, "n1").tasks.remove(0);
    let leavers = ["logs", "rows"].map(|name| Leaver {
        name: "old".into(),
        runs: false,
        volumes: vec![DataId::parse(name)],
    });
    assert_eq!(obstacle(&assigned, &leavers, |_| false), Some(Obstacle::Writer(&leavers[1])));
    assert_eq!(obstacle(&assigned, &leavers[..1], |name| name == "logs"), None);
    assert_eq!(obstacle(&assigned, &[], |_| true), Some(Obstacle::Superseded("rows")));
    world.apply(vec![Change::Delete(ObjectKind::Service, "svc-db".to_owned())]);
    let assigned = crate::assignment(&world.state, "n1").tasks.remove(0);
    assert_eq!(obstacle(&assigned, &leavers, |_| true), Some(Obstacle::ServiceRemoved));
}

#[test]
fn start_first_stops_the_writer_first_also_before_its_claim_is_made() {
    check_writer_stops_first(with_database());
    let mut world = with_database();
    world.set_node("n1", |node| node.volume_claims.clear());
    check_writer_stops_first(world);
}

fn check_writer_stops_first(mut world: World) {
    world.revise("db", Revision::Tasks, |s| {
        let order = Some(docker::ServiceSpecUpdateConfigOrderEnum::START_FIRST);
        s.update_config = Some(docker::ServiceSpecUpdateConfig { order, ..Default::default() });
    });
    let desired = |world: &World| Vec::from_iter(world.tasks("db").iter().map(|task| task.desired));
    world.settle();
    assert_eq!(desired(&world), [TaskState::Running, TaskState::Ready]);
    world.agents();
    world.settle();
    assert_eq!(desired(&world), [TaskState::Shutdown, TaskState::Ready]);
    let tasks = crate::assignment(&world.state, "n1").tasks;
    assert!(tasks.iter().all(|task| task.own_volumes == ["rows"]));
}

#[test]
fn shared_disposable_remote_and_unrepeatable_volumes_tie_nobody() {
    let mounts = [
        (3, volume("cache")),
        (1, disposable_volume("cache")),
        (1, volume("nas")),
        (1, read_only("assets")),
        (1, volume("scratch-{{.Task.ID}}")),
        (1, volume("log-{{.Node.Hostname}}")),
    ];
    for (replicas, mounted) in mounts {
        let mut world = cluster();
        world.service("app", replicas, &[], |s| mount(s, mounted.clone()));
        run(&mut world);
        assert_eq!(nodes(&world, "app"), NODES[..usize::try_from(replicas).unwrap()]);
        set_state(&mut world, "n1", NodeState::Down);
        assert_eq!(i64::try_from(nodes(&world, "app").len()), Ok(replicas), "{mounted:?}");
        assert_eq!(current_volumes(&world.state), []);
    }
}

#[test]
fn replicas_that_share_a_volume_on_a_server_with_one_writer_are_spread() {
    let mut world = cluster();
    world.service("app", 3, &[], |s| mount(s, volume("nas")));
    world.service("cron", 1, &[], |s| mount(s, volume("nas")));
    run(&mut world);
    assert_eq!(nodes(&world, "app"), NODES);
}

#[test]
fn the_services_of_a_stack_meet_where_all_can_run_in_whatever_order_they_come() {
    let mut world = cluster();
    let services: [(&str, i64, docker::Mount, Option<&str>); 3] = [
        ("web", 2, read_only("rows"), None),
        ("backup", 1, volume("rows"), None),
        ("db", 1, volume("rows"), Some("n3")),
    ];
    for (name, replicas, mounted, node) in services {
        world.service(name, replicas, &[], |s| {
            s.labels = Some([("com.docker.stack.namespace".into(), "shop".into())].into());
            mount(s, mounted);
            node.into_iter().for_each(|node| pin(s, node));
        });
        run(&mut world);
        world.pass(1_500);
    }
    world.pass(500);
    run(&mut world);
    assert_eq!(["web", "backup", "db"].map(|name| nodes(&world, name)).concat(), ["n3"; 4]);
}

#[test]
fn writers_that_are_pinned_apart_have_a_copy_each() {
    let mut world = cluster();
    for (name, node) in [("one", "n1"), ("two", "n2")] {
        world.service(name, 1, &[], |s| {
            mount(s, volume("rows"));
            pin(s, node);
        });
        run(&mut world);
        assert_eq!(nodes(&world, name), [node]);
    }
    assert!(cluster_status(&world.state, &HealthReports::new(), world.now).is_healthy());
}

#[test]
fn of_several_copies_without_a_claim_an_operator_chooses_and_other_writers_keep_theirs() {
    let mut world = cluster();
    NODES.iter().for_each(|node| set_volume(&mut world, node, "rows", true));
    for (name, constraint) in [("pinned", "node.id == n1"), ("db", "node.id != n1")] {
        world.service(name, 1, &[], |s| {
            mount(s, volume("rows"));
            template(s).placement.get_or_insert_default().constraints =
                Some(vec![constraint.into()]);
        });
        run(&mut world);
    }
    assert!(waits(&world, "db").starts_with("volume rows has copies on host-n2"));
    let status = |world: &World| cluster_status(&world.state, &HealthReports::new(), world.now);
    assert!(status(&world).findings.iter().any(|found| found.fault == Fault::VolumeUnavailable));
    choose(&mut world, "rows", Some("n3")).unwrap();
    assert_eq!([nodes(&world, "pinned"), nodes(&world, "db")].concat(), ["n1", "n3"]);
    assert!(status(&world).is_healthy());
}

#[test]
fn the_replica_with_the_data_is_the_one_that_stays() {
    let mut world = cluster();
    set_volume(&mut world, "n3", "rows", true);
    world.service("db", 1, &[], |s| mount(s, volume("rows")));
    run(&mut world);
    world.scale("db", 3);
    run(&mut world);
    assert_eq!(nodes(&world, "db"), NODES);
    // The slot with the data is no longer the first.
    for node in ["n3", "n1", "n2"] {
        world.set_node(node, |node| node.availability = Availability::Drain);
        run(&mut world);
        world.set_node(node, |node| node.availability = Availability::Active);
    }
    assert!(nodes(&world, "db").contains(&"n3".to_owned()));
    world.scale("db", 1);
    run(&mut world);
    assert_eq!(nodes(&world, "db"), ["n3"]);
}

#[test]
fn a_cluster_without_claims_gets_them_from_where_its_tasks_run() {
    let mut world = with_database();
    world.service("side", 1, &[], |s| pin(s, "n2"));
    run(&mut world);
    // As an earlier version has left it: a second writer on a copy of its own, and no claims.
    let mut side = world.running("side")[0].clone();
    side.spec = world.running("db")[0].spec.clone();
    let spec = world.of("db").spec.task_template.clone();
    world.apply(vec![Change::Delete(ObjectKind::Task, side.id.clone())]);
    side.meta.version = 0;
    world.put(Object::Task(side.into()));
    world.set_service("side", |service| service.spec.task_template = spec);
    set_volume(&mut world, "n2", "rows", true);
    world.set_node("n1", |node| node.volume_claims.clear());
    let tasks = |state: &State| -> Vec<Task> { state.tasks.values().cloned().collect() };
    let before = tasks(&world.state);
    run(&mut world);
    assert_eq!(tasks(&world.state), before, "nothing is moved");
    let status = cluster_status(&world.state, &HealthReports::new(), world.now);
    assert_eq!(
        status.findings.iter().map(|f| f.fault).collect::<Vec<_>>(),
        [Fault::VolumeSplit; 2]
    );
    set_state(&mut world, "n1", NodeState::Down);
    assert!(waits(&world, "db").starts_with("volume rows is on host-n1"));
    let read: State = serde_json::from_slice(&serde_json::to_vec(&world.state).unwrap()).unwrap();
    assert_eq!(read, world.state);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn whatever_happens_a_volume_is_only_ever_made_on_one_node(
        events in prop::collection::vec((0..9_u8, 0..3_usize, any::<bool>()), 1..30),
    ) {
        let services = [("db", 1, "rows"), ("ring", 3, "part-{{.Task.Slot}}"), ("copy", 1, "rows")];
        let mut world = cluster();
        for (event, n, settles) in events {
            let (node, (name, replicas, source)) = (NODES[n], services[n]);
            let exists = world.state.services.contains_key(&format!("svc-{name}"));
            match event {
                0 => world.set_node(node, |node| node.status.state = NodeState::Down),
                1 => world.set_node(node, |node| node.availability = Availability::Drain),
                2 | 3 => world.set_node(node, |node| {
                    (node.status.state, node.availability) = (NodeState::Ready, Availability::Active);
                }),
                _ if !exists => world.service(name, replicas, &[], |s| mount(s, volume(source))),
                4 => world.update(name),
                5 => remove(&mut world, name),
                6 => world.scale(name, 0),
                7 => world.scale(name, replicas),
                _ => {
                    let task = world.running(name).first().map(|task| task.id.clone());
                    task.into_iter().for_each(|task| world.end(&task, TaskState::Failed));
                }
            }
            world.pass(3_000);
            if settles {
                run(&mut world);
            }
            for name in ["rows", "part-1", "part-2", "part-3"] {
                let copies = world.state.nodes.values().filter(|node| node.has_volume(name));
                prop_assert!(copies.count() <= 1, "{name}");
            }
        }
    }
}

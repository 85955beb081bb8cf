//! Host paths, seeded and anonymous volumes, and the volumes of global services.
use super::*;
use shoal_labels::{ANONYMOUS, BIND_PATHS, BINDS, FIRST_NODE, SEED};
use shoal_model::{MoveRequest, data::AnonymousOwner};

pub(super) fn bind(path: &str) -> docker::Mount {
    docker::Mount { typ: Some(docker::MountType::BIND), ..volume(path) }
}

pub(super) fn label(spec: &mut docker::ServiceSpec, name: &str, value: &str) {
    spec.labels.get_or_insert_default().insert(name.to_owned(), value.to_owned());
}

/// Makes n1 the worst choice, and replaces the task of `db`.
fn update_on_busy_node(world: &mut World) {
    world.service("other", 3, &[], |spec| pin(spec, "n1"));
    run(world);
    world.update("db");
    run(world);
}

fn is_warned(world: &World) -> bool {
    let status = cluster_status(&world.state, &HealthReports::new(), world.now);
    status.findings.iter().any(|finding| finding.fault == Fault::BindNotKept)
}

#[test]
fn a_kept_path_holds_its_writer_and_all_replicas_that_mount_a_parent() {
    let mut world = cluster();
    world.service("db", 1, &[], |spec| {
        mount(spec, bind("/srv/data/db"));
        label(spec, BINDS, "keep");
    });
    run(&mut world);
    update_on_busy_node(&mut world);
    world.service("web", 2, &[], |spec| {
        mount(spec, bind("/srv/data"));
        label(spec, BIND_PATHS, r#"["/srv/data/db"]"#);
    });
    run(&mut world);
    assert_eq!([nodes(&world, "db"), nodes(&world, "web")].concat(), ["n1"; 3]);
    assert!(!is_warned(&world));
    let request = MoveRequest { volume: "/srv/data/db".to_owned(), ..MoveRequest::default() };
    assert!(moves::begin(&world.state, &request, world.now).is_err());
    world.set_node("n1", |node| node.availability = Availability::Drain);
    run(&mut world);
    assert!(waits(&world, "db").starts_with("the path /srv/data/db is on host-n1"));
}

#[test]
fn without_the_label_a_task_moves_as_before_and_the_status_warns() {
    let mut world = cluster();
    world.service("db", 1, &[], |spec| mount(spec, bind("/srv/data")));
    run(&mut world);
    update_on_busy_node(&mut world);
    assert_eq!(nodes(&world, "db"), ["n2"]);
    assert!(is_warned(&world));
    world.set_node("n2", |node| {
        node.description.as_mut().unwrap().network_mounts.push("/srv".into())
    });
    assert!(!is_warned(&world));
}

#[test]
fn replicas_share_a_seeded_volume_on_the_planned_node() {
    let mut world = cluster();
    let mut seeded = volume("uploads");
    seeded.volume_options.get_or_insert_default().labels =
        Some([(SEED.into(), "none".into())].into());
    world.service("web", 3, &[], |spec| {
        mount(spec, seeded);
        label(spec, FIRST_NODE, "n3");
    });
    run(&mut world);
    assert_eq!(nodes(&world, "web"), ["n3"; 3]);
    assert_eq!(current_volumes(&world.state)[0].node_id, "n3");
}

#[test]
fn anonymous_volumes_hold_a_task_through_an_update_but_not_through_a_drain() {
    let mut world = cluster();
    world.service("db", 1, &[], |spec| label(spec, ANONYMOUS, "keep"));
    run(&mut world);
    set_volume(
        &mut world,
        "n1",
        &format!("{}a", AnonymousOwner::new("svc-db", None).slot_prefix(1)),
        true,
    );
    update_on_busy_node(&mut world);
    assert_eq!(nodes(&world, "db"), ["n1"]);
    world.set_node("n1", |node| node.availability = Availability::Drain);
    run(&mut world);
    assert_eq!(nodes(&world, "db"), ["n2"]);
}

#[test]
fn the_copies_of_a_global_service_do_not_block_another_service() {
    let mut world = cluster();
    world.global("agent", |spec| mount(spec, volume("sockets")));
    run(&mut world);
    world.service("reader", 1, &[], |spec| mount(spec, volume("sockets")));
    run(&mut world);
    assert_eq!(nodes(&world, "reader").len(), 1);
}

#[test]
fn a_task_stays_with_its_path_when_a_rollback_drops_the_label() {
    let mut world = cluster();
    world.service("db", 1, &[], |spec| {
        mount(spec, bind("/srv/data"));
        label(spec, BINDS, "keep");
    });
    run(&mut world);
    world.set_service("db", |service| service.spec.labels = None);
    update_on_busy_node(&mut world);
    assert_eq!(nodes(&world, "db"), ["n1"]);
    assert!(is_warned(&world));
}

#[test]
fn more_replicas_are_a_warning_only_if_they_may_lack_the_data() {
    let warns = |data: docker::Mount, node: Option<&str>| {
        let mut world = cluster();
        world.service("db", 1, &[], |spec| {
            mount(spec, data);
            label(spec, BINDS, "keep");
            node.into_iter().for_each(|node| pin(spec, node));
        });
        run(&mut world);
        let before = world.state.clone();
        world.scale("db", 3);
        !dangers::warnings(&before, &world.of("db").spec).is_empty()
    };
    assert!(warns(volume("rows"), None));
    assert!(warns(bind("/srv/data"), None));
    assert!(!warns(volume("rows"), Some("n1")));
    for data in [volume("nas"), volume("rows{{.Task.Slot}}"), disposable_volume("cache")] {
        assert!(!warns(data, None));
    }
}

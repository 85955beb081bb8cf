use super::*;
use crate::{
    Revision,
    testing::{World, volume},
};
use shoal_model::{Change, ObjectKind, data::AnonymousOwner};

fn container(spec: &mut docker::ServiceSpec) -> &mut docker::TaskSpecContainerSpec {
    spec.task_template.get_or_insert_default().container_spec.get_or_insert_default()
}

fn with_service(replicas: i64, source: &str) -> World {
    let mut world = World::new();
    world.node("n1");
    world.service("db", replicas, &[], |spec| container(spec).mounts = Some(vec![volume(source)]));
    world.run();
    world
}

#[test]
fn a_service_without_tasks_needs_the_volumes_of_all_its_slots() {
    for (source, needed, other) in [
        ("rows", "rows", "rows2"),
        ("{{.Service.Name}}-{{.Task.Slot}}", "db-12", "db-old"),
        ("p1{{.Task.Slot}}0", "p1230", "p10"),
        ("log-{{.Node.Hostname}}", "log-host-n1", "log-host-n2"),
        ("global-{{.Task.Slot}}", "global-n1", "global-n2"),
    ] {
        let needs = needs(&with_service(0, source).state, "n1");
        assert!(needs.has_volume(needed) && !needs.has_volume(other), "{source}");
    }
}

#[test]
fn a_removed_service_needs_nothing() {
    let mut world = with_service(1, "rows");
    world.apply(vec![Change::Delete(ObjectKind::Service, "svc-db".to_owned())]);
    assert_eq!(needs(&world.state, "n1"), Needs::default());
}

#[test]
fn anonymous_volumes_are_needed_if_the_service_keeps_them() {
    let mut world = with_service(0, "rows");
    let name = format!("{}data", AnonymousOwner::new("svc-db", None).slot_prefix(2));
    assert!(!needs(&world.state, "n1").has_volume(&name));
    world.set_service("db", |service| {
        service.spec.labels = Some([(shoal_labels::ANONYMOUS.into(), "keep".into())].into());
    });
    assert!(needs(&world.state, "n1").has_volume(&name));
}

#[test]
fn a_dropped_volume_is_needed_until_the_update_has_completed() {
    let mut world = with_service(1, "rows");
    world.revise("db", Revision::Tasks, |spec| container(spec).mounts = None);
    world.run();
    assert!(needs(&world.state, "n1").has_volume("rows"));
    world.pass(60_000);
    world.run();
    assert!(!needs(&world.state, "n1").has_volume("rows"));
}

#[test]
fn the_current_and_the_previous_image_are_needed_by_name_and_by_id() {
    let mut world = with_service(0, "rows");
    for image in ["app:1", "app:2", "0123ab"] {
        world.revise("db", Revision::Tasks, |spec| container(spec).image = Some(image.into()));
    }
    world.set_service("db", |service| service.previous_image_id = Some("sha256:22".into()));
    let needs = needs(&world.state, "n1");
    for name in ["app:2", "sha256:22", "sha256:0123abcdef"] {
        assert!(needs.has_image(name), "{name}");
    }
    assert!(!needs.has_image("app:1") && !needs.has_image("sha256:0123ff"));
}

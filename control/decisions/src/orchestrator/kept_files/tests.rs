use super::*;
use crate::{Revision, testing::World};
use serde_json::from_value;
use shoal_labels::{CONTAINER_FILES, STOPPED};
use shoal_model::{Availability, Object, docker::ServiceSpec};

/// `app` runs on n2, which is fuller than n1. The history keeps one task in each slot.
fn project(files: &str) -> World {
    let mut world = World::new();
    world.set_cluster(|cluster| {
        cluster.spec.orchestration = from_value(json!({ "TaskHistoryRetentionLimit": 1 })).unwrap();
    });
    world.node("n2");
    world.service("other", 2, &[], |_| {});
    world.service("app", 1, &[], |spec| label(spec, CONTAINER_FILES, files));
    run(&mut world);
    world.node("n1");
    world
}

fn label(spec: &mut ServiceSpec, name: &str, value: &str) {
    spec.labels.get_or_insert_default().insert(name.to_owned(), value.to_owned());
}

/// Runs the cluster past any delay. Before a task gets a container, its files have to be there.
fn run(world: &mut World) {
    for _ in 0..2 {
        world.run();
        for mut task in Vec::from_iter(world.running("app").into_iter().cloned()) {
            if task.status.container.is_none() {
                let origin = task.origin_of_files();
                let has_them = |it: &&Task| it.id != task.id && it.origin_of_files() == origin;
                assert!(origin == task.id || world.tasks("app").iter().any(has_them));
                task.status.container = Some(Default::default());
                world.put(Object::Task(task.into()));
            }
        }
        world.pass(10_000);
    }
    world.run();
}

fn force(world: &mut World, step: u64) {
    world.revise("app", Revision::Tasks, |spec| {
        *spec.task_template.as_mut().unwrap().force_update.get_or_insert(0) += step;
    });
}

fn crash(world: &mut World) {
    let id = world.running("app")[0].id.clone();
    world.end(&id, TaskState::Failed);
}

fn scale_through_zero(world: &mut World, is_stop: bool) {
    if is_stop {
        world.revise("app", Revision::None, |spec| label(spec, STOPPED, "{}"));
    }
    world.scale("app", 0);
    run(world);
    assert_eq!(world.tasks("app").len(), usize::from(is_stop));
    world.scale("app", 1);
    world.revise("app", Revision::None, |spec| drop(spec.labels.as_mut().unwrap().remove(STOPPED)));
}

fn set_availability(world: &mut World, node: &str, availability: Availability) {
    world.set_node(node, |node| node.availability = availability);
    run(world);
}

#[test]
fn files_outlast_restarts_but_no_change_of_the_container_or_its_node() {
    type Event = fn(&mut World);
    let events: [(&str, Event, bool); 8] = [
        ("crash", crash, true),
        ("restart", |world| force(world, KeptFiles::RESTART), true),
        ("stop and start", |world| scale_through_zero(world, true), true),
        ("scaling to zero", |world| scale_through_zero(world, false), false),
        ("recreation", |world| force(world, 1), false),
        (
            "rollback",
            |world| {
                force(world, 1);
                run(world);
                world.roll_back("app");
            },
            false,
        ),
        (
            "a drain and back",
            |world| {
                set_availability(world, "n2", Availability::Drain);
                set_availability(world, "n2", Availability::Active);
                set_availability(world, "n1", Availability::Drain);
                set_availability(world, "n1", Availability::Active);
            },
            false,
        ),
        (
            "a node that rejects tasks",
            |world| {
                crash(world);
                for _ in 0..4 {
                    let next = world.run_until("app", |it| it.is_wanted() && it.is_assigned());
                    world.pass(30_000);
                    world.end(&next.id, TaskState::Rejected);
                }
            },
            false,
        ),
    ];
    for (name, event, keeps) in events {
        let mut world = project("keep");
        let first = world.running("app")[0].id.clone();
        for _ in 0..2 {
            event(&mut world);
            run(&mut world);
            let task = world.running("app")[0];
            assert!(task.id != first && (task.origin_of_files() == first) == keeps, "{name}");
            assert_eq!(world.tasks("app").len(), 1, "{name}");
        }
    }
}

#[test]
fn without_the_label_a_restart_gets_a_new_container_on_the_emptiest_node() {
    let mut world = project("renew");
    crash(&mut world);
    run(&mut world);
    let task = world.running("app")[0];
    assert_eq!((task.node_id.as_deref(), &task.kept_files), (Some("n1"), &None));
}

#[test]
fn a_client_s_spelling_and_edited_project_files_make_no_other_container() {
    let of =
        |container: Value| essence(&from_value(json!({ "ContainerSpec": container })).unwrap());
    let with_files = |digit: &str| {
        let files = format!("shop_files-{}:{}", digit.repeat(24), digit.repeat(64));
        let seeded =
            json!({ "Source": "shop_rows", "VolumeOptions": { "Labels": { SEED: files } } });
        let mounts = json!([{ "Type": "image", "Source": files, "Target": "/conf" }, seeded]);
        of(json!({ "Image": "db", "Labels": { BIND_STAMP: digit }, "Mounts": mounts }))
    };
    assert_eq!(with_files("1"), with_files("2"));
    let plain = of(json!({ "Image": "db" }));
    let wordy = json!({ "Image": "db:latest@sha256:1", "Isolation": "default", "DNSConfig": {} });
    assert_eq!(of(wordy), plain);
    for other in [
        of(json!({ "Image": "db:2" })),
        of(json!({ "Image": "db", "Env": ["A=1"] })),
        with_files("1"),
    ] {
        assert_ne!(other, plain);
    }
}

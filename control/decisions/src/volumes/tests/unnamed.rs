//! Anonymous volumes, before and after their first write.
use super::{binds::label, *};
use crate::volumes::sharing::Sharing;
use shoal_labels::{ANONYMOUS, DRAIN_MOVES};
use shoal_model::data::AnonymousOwner;

/// `db` runs on n1, and has the returned volume from its image.
fn with_image_volume(edit: impl FnOnce(&mut docker::ServiceSpec)) -> (World, String) {
    let mut world = cluster();
    world.service("db", 1, &[], |spec| {
        label(spec, ANONYMOUS, "keep");
        edit(spec);
    });
    run(&mut world);
    let name = AnonymousOwner::of(world.of("db")).volume(1, "/data").to_string();
    set_volume(&mut world, "n1", &name, true);
    (world, name)
}

fn report_write(world: &mut World, task: &str, volume: &str, state: TaskState) {
    let mut task = world.state.tasks[task].clone();
    task.status.state = state;
    task.status.container.get_or_insert_default().written_volumes = vec![volume.to_owned()];
    world.put(Object::Task(task.into()));
}

fn write(world: &mut World, volume: &str) {
    let task = world.running("db")[0].id.clone();
    report_write(world, &task, volume, TaskState::Running);
    run(world);
}

#[test]
fn a_task_waits_for_its_node_only_after_a_write_to_a_volume_that_it_still_gets() {
    type Then = fn(&mut World, &str);
    let cases: [(Then, bool); 5] = [
        (|_, _| {}, false),
        (write, true),
        (|world, _| write(world, "anonymous.svc-other.1.a"), false),
        (
            |world, name| {
                write(world, name);
                world.revise("db", Revision::None, |spec| label(spec, ANONYMOUS, "renew"));
            },
            false,
        ),
        (
            |world, name| {
                write(world, name);
                let cache =
                    docker::Mount { target: Some("/data/".into()), ..disposable_volume("cache") };
                world.revise("db", Revision::Tasks, |spec| mount(spec, cache));
            },
            false,
        ),
    ];
    for (number, (then, stays)) in cases.into_iter().enumerate() {
        let (mut world, name) = with_image_volume(|_| {});
        then(&mut world, &name);
        run(&mut world);
        set_state(&mut world, "n1", NodeState::Down);
        assert_eq!(nodes(&world, "db").is_empty(), stays, "case {number}");
        if stays {
            assert!(waits(&world, "db").contains(&format!("shoal volume start-empty {name}")));
            assert_eq!(choose(&mut world, &name, None).as_deref(), Ok("n2"));
            assert_eq!(nodes(&world, "db"), ["n2"]);
        }
    }
}

#[test]
fn a_write_at_the_stop_holds_back_the_successor_and_a_drain_moves_the_volume() {
    let (mut world, name) = with_image_volume(|_| {});
    let old = world.running("db")[0].id.clone();
    world.set_node("n1", |node| {
        node.availability = Availability::Drain;
        node.labels.insert(DRAIN_MOVES.to_owned(), "true".to_owned());
    });
    world.settle();
    // The successor is prepared, with an empty volume.
    set_volume(&mut world, "n2", &name, true);
    report_write(&mut world, &old, &name, TaskState::Shutdown);
    run(&mut world);
    assert!(waits(&world, "db").contains(&format!("volume {name} is on host-n1")));
    assert!(world.tasks("db").iter().all(|task| task.id == old || task.times.running.is_none()));
    world.apply(moves::drain(&world.state, world.now));
    let begun = world.state.nodes["n1"].move_of(&name).unwrap();
    assert!(begun.is_under_way(), "{begun:?}");
}

#[test]
fn a_written_volume_goes_along_with_the_named_ones_and_holds_up_a_new_constraint() {
    let (mut world, name) = with_image_volume(|spec| mount(spec, volume("rows")));
    write(&mut world, &name);
    let node = world.state.nodes.get("n1");
    let together = Sharing::of(&world.state).together(node, vec!["rows".to_owned()]);
    assert_eq!(Vec::from_iter(together.volumes), [name.as_str(), "rows"]);
    let mut spec = world.of("db").spec.clone();
    pin(&mut spec, "n2");
    let warnings = dangers::warnings(&world.state, &spec).concat();
    assert!(warnings.contains(&format!("shoal volume move {name} ")), "{warnings}");
}

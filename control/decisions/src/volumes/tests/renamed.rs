//! A service that takes the place of a removed one.
use super::{
    binds::{bind, label},
    *,
};
use crate::protection::{self, Omission};
use shoal_labels::{ANONYMOUS, ANONYMOUS_OF, BACKUP, BINDS};

const KEPT: &str = "anonymous.svc-db.1.a";

/// `db` had backups of this mount and an anonymous volume on n2, and was removed.
fn removed(data: &docker::Mount) -> World {
    let mut world = cluster();
    world.apply(vec![world.state.migration(shoal_model::DataFormat::V7)]);
    world.service("db", 1, &[], |spec| {
        as_deployed(spec, data);
        label(spec, BACKUP, "@daily");
        pin(spec, "n2");
    });
    run(&mut world);
    set_volume(&mut world, "n2", KEPT, true);
    world.remove_protected("db");
    world.apply(protection::plan(&world.state, &Default::default()));
    world
}

fn as_deployed(spec: &mut docker::ServiceSpec, data: &docker::Mount) {
    mount(spec, data.clone());
    label(spec, BINDS, "keep");
    label(spec, ANONYMOUS, "keep");
}

#[test]
fn it_gets_the_data_and_the_backups_of_each_kind() {
    for data in [volume("rows"), volume("shop_project-path.data"), bind("/srv/data"), volume("")] {
        let mut world = removed(&data);
        world.service("pg", 1, &[], |spec| {
            as_deployed(spec, &data);
            if data == volume("") {
                label(spec, ANONYMOUS_OF, "svc-db");
            }
        });
        let inherited = protection::inherited(&world.state, &world.of("pg").spec);
        assert!(inherited.contains_key(BACKUP), "{data:?}");
        run(&mut world);
        assert_eq!(nodes(&world, "pg"), ["n2"], "{data:?}");
        assert_eq!(protection::findings(&world.state).len(), 1, "it lacks the label: {data:?}");
    }
}

#[test]
fn the_same_path_on_another_node_is_other_data() {
    let mut world = removed(&bind("/data"));
    world.service("other", 1, &[], |spec| {
        as_deployed(spec, &bind("/data"));
        pin(spec, "n3");
    });
    assert!(protection::inherited(&world.state, &world.of("other").spec).is_empty());
    run(&mut world);
    assert_eq!(protection::findings(&world.state), []);
}

#[test]
fn inherited_anonymous_volumes_survive_prunes_and_deployments() {
    let mut world = removed(&volume(""));
    assert!(!crate::needs::needs(&world.state, "n2").has_volume(KEPT));
    world.service("pg", 0, &[], |spec| {
        label(spec, ANONYMOUS, "keep");
        label(spec, ANONYMOUS_OF, "svc-db");
    });
    assert!(crate::needs::needs(&world.state, "n2").has_volume(KEPT));
    let present = &world.of("pg").spec;
    let mut file = docker::ServiceSpec { labels: None, ..present.clone() };
    protection::carry(&world.state, Some(present), &mut file, Omission::Keeps).unwrap();
    assert_eq!(file.labels.unwrap()[ANONYMOUS_OF], "svc-db");
    assert_eq!(anonymous::check_handover(present), Ok(()));
}

#[test]
fn it_waits_for_the_stopping_task_of_its_predecessor_on_data_that_it_does_not_own() {
    let volumes = ["/srv/data", "shared", KEPT].map(DataId::parse).to_vec();
    let leaver = starts::Leaver { name: "db.1".into(), runs: true, volumes };
    for name in ["/srv", "/srv/data/part", "shared", KEPT] {
        let written = [DataId::parse(name)];
        assert!(leaver.precedes(&written, true), "{name}");
        assert_eq!(leaver.precedes(&written, false), name == KEPT, "{name}");
    }
    assert!(!leaver.precedes(&[DataId::parse("/srv/other")], true));
}

#[test]
fn a_single_replica_returns_to_the_slot_and_node_of_its_current_anonymous_volumes() {
    for is_renamed in [false, true] {
        let mut world = cluster();
        world.apply(vec![world.state.migration(shoal_model::DataFormat::V7)]);
        world.service("db", 2, &[], |spec| as_deployed(spec, &volume("")));
        run(&mut world);
        let first = world.running("db").into_iter().find(|task| task.slot == 1).unwrap().id.clone();
        world.end(&first, TaskState::Failed);
        world.scale("db", 1);
        run(&mut world);
        assert_eq!(world.running("db")[0].slot, 2);
        let home = nodes(&world, "db");
        for node in NODES {
            set_volume(&mut world, node, KEPT, true);
            set_volume(&mut world, node, "anonymous.svc-db.2.a", true);
        }
        let name = if is_renamed { "pg" } else { "db" };
        if is_renamed {
            world.remove_protected("db");
            world.service(name, 1, &[], |spec| {
                as_deployed(spec, &volume(""));
                label(spec, ANONYMOUS_OF, "svc-db");
            });
        } else {
            world.scale(name, 0);
            run(&mut world);
            world.scale(name, 1);
        }
        run(&mut world);
        assert_eq!(world.running(name)[0].slot, 2, "{name}");
        assert_eq!(nodes(&world, name), home, "{name}");
    }
}

//! All data of a task: what is saved, what is reported, and what stays together.
use super::*;
use crate::{Revision, testing::volume};
use shoal_model::{
    ContainerStatus, Object,
    backups::{Saved, Stored},
};

fn bind(path: &str) -> docker::Mount {
    docker::Mount { typ: Some(docker::MountType::BIND), target: Some(path.into()), ..volume(path) }
}

fn set_label(world: &mut World, key: &str, value: &str) {
    world.set_service("db", |db| {
        db.spec.labels.get_or_insert_default().insert(key.into(), value.into());
    });
}

/// The database has these mounts, and its image declares a volume at `/var/db/data`.
fn mounting(mounts: Vec<docker::Mount>) -> World {
    let mut world = enabled_world();
    for id in ["n1", "n2", "n3"] {
        world.set_node(id, |node| {
            let said = node.description.as_mut().unwrap();
            said.network_mounts = vec!["/nfs".into()];
        });
    }
    world.revise("db", Revision::None, |spec| {
        spec.task_template.as_mut().unwrap().container_spec.as_mut().unwrap().mounts = Some(mounts);
    });
    let mut task = world.running("db")[0].clone();
    let anonymous_volumes = vec!["/var/db/data".into()];
    task.status.container = Some(ContainerStatus { anonymous_volumes, ..Default::default() });
    world.put(Object::Task(task.into()));
    world
}

fn named(world: &World, name: &str) -> Series {
    let all = series(&world.state, &settings(&world.state).unwrap());
    all.into_iter().find(|series| series.name == name).unwrap()
}

fn save(world: &mut World, name: &str, saved: Saved) {
    let before = named(world, name).last_size().unwrap_or(0);
    world.apply(record_saved(&world.state, name, &saved, before, world.now));
    world.pass(1);
}

fn stored(series: &str, hour: i64, set_size: usize) -> Stored {
    let id = format!("{series}/{hour}");
    let snapshot = Snapshot { id, series: series.into(), time: at(hour), ..Snapshot::default() };
    Stored { snapshot, set_size, images: Vec::new() }
}

fn at(hour: i64) -> Timestamp {
    Timestamp(hour * 3_600_000_000_000)
}

/// What this retention removes at hour 240.
fn removed(name: &str, keep: &str, all: &[Stored]) -> Vec<String> {
    let mut world = enabled_world();
    work_off(&mut world, None);
    let series = Series { keep: retention(keep).unwrap(), ..named(&world, name) };
    expired(&world.state, &series, all, "", at(240))
}

#[test]
fn anonymous_volumes_and_mounted_host_paths_are_saved_with_the_named_volumes() {
    let mut world =
        mounting(vec![volume("rows"), bind("/srv/a"), bind("/srv/a/b"), bind("/run/docker.sock")]);
    // A deployer can set this label, so it must not widen what is read.
    set_label(&mut world, shoal_labels::BIND_PATHS, r#"["/srv", "/root"]"#);
    let set = saved_with(&world.state, &settings(&world.state).unwrap(), &named(&world, "rows@db"));
    let names = Vec::from_iter(set.iter().map(|series| series.name.as_str()));
    assert_eq!(names, ["rows@db", "/srv/a@db", "db.1:/var/db/data@db"]);
    assert_eq!(faults(&world), []);
}

#[test]
fn what_cannot_be_saved_is_a_warning_until_it_is_excluded() {
    let per_task = docker::Mount { target: Some("/own".into()), ..volume("own-{{.Task.ID}}") };
    for mount in [bind("/var/log"), bind("/nfs/files"), per_task] {
        let target = mount.target.clone().unwrap();
        let mut world = mounting(vec![volume("rows"), mount]);
        assert_eq!(faults(&world), [Fault::BackupIncomplete]);
        assert!(overview(&world.state, world.now).warnings[0].contains(&target));
        set_label(&mut world, BACKUP_EXCLUDE, &format!("/other, {target}/"));
        assert_eq!(faults(&world), []);
    }
}

#[test]
fn a_standby_warns_of_the_data_that_it_does_not_copy() {
    let mut world = mounting(vec![volume("rows"), bind("/srv/a"), bind("/nfs/files")]);
    set_label(&mut world, shoal_labels::STANDBY, "1m");
    assert_eq!(
        gaps::of_standbys(&world.state).next().unwrap().what,
        "the service's standby does not copy /srv/a (the host path /srv/a), /var/db/data (an \
         anonymous volume)"
    );
}

#[test]
fn a_small_backup_is_a_warning_and_stops_retention_until_it_is_accepted() {
    let large = Saved { size: 1 << 20, ..Saved::default() };
    for is_empty in [false, true] {
        let small = Saved { size: 4_096, is_empty, ..Saved::default() };
        let mut world = enabled_world();
        for saved in [&large, &small, &small] {
            save(&mut world, "rows@db", saved.clone());
        }
        assert!(!work_off(&mut world, None).contains("Forget"));
        assert_eq!(faults(&world), [Fault::BackupShrunk]);
        world.apply(accept(&world.state, "rows@db"));
        save(&mut world, "rows@db", small);
        assert!(work_off(&mut world, None).contains("Forget"));
        assert_eq!(faults(&world), []);
    }
}

#[test]
fn retention_keeps_two_days_whole_and_then_the_last_snapshot_of_each_period() {
    let all = [1, 25, 26, 200, 201, 239].map(|hour| stored("rows@db", hour, 1));
    assert_eq!(removed("rows@db", "daily=3", &all), ["rows@db/1", "rows@db/25"]);
    assert_eq!(removed("rows@db", "last=1", &all).len(), 3);
    assert_eq!(removed("rows@db", "weekly=3", &all), ["rows@db/25"]);
}

#[test]
fn retention_removes_whole_sets_and_only_of_its_own_service_and_cluster() {
    let mut all = vec![stored("rows@db", 3, 1), stored("x@web", 0, 1), stored("x@web", 1, 1)];
    all.extend([1, 2].into_iter().flat_map(|at| ["rows@db", "wal@db"].map(|it| stored(it, at, 2))));
    let mut foreign = stored("rows@db", 0, 1);
    foreign.snapshot.cluster = "other".into();
    all.push(foreign);
    assert_eq!(removed("rows@db", "last=1", &all), ["rows@db/1", "wal@db/1"]);
}

#[test]
fn a_set_that_broke_off_is_not_the_newest_and_displaces_nothing() {
    let all = [stored("rows@db", 1, 2), stored("wal@db", 1, 2), stored("rows@db", 2, 2)];
    let shown = restorable(&all);
    let set = with_siblings(&shown, &choose_snapshot(shown.clone(), "rows", None, "").unwrap());
    assert_eq!(Vec::from_iter(set.iter().map(|one| &one.id)), ["rows@db/1", "wal@db/1"]);
    assert!(removed("rows@db", "last=1", &all).is_empty());
}

#[test]
fn an_image_stays_as_long_as_a_state_needs_it() {
    let state = |hour, id: &str| Stored { images: vec![id.into()], ..stored(STATE, hour, 1) };
    let all = [stored("@image-a", 1, 1), stored("@image-b", 1, 1), state(2, "a"), state(3, "b")];
    assert_eq!(removed(STATE, "last=1", &all), ["@state/2", "@image-a/1"]);
}

#[test]
fn a_restore_writes_only_to_a_host_path_that_the_stopped_service_mounts() {
    let mut world = mounting(vec![volume("rows"), bind("/srv/a")]);
    let planned = |world: &World, series| {
        plan(&world.state, &[stored(series, 1, 1).snapshot], &RestoreRequest::default())
    };
    assert!(planned(&world, "/srv/a@db").unwrap_err().contains("scale db=0"));
    let advice = planned(&world, "db.1:/var/db/data@db").unwrap_err();
    assert!(advice.contains("Stopping it deletes its anonymous volumes"), "{advice}");
    save(&mut world, "/srv/a@db", Saved { node: "n1".into(), ..Saved::default() });
    world.scale("db", 0);
    world.run();
    assert!(planned(&world, "/root@db").unwrap_err().contains("no service db mounts it"));
    let plan = planned(&world, "/srv/a@db").unwrap();
    assert_eq!(plan.node, "n1");
    assert!(plan.warnings[0].starts_with("rows belongs to the same task"));
}

#[test]
fn after_a_recovery_an_anonymous_volume_is_lost_only_if_its_host_is() {
    let mut world = mounting(Vec::new());
    let name = "db.1:/var/db/data@db";
    save(&mut world, name, Saved { node: "n1".into(), ..Saved::default() });
    let paused = Settings { paused: true, ..settings(&world.state).unwrap() };
    world.apply(SETTINGS.put(&world.state, "", &paused).unwrap());
    assert!(!named(&world, name).is_lost());
    world.apply(record_replaced_host(&world.state, "n1"));
    assert!(named(&world, name).is_lost());
    world.apply(record_restored(&world.state, name, "n1"));
    assert!(!named(&world, name).is_lost());
}

#[test]
fn a_state_with_a_stopped_database_says_so_and_is_saved_again_when_that_runs() {
    let mut world = enabled_world();
    work_off(&mut world, None);
    world.scale("db", 0);
    let stopped = stopped_services(&world.state);
    save(&mut world, STATE, Saved { stopped, ..Saved::default() });
    assert!(revived(&world.state, world.now)[0].contains("db comes back with 0 replicas"));
    assert!(due(&world.state, world.now).is_none());
    world.scale("db", 1);
    assert_eq!(due(&world.state, world.now).unwrap().1.name, STATE);
}

#[test]
fn a_renamed_service_continues_its_series_and_restores_them_in_place() {
    let mut world = mounting(vec![volume("rows"), bind("/srv/a")]);
    set_label(&mut world, shoal_labels::BIND_PATHS, r#"["/srv/a"]"#);
    set_label(&mut world, shoal_labels::ANONYMOUS, "keep");
    world.set_volumes("n1", &["/srv/a", "anonymous.svc-db.1.a", "rows"]);
    let names = ["/srv/a@db", "db.1:/var/db/data@db", "rows@db"];
    for name in names {
        let saved = Saved { node: "n1".into(), sequence: Some(at(1).0), ..Saved::default() };
        save(&mut world, name, saved);
    }
    world.update("db");
    world.run();
    set_label(&mut world, shoal_labels::ANONYMOUS_OF, "svc-db");
    let former = world.of("db").spec.clone();
    world.remove_protected("db");
    world.service("pg", 0, &[], |spec| {
        spec.labels = former.labels;
        spec.task_template = former.task_template;
    });
    world.apply(outdated(&world.state, world.now));
    assert!(named(&world, "/srv/a@pg").history.backup.succeeded.is_some());

    let mut all = names.map(|name| stored(name, 1, 3).snapshot).to_vec();
    all.push(Snapshot { sequence: Some(i64::MAX), ..stored("/srv/a@db", 2, 1).snapshot });
    let all = under_present_names(&world.state, all, "");
    let shown = Vec::from_iter(all.iter().map(|snapshot| snapshot.series.as_str()));
    assert_eq!(shown, ["/srv/a@pg", "pg.1:/var/db/data@pg", "rows@pg", "/srv/a@db"]);
    assert_eq!(all[1].stored_series(), names[1]);
    let plan =
        plan(&world.state, &with_siblings(&all, &all[0]), &RestoreRequest::default()).unwrap();
    assert_eq!(plan.node, "n1");
    assert!(
        matches!(&plan.steps[1].place, Place::Anonymous { prefix, .. } if prefix == "anonymous.svc-db.1.")
    );
}

//! `shoal volume convert`.
use super::{
    binds::{bind, label},
    *,
};
use crate::protection;
use conversion::ConvertError;
use shoal_labels::{ANONYMOUS, BACKUP, BINDS};
use shoal_model::{
    binds::mounts_of,
    data::{AnonymousOwner, Conversion, ConversionStep, ConvertRequest},
    protection::PROTECTIONS,
};

fn at(target: &str, mount: docker::Mount) -> docker::Mount {
    docker::Mount { target: Some(target.to_owned()), ..mount }
}

/// `db` runs on n1 with these mounts, and has backups.
fn with_mounts(mounts: &[docker::Mount]) -> World {
    let mut world = cluster();
    world.apply(vec![world.state.migration(shoal_model::DataFormat::V7)]);
    world.service("db", 1, &[], |spec| {
        mounts.iter().for_each(|data| mount(spec, data.clone()));
        label(spec, BINDS, "keep");
        label(spec, ANONYMOUS, "keep");
        label(spec, BACKUP, "@daily");
    });
    run(&mut world);
    world.apply(protection::plan(&world.state, &Default::default()));
    world
}

fn take(world: &mut World, step: &ConversionStep) -> Result<Conversion, ConvertError> {
    let outcome = conversion::step(&world.state, step, world.now)?;
    world.apply(outcome.changes);
    run(world);
    Ok(outcome.conversion)
}

fn begin(world: &mut World, source: &str, volume: &str) -> Result<Conversion, ConvertError> {
    let request =
        ConvertRequest { source: DataId::parse(source), volume: DataId::parse(volume), node: None };
    take(world, &ConversionStep::Begin(request))
}

fn convert(world: &mut World, source: &str, volume: &str) {
    let attempt = begin(world, source, volume).unwrap();
    assert_eq!(nodes(world, "db"), [""; 0]);
    set_volume(world, "n1", volume, true);
    take(world, &ConversionStep::Finish(attempt)).unwrap();
}

/// `SOURCE:SUBPATH:TARGET` for each mount of the running task.
fn mounted(world: &World) -> Vec<String> {
    assert_eq!(nodes(world, "db"), ["n1"]);
    let shown = mounts_of(&world.running("db")[0].spec).iter().map(|mount| {
        let subpath = mount.volume_options.as_ref().and_then(|options| options.subpath.clone());
        [mount.source.clone(), subpath, mount.target.clone()]
            .map(Option::unwrap_or_default)
            .join(":")
    });
    shown.collect()
}

#[test]
fn containers_see_the_same_files_after_each_change_of_kind() {
    let mut world =
        with_mounts(&[at("/app", bind("/srv/app")), at("/wal", bind("/srv/app/db/wal"))]);
    convert(&mut world, "/srv/app/db/", "s_project-path");
    assert_eq!(
        mounted(&world),
        ["/srv/app::/app", "s_project-path:content:/app/db", "s_project-path:content/wal:/wal"]
    );
    convert(&mut world, "s_project-path", "rows");
    assert_eq!(mounted(&world), ["/srv/app::/app", "rows::/app/db", "rows:wal:/wal"]);
    assert_eq!(world.of("db").previous_spec, None);
    assert!(claim_of_service(&world.state, world.of("db"), "s_project-path").is_none());
    assert!(begin(&mut world, "s_project-path", "rows").unwrap().is_finished);
}

#[test]
fn an_anonymous_volume_gets_a_name() {
    let mut world = with_mounts(&[at("/data", volume(""))]);
    let owner = AnonymousOwner::of(world.of("db"));
    set_volume(&mut world, "n1", &owner.volume(1, "/data"), true);
    convert(&mut world, &owner.all(), "rows");
    assert_eq!(mounted(&world), ["rows::/data"]);
}

#[test]
fn no_task_starts_until_the_last_attempt_ends() {
    let mut world = with_mounts(&[at("/data", bind("/srv/db"))]);
    let first = begin(&mut world, "/srv/db", "rows").unwrap();
    world.service("late", 1, &[], |spec| mount(spec, volume("rows")));
    let second = begin(&mut world, "/srv/db", "rows").unwrap();
    for service in ["db", "late"] {
        assert!(waits(&world, service).ends_with("`shoal volume convert /srv/db rows`"));
    }
    assert!(matches!(begin(&mut world, "/srv/db", "other"), Err(ConvertError::Unfinished(_))));
    assert_eq!(take(&mut world, &ConversionStep::Finish(first)), Err(ConvertError::Superseded));
    take(&mut world, &ConversionStep::Cancel(second)).unwrap();
    assert_eq!(mounted(&world), ["/srv/db::/data"]);
}

#[test]
fn the_protection_of_a_removed_service_passes_to_the_volume() {
    let mut world = with_mounts(&[bind("/srv/db")]);
    world.remove_protected("db");
    convert(&mut world, "/srv/db", "rows");
    let protected = PROTECTIONS.values(&world.state).into_iter().map(|record| record.volume);
    assert_eq!(Vec::from_iter(protected), [DataId::parse("rows")]);
}

#[test]
fn a_conversion_that_could_lose_data_is_rejected() {
    let mut world = with_mounts(&[volume("rows"), volume("logs"), volume("wal{{.Task.Slot}}")]);
    assert_eq!(begin(&mut world, "rows", "logs"), Err(ConvertError::VolumeInUse("db".into())));
    assert_eq!(begin(&mut world, "wal1", "new"), Err(ConvertError::Template("db".into())));
    assert_eq!(begin(&mut world, "missing", "new"), Err(ConvertError::NoCopy));
    assert_eq!(begin(&mut world, "/srv/../etc", "new"), Err(ConvertError::SystemPath));
    world.scale("db", 2);
    assert_eq!(begin(&mut world, "rows", "new"), Err(ConvertError::Spread("db".into())));
    world.lose("n1");
    assert_eq!(begin(&mut world, "rows", "new"), Err(ConvertError::NotReady("host-n1".into())));
}

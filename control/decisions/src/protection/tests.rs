use super::*;
use crate::{Revision, revise, testing::World};
use docker::ServiceSpec;
use shoal_model::{Fault, Object, protection::PROTECTIONS};

const BOTH: &str = "shoal.standby=1m;shoal.backup=@daily;shoal.backup.keep=all";

fn protected() -> World {
    let mut world = World::with_database(BOTH);
    world.apply(plan(&world.state, &Default::default()));
    world
}

fn file(labels: &str) -> ServiceSpec {
    World::with_database(labels).of("db").spec.clone()
}

fn update(world: &mut World, mut spec: ServiceSpec, omission: Omission) -> String {
    let present = world.of("db");
    let messages = carry(&world.state, Some(&present.spec), &mut spec, omission).unwrap();
    let updated = revise(present, spec, Revision::None, world.now);
    world.apply(after_update(&world.state, present, &updated));
    world.put(Object::Service(updated.into()));
    messages.join("\n")
}

#[test]
fn a_deployment_keeps_the_labels_that_its_file_lacks_and_says_so() {
    for labels in ["", "shoal.backup=@daily", "shoal.backup=;shoal.standby=\"\""] {
        let mut world = protected();
        let said = update(&mut world, file(labels), Omission::Keeps);
        assert_eq!(world.of("db").spec.labels, file(BOTH).labels);
        assert!(said.contains("keeps its standby") && said.contains("keeps its backups"), "{said}");
    }
}

#[test]
fn an_explicit_end_is_printed_and_is_final() {
    for (labels, omission) in
        [("", Omission::Ends), ("shoal.standby=None;shoal.backup='none'\r", Omission::Keeps)]
    {
        let mut world = protected();
        assert_eq!(update(&mut world, file(labels), omission).matches("no longer has").count(), 2);
        assert_eq!(update(&mut world, file(""), Omission::Keeps), "");
        assert!(!wants_protection(&world.of("db").spec));
        assert_eq!(PROTECTIONS.values(&world.state), []);
    }
}

#[test]
fn a_deployment_that_the_protection_does_not_allow_is_rejected() {
    let mut world = protected();
    let present = world.of("db").spec.clone();
    world.scale("db", 2);
    let mut spec = ServiceSpec { labels: None, ..world.of("db").spec.clone() };
    let error = carry(&world.state, Some(&present), &mut spec, Omission::Keeps).unwrap_err();
    assert!(error.to_string().ends_with("shoal.standby=none"), "{error}");
}

#[test]
fn a_rollback_does_not_end_protection() {
    let mut world = World::with_database("shoal.backup=none");
    update(&mut world, file(BOTH), Omission::Ends);
    world.roll_back("db");
    assert_eq!(world.of("db").spec.labels, file(BOTH).labels);
}

#[test]
fn a_new_service_inherits_from_its_volume_as_long_as_a_copy_exists() {
    let mut world = World::with_database(BOTH);
    let mut renamed = ServiceSpec { name: Some("postgres".to_owned()), ..file("") };
    world.remove_protected("db");
    assert_eq!(plan(&world.state, &Default::default()), []);
    carry(&world.state, None, &mut renamed, Omission::Keeps).unwrap();
    assert_eq!(renamed.labels, file(BOTH).labels);

    world.set_volumes("n1", &["rows.standby-20270101-030000.000"]);
    world.run();
    assert_eq!(plan(&world.state, &Default::default()), []);
    world.set_volumes("n1", &[]);
    world.apply(plan(&world.state, &Default::default()));
    assert!(inherited(&world.state, &file("")).is_empty());
}

#[test]
fn a_volume_that_is_written_without_its_protection_is_a_warning() {
    let mut world = protected();
    world.add_side(|_| {});
    assert!(inherited(&world.state, &world.of("side").spec).is_empty());
    assert_eq!(findings(&world.state), []);
    assert_eq!(unprotect(&world.state, "rows"), Err(UnprotectError::Labelled("db".to_owned())));
    world.remove_protected("db");
    assert_eq!(findings(&world.state)[0].fault, Fault::ProtectionLost);
    world.apply(unprotect(&world.state, "rows").unwrap());
    assert_eq!(findings(&world.state), []);
}

#[test]
fn a_stopped_database_whose_volume_is_lost_does_not_start_empty() {
    let mut world = protected();
    world.scale("db", 0);
    world.run();
    world.set_volumes("n1", &[]);
    world.run();
    world.scale("db", 1);
    world.run();
    assert!(world.tasks("db")[0].status.err.contains("is gone from there"));
}

use super::*;
use shoal_model::docker::ServiceSpec;

fn constrain(spec: &mut ServiceSpec, constraint: &str) {
    let placement = spec.task_template.as_mut().unwrap().placement.get_or_insert_default();
    placement.constraints = Some(vec![constraint.to_owned()]);
}

fn by_hand(spec: &mut ServiceSpec) {
    spec.labels = Some([("shoal.standby".to_owned(), "1m".to_owned())].into());
}

#[test]
fn a_standby_has_the_volumes_of_all_services_that_share_one_and_suits_them_all() {
    let mut world = World::with_database(AUTOMATIC);
    world.add_side(|spec| constrain(spec, "node.id != n2"));
    let pair = planned(&mut world, &Reports::new());
    assert_eq!(pair.volumes, ["own", "rows"]);
    assert_eq!(pair.standby, "n3");
    assert_eq!(directions(&world.state, &reported(&world, &pair), "n3").tasks.len(), 2);
}

#[test]
fn a_service_that_cannot_follow_is_a_warning_and_the_database_keeps_its_standby() {
    let mut world = World::with_database(AUTOMATIC);
    world.add_side(|spec| constrain(spec, "node.id == n1"));
    let pair = planned(&mut world, &Reports::new());
    finding(&world, &reported(&world, &pair), Fault::StandbyMissing, "constraints of side");
}

#[test]
fn labels_that_contradict_are_rejected_and_stored_ones_take_over_only_by_hand() {
    let mut world = World::with_database(AUTOMATIC);
    world.add_side(|_| {});
    let mut spec = world.of("side").spec.clone();
    spec.labels.clone_from(&world.of("db").spec.labels);
    assert_eq!(check_labels(&world.state, &spec), Ok(()));
    by_hand(&mut spec);
    assert!(check_labels(&world.state, &spec).unwrap_err().contains("db and side share volumes"));

    world.set_service("side", |side| side.spec.labels = spec.labels.clone());
    assert_eq!(check_labels(&world.state, &spec), Ok(()));
    let pair = planned(&mut world, &Reports::new());
    assert_eq!(pair.policy.takeover, None);
    finding(&world, &reported(&world, &pair), Fault::StandbyMissing, "different shoal.standby");
}

#[test]
fn a_pair_outlasts_its_stack_until_the_operator_ends_it() {
    let mut world = World::with_database(AUTOMATIC);
    world.add_side(|_| {});
    let pair = planned(&mut world, &Reports::new());
    for name in ["side", "db"] {
        world.remove_protected(name);
        assert_eq!(planned(&mut world, &Reports::new()).id, pair.id);
    }
    assert_eq!(planned(&mut world, &Reports::new()).lease, None);
    world.apply(crate::protection::unprotect(&world.state, "rows").unwrap());
    world.apply(plan(&world.state, &Reports::new(), world.now));
    assert_eq!(PAIRS.values(&world.state), []);
}

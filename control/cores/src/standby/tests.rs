use super::*;
use crate::{HOST_SHUT_DOWN, choose_copy, testing::World};
use shoal_model::{Availability, Fault, Object, ObjectKind, Role, standby::PAIRS};

const AUTOMATIC: &str = "shoal.standby=1m;shoal.standby.takeover=5m";

fn planned(world: &mut World, reports: &Reports) -> Pair {
    while let changes @ [_, ..] = &plan(&world.state, reports, world.now)[..] {
        world.apply(changes.to_vec());
    }
    PAIRS.values(&world.state).remove(0)
}

/// The standby has a round of this moment, and has done all that it was told.
fn reported(world: &World, pair: &Pair) -> Reports {
    let Pair { writer, volumes, lease, takeover, .. } = pair.clone();
    let round = Some(Round { time: world.now, writer, volumes, lease, ..Round::default() });
    let installed = matches!(step_of(pair), Some(Step::Installing(_)));
    let copy =
        StandbyCopy { round, fenced: takeover.map(|it| it.began), installed, error: String::new() };
    [(pair.standby.clone(), Ok(Report { copies: [(pair.id, copy)].into(), ..Report::default() }))]
        .into()
}

fn paired(labels: &str) -> (World, Pair, Reports) {
    let mut world = World::with_database(labels);
    let pair = planned(&mut world, &Reports::new());
    let reports = reported(&world, &pair);
    (world, pair, reports)
}

fn finding(world: &World, reports: &Reports, fault: Fault, words: &str) {
    let all = findings(&world.state, reports, world.now);
    assert!(all.iter().any(|one| one.fault == fault && one.what.contains(words)), "{all:?}");
}

#[test]
fn labels_are_read_as_people_write_them_and_wrong_ones_name_the_cause() {
    let check = |labels| {
        let world = World::with_database(labels);
        check_labels(&world.state, &world.of("db").spec)
    };
    assert_eq!(check("shoal.standby= \"1M\"\r"), Ok(()));
    for (labels, words) in [
        ("shoal.standby=true", "from 1s to 24h"),
        ("shoal.standby=-1m", "from 1s to 24h"),
        ("shoal.standby.takeover=5m", "needs shoal.standby"),
        ("shoal.standby=5m;shoal.standby.takeover=5m", "from 10m"),
    ] {
        assert!(check(labels).unwrap_err().contains(words), "{labels}");
    }
    let mut world = World::with_database(AUTOMATIC);
    world.set_node("n3", |node| {
        (node.manager_addr, node.description) = (Some(String::new()), Some(Default::default()))
    });
    assert!(
        check_labels(&world.state, &world.of("db").spec).unwrap_err().contains("earlier version")
    );
    world.scale("db", 2);
    assert!(
        check_labels(&world.state, &world.of("db").spec)
            .unwrap_err()
            .contains("belongs to one task")
    );
}

#[test]
fn an_operator_takes_over_only_from_a_writer_that_is_away_also_a_removed_one() {
    let (mut world, _, reports) = paired("shoal.standby=1m");
    assert!(
        take_over(&world.state, &reports, "rows", world.now).unwrap_err().contains("volume move")
    );
    let mut cluster = world.state.cluster.clone().unwrap();
    crate::strand_volumes(&mut cluster, &world.state.nodes["n1"]);
    world.put(Object::Cluster(cluster.into()));
    world.apply(vec![shoal_model::Change::Delete(ObjectKind::Node, "n1".to_owned())]);
    world.run();
    assert_eq!(planned(&mut world, &reports).takeover, None);
    finding(&world, &reports, Fault::TakeoverDue, "no label");
    assert!(
        take_over(&world.state, &Reports::new(), "rows", world.now)
            .unwrap_err()
            .contains("no complete copy")
    );
    world.apply(take_over(&world.state, &reports, "rows", world.now).unwrap());
    let pair = planned(&mut world, &reports);
    world.give_volume("n2");
    let reports = reported(&world, &pair);
    assert!(is_done(&planned(&mut world, &reports)));
    world.pass(120_000);
    world.run();
    assert!(world.running("db").iter().any(|task| task.node_id.as_deref() == Some("n2")));
}

#[test]
fn a_copy_that_is_too_old_is_a_finding_and_does_not_take_over() {
    let (mut world, _, reports) = paired(AUTOMATIC);
    assert_eq!(findings(&world.state, &reports, world.now), []);
    world.pass(301_000);
    finding(&world, &reports, Fault::StandbyStale, "5m1s old: the link or a disk is slower");
    world.lose("n1");
    assert_eq!(planned(&mut world, &reports).takeover, None);
    finding(&world, &reports, Fault::TakeoverDue, "older than 5m");
}

#[test]
fn a_host_that_was_shut_down_gets_ten_minutes_to_come_back() {
    let (mut world, _, reports) = paired(AUTOMATIC);
    world.lose("n1");
    world.set_node("n1", |node| node.status.message = HOST_SHUT_DOWN.to_owned());
    let pair = planned(&mut world, &reports);
    let reports = reported(&world, &pair);
    world.pass(599_000);
    assert_eq!(step_of(&planned(&mut world, &reports)), Some(&Step::Fencing));
    world.pass(2_000);
    assert!(matches!(step_of(&planned(&mut world, &reports)), Some(Step::Installing(_))));
}

#[test]
fn no_lease_depends_on_the_only_manager() {
    let (mut world, pair, reports) = paired(AUTOMATIC);
    world.set_node(&pair.standby, |node| node.role = Role::Manager);
    let pair = planned(&mut world, &reports);
    assert_eq!((pair.standby.as_str(), pair.lease.is_some()), ("n3", true));
    world.set_node("n3", |node| node.availability = Availability::Drain);
    let pair = planned(&mut world, &reports);
    assert_eq!((pair.standby.as_str(), pair.lease), ("n2", None));
    finding(&world, &reported(&world, &pair), Fault::StandbyMissing, "no quorum");
}

#[test]
fn a_former_copy_is_deleted_only_when_its_data_is_safe_elsewhere() {
    let (mut world, first, mut reports) = paired("shoal.standby=1m");
    let fate = |world: &World, reports: &Reports| {
        let told = directions(&world.state, reports, &first.standby);
        (told.discard.len(), told.retire.len())
    };
    world.pass(1);
    world.set_node(&first.standby, |node| node.availability = Availability::Pause);
    let second = planned(&mut world, &reports);
    assert_eq!(fate(&world, &reports), (0, 0));
    reports.extend(reported(&world, &second));
    assert_eq!(fate(&world, &reports), (1, 0));
    world.lose("n1");
    world.apply(choose_copy(&world.state, "rows", None, world.now).unwrap().0);
    world.apply(plan(&world.state, &reports, world.now));
    assert_eq!(directions(&world.state, &reports, &second.standby).retire, [second.id]);
}

#[test]
fn a_lease_is_suspended_while_one_more_failure_would_end_it() {
    let (mut world, _, reports) = paired(AUTOMATIC);
    for id in ["n1", "n2", "n3"] {
        world.set_node(id, |node| {
            (node.role, node.manager_addr) = (Role::Manager, Some(id.to_owned()))
        });
    }
    assert!(planned(&mut world, &reports).lease.is_some());
    world.lose("n3");
    assert_eq!(planned(&mut world, &reports).lease, None);
}

use super::*;
use crate::{
    HealthReports,
    backups::{self, Work},
    choose_copy, cluster_status,
    standby::{Reports, tests::paired},
    testing::World,
};
use shoal_model::{
    CopyMark, Fault, Timestamp,
    backups::Snapshot,
    copies::{CopyKind, CopyList},
};

const SECOND: i64 = 1_000_000_000;

fn with_snapshot(world: &World, reports: &Reports, time: Timestamp) -> CopyList {
    let snapshot = Snapshot {
        id: "5f0c21aa77".to_owned(),
        series: "rows@db".to_owned(),
        cluster: "cluster".to_owned(),
        time,
        ..Snapshot::default()
    };
    let mut all = list(&world.state, reports, Some("rows"));
    add_snapshots(&world.state, &mut all, Some(&[snapshot]));
    all
}

#[test]
fn the_newest_available_copy_is_the_default_and_a_volume_in_use_is_left_alone() {
    let (mut world, _, reports) = paired("shoal.standby=1m");
    let source = |world: &World, offset: i64, from: Option<&str>| {
        let all = with_snapshot(world, &reports, Timestamp(world.now.0 + offset));
        plan(&world.state, &all, from).map(|plan| plan.map(|plan| plan.source.kind))
    };
    assert_eq!(source(&world, 1, None), Ok(None));
    world.set_volumes("n1", &[]);
    assert_eq!(source(&world, -1, None), Ok(Some(CopyKind::Standby)));
    assert_eq!(source(&world, 1, None), Ok(Some(CopyKind::Snapshot)));
    assert_eq!(source(&world, -1, Some("5f0c21aa")), Ok(Some(CopyKind::Snapshot)));
    assert!(matches!(source(&world, 1, Some("host-n1")), Err(RecoveryError::Unavailable(_))));
    assert!(matches!(source(&world, 1, Some("other")), Err(RecoveryError::Unknown(_))));
}

#[test]
fn a_standby_that_has_not_reported_is_awaited_and_one_that_is_down_is_named() {
    let (mut world, pair, _) = paired("shoal.standby=1m");
    let planned =
        |world: &World| plan(&world.state, &with_snapshot(world, &Reports::new(), world.now), None);
    world.set_node(&pair.standby, |it| it.description.as_mut().unwrap().has_standby_duties = true);
    world.lose("n1");
    assert_eq!(planned(&world), Err(RecoveryError::Awaited("host-n2".to_owned())));
    world.lose("n2");
    let warnings = planned(&world).unwrap().unwrap().warnings.concat();
    assert!(warnings.contains("the standby copy on host-n2 may be newer"), "{warnings}");
}

#[test]
fn the_volumes_of_one_kept_round_come_back_together() {
    let mut world = World::with_database("");
    let kept = [
        "rows.standby-20261231-030000.000",
        "rows.standby-20270101-030000.120",
        "wal.standby-20261231-030000.000",
        "wal.standby-20270101-030000.120",
    ];
    world.set_volumes("n2", &kept);
    world.lose("n1");
    let all = with_snapshot(&world, &Reports::new(), world.now);
    let planned = plan(&world.state, &all, None).unwrap().unwrap();
    assert_eq!(planned.reinstated, [kept[1], kept[3]]);
    assert_eq!(planned.chosen, ["rows", "wal"]);
    assert_eq!(findings(&world.state).len(), kept.len());
}

#[test]
fn the_advice_in_an_outage_has_one_command() {
    let (mut world, ..) = paired("shoal.standby=1m;shoal.backup=@daily");
    world.apply(backups::record(&world.state, (Work::Backup, "rows@db"), Ok(world.now), world.now));
    world.lose("n1");
    world.pass(120_000);
    world.run();
    let all = cluster_status(&world.state, &HealthReports::new(), world.now).findings;
    let remedy = &all.iter().find(|it| it.fault == Fault::VolumeUnavailable).unwrap().remedy;
    let commands = Vec::from_iter(remedy.split('`').skip(1).step_by(2));
    assert_eq!(commands, ["shoal volume recover rows"]);
    assert!(
        remedy.ends_with("if host-n1 can return, start it instead to lose no writes"),
        "{remedy}"
    );
}

#[test]
fn an_old_copy_counts_as_newer_unless_the_current_one_is_known_to_be_later() {
    // All times are seconds after the choice of the current copy.
    let is_newer = |old: i64, current: i64, moved: Option<i64>| {
        let mut world = World::with_database("");
        let chosen = world.now;
        let at = |seconds: i64| Timestamp(chosen.0 + seconds * SECOND);
        world.give_volume("n2");
        world.apply(
            choose_copy(&world.state, "rows", world.state.nodes.get("n2"), chosen).unwrap().0,
        );
        let copied = moved.map(|seconds| at(seconds).0.unsigned_abs() / 1_000_000);
        let mark = CopyMark { superseded: true, copied, ..CopyMark::default() };
        world.set_node("n1", |it| it.description.as_mut().unwrap().volume_marks = Some(vec![mark]));
        let mut all = list(&world.state, &Reports::new(), None);
        add_measurements(&world.state, &mut all, |copy| {
            let seconds = if copy.kind == CopyKind::Old { old } else { current };
            Some(Measured { size: 1, written: Some(at(seconds)) })
        });
        all.copies[1].newer
    };
    assert!(is_newer(-10, -20, None), "an older copy was chosen");
    assert!(is_newer(-10, 20, None), "it may have been, and was written since");
    assert!(is_newer(-10, 20, Some(-5)), "the move was before the choice");
    assert!(!is_newer(-20, -10, None), "a newer copy was chosen");
    assert!(!is_newer(10, 20, Some(15)), "the current copy was moved from it");
}

#[test]
fn a_prune_leaves_a_replica_s_own_copy_although_the_chosen_one_has_later_files() {
    let is_kept = |was_current: bool, replicas: i64| {
        let mut world = World::with_database("shoal.volume.copies=one");
        world.give_volume("n2");
        let chosen = choose_copy(&world.state, "rows", world.state.nodes.get("n2"), world.now);
        world.apply(chosen.unwrap().0);
        world.scale("db", replicas);
        let marks = vec![CopyMark { superseded: was_current, ..CopyMark::default() }];
        world.set_node("n1", |node| node.description.as_mut().unwrap().volume_marks = Some(marks));
        let mut all = list(&world.state, &Reports::new(), None);
        add_measurements(&world.state, &mut all, |copy| {
            let age = if copy.kind == CopyKind::Old { 20 * SECOND } else { 10 * SECOND };
            Some(Measured { size: 1, written: Some(Timestamp(world.now.0 - age)) })
        });
        all.copies[1].newer
    };
    assert!(is_kept(false, 3) && is_kept(false, 1), "it was never the current copy");
    assert!(is_kept(true, 3), "a replica may have written to it since");
    assert!(!is_kept(true, 1), "the only task has left it");
}

#[test]
fn a_wrong_date_never_chooses_the_copy_to_recover_from() {
    let (mut world, _, reports) = paired("shoal.standby=1m");
    world.lose("n1");
    // The snapshots were made in this order, and are dated so many hours after the standby's copy.
    let source = |world: &World, hours: [i64; 2]| {
        let snapshots = Vec::from_iter(hours.iter().zip(1..).map(|(hours, number)| Snapshot {
            id: format!("number{number}"),
            series: "rows@db".to_owned(),
            cluster: "cluster".to_owned(),
            time: Timestamp(world.now.0 + hours * 3_600 * SECOND),
            sequence: Some(number),
            size: 1,
            saved_as: None,
        }));
        let mut all = list(&world.state, &reports, Some("rows"));
        add_snapshots(&world.state, &mut all, Some(&snapshots));
        allow_for_wrong_clocks(&mut all, world.now);
        plan(&world.state, &all, None).map(|plan| plan.unwrap().source.id)
    };
    assert_eq!(source(&world, [240, -1]).unwrap(), "standby");
    for hours in [[-1, 240], [-1, -240]] {
        assert_eq!(source(&world, hours), Err(RecoveryError::Misdated("snapshot number2".into())));
    }
    world.lose("n2");
    for hours in [[240, -1], [-1, 240], [-1, -240]] {
        assert_eq!(source(&world, hours).unwrap(), "number2");
    }
}

#[test]
fn a_prune_leaves_a_copy_that_was_passed_over_while_the_clock_was_ahead() {
    let mut world = World::with_database("");
    world.give_volume("n2");
    let ahead = Timestamp(world.now.0 + 86_400 * SECOND);
    world.apply(choose_copy(&world.state, "rows", world.state.nodes.get("n2"), ahead).unwrap().0);
    let mark = CopyMark { superseded: true, ..CopyMark::default() };
    world.set_node("n1", |node| node.description.as_mut().unwrap().volume_marks = Some(vec![mark]));
    let mut all = list(&world.state, &Reports::new(), None);
    add_measurements(&world.state, &mut all, |copy| {
        let age = if copy.kind == CopyKind::Old { 60 * SECOND } else { 0 };
        Some(Measured { size: 1, written: Some(Timestamp(world.now.0 - age)) })
    });
    assert!(!all.copies[1].newer, "by the times alone it is outdated");
    allow_for_wrong_clocks(&mut all, world.now);
    assert!(all.copies[1].newer);
}

/// The source of a recovery, if there is a snapshot with this number that is dated so far from now.
fn source_beside(world: &World, reports: &Reports, number: i64, seconds: i64) -> CopyKind {
    let snapshot = Snapshot {
        series: "rows@db".to_owned(),
        cluster: "cluster".to_owned(),
        time: Timestamp(world.now.0 + seconds * SECOND),
        sequence: Some(number),
        ..Snapshot::default()
    };
    // The leader sends the list to the manager that was asked.
    let sent = serde_json::to_string(&list(&world.state, reports, Some("rows"))).unwrap();
    let mut all: CopyList = serde_json::from_str(&sent).unwrap();
    add_snapshots(&world.state, &mut all, Some(&[snapshot]));
    allow_for_wrong_clocks(&mut all, world.now);
    let planned = plan(&world.state, &all, None).unwrap().unwrap();
    assert!(!planned.warnings.concat().contains("is newer"), "{planned:?}");
    planned.source.kind
}

#[test]
fn a_standby_and_a_snapshot_are_ordered_by_their_numbers_whatever_their_dates() {
    let (mut world, _, mut reports) = paired("shoal.standby=1m");
    world.lose("n1");
    for copy in reports.values_mut().flatten().flat_map(|report| report.copies.values_mut()) {
        copy.round.as_mut().unwrap().sequence = Some(10);
    }
    for seconds in [-864_000, -5, 5, 864_000] {
        assert_eq!(source_beside(&world, &reports, 8, seconds), CopyKind::Standby);
        assert_eq!(source_beside(&world, &reports, 12, seconds), CopyKind::Snapshot);
    }
}

#[test]
fn a_kept_copy_has_its_number_and_later_copies_continue_from_it() {
    let mut world = World::with_database("");
    let kept = "rows.standby-21000101-030000.000";
    world.set_volumes("n2", &[kept]);
    world.set_node("n2", |node| {
        node.description.as_mut().unwrap().copy_sequences.insert(kept.to_owned(), 10);
    });
    world.lose("n1");
    assert_eq!(backups::known_sequence(&world.state), 10);
    assert_eq!(source_beside(&world, &Reports::new(), 8, 0), CopyKind::Kept);
    assert_eq!(source_beside(&world, &Reports::new(), 12, 0), CopyKind::Snapshot);
}

#[test]
fn a_writer_is_told_the_number_of_the_last_snapshot() {
    let (mut world, pair, mut reports) = paired("shoal.standby=1m");
    reports.insert(pair.writer.clone(), Ok(Default::default()));
    world.apply(shoal_model::backups::SEQUENCE.put(&world.state, "", &7).unwrap());
    let directions = crate::standby::directions(&world.state, &reports, &pair.writer);
    assert_eq!(directions.duties.sequence, Some(7));
}

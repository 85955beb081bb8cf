mod groups;

use super::*;
use crate::{HOST_SHUT_DOWN, choose_copy, testing::World};
use shoal_model::{Availability, Fault, Object, ObjectKind, Role, Timestamp, standby::ContentId};
use std::collections::BTreeSet;

const AUTOMATIC: &str = "shoal.standby=1m;shoal.standby.takeover=5m";

pub(crate) fn planned(world: &mut World, reports: &Reports) -> Pair {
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

pub(crate) fn paired(labels: &str) -> (World, Pair, Reports) {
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
        ("shoal.standby=true", "1s to 24h"),
        ("shoal.standby=-1m", "1s to 24h"),
        ("shoal.standby.takeover=5m", "needs shoal.standby"),
        ("shoal.standby=5m;shoal.standby.takeover=5m", "from 10m"),
    ] {
        assert!(check(labels).unwrap_err().contains(words), "{labels}");
    }
    let mut world = World::with_database(AUTOMATIC);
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
fn a_former_writer_keeps_its_volume_as_replaced_only_if_the_standby_has_it_now() {
    let volumes = BTreeSet::from(["rows".to_owned()]);
    let replaced = |world: &World| {
        let report = Report { with_standby: volumes.clone(), ..Report::default() };
        let reports = Reports::from([("n1".to_owned(), Ok(report))]);
        directions(&world.state, &reports, "n1").duties.replaced
    };
    let (mut world, pair, _) = paired("shoal.standby=1m");
    world.apply(PAIRS.remove(&world.state, &pair.id.to_string()));
    assert_eq!(replaced(&world), BTreeSet::new());

    let (mut world, _, reports) = paired("shoal.standby=1m");
    world.set_node("n1", |node| node.status.state = NodeState::Down);
    world.apply(take_over(&world.state, &reports, "rows", world.now).unwrap());
    let pair = planned(&mut world, &reports);
    world.give_volume("n2");
    let reports = reported(&world, &pair);
    assert!(is_done(&planned(&mut world, &reports)));
    assert_eq!(replaced(&world), volumes);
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
fn waiting_is_the_first_advice_only_while_a_takeover_is_under_way() {
    let advises_waiting = |world: &World, reports: &Reports, fault: Fault| {
        let health = crate::HealthReports::new();
        let mut all = crate::cluster_status(&world.state, &health, world.now).findings;
        all.extend(findings(&world.state, reports, world.now));
        let found = all.iter().find(|finding| finding.fault == fault).unwrap();
        found.remedy.starts_with("wait for the takeover") && !found.remedy.contains("start-empty")
    };
    for labels in [AUTOMATIC, "shoal.standby=1m"] {
        let (mut world, pair, reports) = paired(labels);
        world.lose("n1");
        planned(&mut world, &reports);
        world.pass(120_000);
        world.run();
        for fault in [Fault::VolumeUnavailable, Fault::TakeoverDue] {
            assert_eq!(advises_waiting(&world, &reports, fault), labels == AUTOMATIC, "{labels}");
        }
        world.lose(&pair.standby);
        assert!(!advises_waiting(&world, &reports, Fault::VolumeUnavailable));
    }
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
fn calls_pause_only_without_pairs_copies_leases_and_errors() {
    let (mut world, pair, with_copy) = paired(AUTOMATIC);
    let only = |report: Report| Reports::from([(pair.writer.clone(), Ok(report))]);
    assert!(!is_settled(&world.state, &only(Report::default())));
    let removal = PAIRS.remove(&world.state, &pair.id.to_string());
    world.apply(removal);
    assert!(is_settled(&world.state, &only(Report::default())));
    let leased = Report { leased: ["data".to_owned()].into(), ..Report::default() };
    let failed = Report { error: "the disk is full".to_owned(), ..Report::default() };
    for reports in [with_copy, only(leased), only(failed)] {
        assert!(!is_settled(&world.state, &reports), "{reports:?}");
    }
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
    let content = ContentId { inode: 7, created: Timestamp(0), sent: None };
    let contents = [("rows".to_owned(), Some(content))].into();
    reports.insert(first.writer.clone(), Ok(Report { contents, ..Report::default() }));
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

#[test]
fn a_former_copy_is_kept_unless_the_writer_itself_reports_the_same_content() {
    let (mut world, pair, mut reports) = paired("shoal.standby=1m");
    let original = ContentId { inode: 7, created: Timestamp(0), sent: Some(Timestamp(i64::MAX)) };
    let restored = ContentId { created: Timestamp(world.now.0 + 1), ..original };
    world.set_service("db", |db| db.spec.labels = None);
    world.apply(plan(&world.state, &reports, world.now));
    let told = directions(&world.state, &reports, &pair.standby);
    assert!(told.discard.is_empty() && told.retire.is_empty());
    assert!(directed_nodes(&world.state, &reports).contains("n1"));
    for (content, is_kept) in [(None, true), (Some(restored), true), (Some(original), false)] {
        let contents = [("rows".to_owned(), content)].into();
        reports.insert("n1".to_owned(), Ok(Report { contents, ..Report::default() }));
        let told = directions(&world.state, &reports, &pair.standby);
        assert_eq!(if is_kept { told.retire } else { told.discard }, [pair.id]);
    }
    // A clock that is behind does not hide a restore.
    let round = Round { time: Timestamp(i64::MAX), contents: vec![original], ..Round::default() };
    assert!(is_replaced(&round, &[restored]) && !is_replaced(&round, &[original]));
    let rolled_back = ContentId { sent: Some(world.now), ..original };
    assert!(is_replaced(&round, &[rolled_back]));
}

#[test]
fn after_a_power_cut_of_all_hosts_the_writer_gets_ten_minutes_but_not_after_one_restart() {
    for has_manager_restarted in [true, false] {
        let (mut world, _, reports) = paired(AUTOMATIC);
        world.set_node("n3", |node| {
            node.role = Role::Manager;
            node.manager_addr = Some(String::new());
        });
        world.lose("n1");
        let pair = planned(&mut world, &reports);
        let mut reports = reported(&world, &pair);
        world.pass(60_000);
        reports.values_mut().flatten().for_each(|report| report.started = world.now);
        assert!(directed_nodes(&world.state, &reports).contains("n3"));
        let started = if has_manager_restarted { world.now } else { Timestamp(0) };
        reports.insert("n3".to_owned(), Ok(Report { started, ..Report::default() }));
        world.pass(539_000);
        let waits = step_of(&planned(&mut world, &reports)) == Some(&Step::Fencing);
        assert_eq!(waits, has_manager_restarted);
        world.pass(2_000);
        assert!(matches!(step_of(&planned(&mut world, &reports)), Some(Step::Installing(_))));
    }
}

#[test]
fn a_full_disk_of_the_writer_is_not_blamed_on_the_standby() {
    let (world, _, mut reports) = paired(AUTOMATIC);
    for copy in reports.values_mut().flatten().flat_map(|report| report.copies.values_mut()) {
        copy.error = "the writer cannot sync the volume: No space left on device".to_owned();
    }
    let remedy = findings(&world.state, &reports, world.now).remove(0).remedy;
    assert!(remedy.contains("on host-n1") && !remedy.contains("pause"), "{remedy}");
}

#[test]
fn after_failing_back_the_notice_names_the_volume_with_the_lost_writes() {
    const KEPT: &str = "rows.replaced-20270101-030000.000";
    let (mut world, _, mut reports) = paired(AUTOMATIC);
    world.lose("n1");
    world.give_volume("n2");
    while let pair = planned(&mut world, &reports)
        && !is_done(&pair)
    {
        reports = reported(&world, &pair);
    }
    let remedy = |world: &World| findings(&world.state, &reports, world.now).pop().unwrap().remedy;
    assert!(remedy(&world).contains("the old copy on host-n1"));
    world.set_volumes("n1", &["rows", KEPT]);
    assert!(remedy(&world).contains(KEPT));
}

#[test]
fn a_disk_that_is_rolled_back_to_when_its_clock_was_ahead_counts_as_replaced() {
    let content = |sent| ContentId { inode: 7, created: Timestamp(0), sent: Some(Timestamp(sent)) };
    let round = Round { time: Timestamp(5), contents: vec![content(901)], ..Round::default() };
    assert!(is_replaced(&round, &[content(900)]));
    assert!(!is_replaced(&round, &[content(901)]));
}

#[test]
fn a_copy_from_the_future_does_not_pass_for_a_fresh_one() {
    let (mut world, _, reports) = paired(AUTOMATIC);
    world.lose("n1");
    assert!(planned(&mut world, &reports).takeover.is_some());
    world.now.0 -= 3_600_000_000_000;
    assert_eq!(planned(&mut world, &reports).takeover, None);
}

#[test]
fn a_lost_standby_is_replaced_while_the_states_time_is_ahead() {
    let (mut world, pair, reports) = paired("shoal.standby=1m");
    let wall = world.now;
    world.pass(400 * 86_400_000);
    world.lose(&pair.standby);
    world.pass(601_000);
    world.apply(plan_at(&world.state, &reports, world.now, wall));
    assert!(PAIRS.values(&world.state).is_empty());
}

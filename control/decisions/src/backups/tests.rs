mod clocks;
mod whole;

use super::*;
use crate::testing::World;
use shoal_model::{
    Fault,
    backups::{RestoreRequest, Snapshot},
};

const DAY_MS: i64 = 86_400_000;

fn enabled_world() -> World {
    let mut world = World::with_database("shoal.backup=@daily;shoal.backup.keep=daily=7");
    assert_eq!(faults(&world), [Fault::BackupOverdue]);
    let settings =
        enabled(&world.state, Enable { repository: Some(Default::default()), ..Enable::default() });
    world.apply(SETTINGS.put(&world.state, "", &settings.unwrap()).unwrap());
    world
}

/// Does all that is due, and returns it in the order of the alphabet.
fn work_off(world: &mut World, failing: Option<Work>) -> String {
    let mut done = Vec::new();
    while let Some((work, series)) = due(&world.state, world.now) {
        let outcome = if failing == Some(work) { Err(Default::default()) } else { Ok(world.now) };
        world.apply(record(&world.state, (work, &series.name), outcome, world.now));
        world.pass(1);
        done.push(format!("{work:?} {}", series.name));
    }
    done.sort();
    done.join(", ")
}

fn faults(world: &World) -> Vec<Fault> {
    findings(&world.state, world.now).iter().map(|finding| finding.fault).collect()
}

#[test]
fn backups_follow_their_schedule_and_tests_and_prunes_come_each_week() {
    let mut world = enabled_world();
    let daily = "Backup @state, Backup rows@db, Forget rows@db";
    for day in 0..15 {
        let weekly = if day % 7 == 0 { ", Prune @state, Test @state, Test rows@db" } else { "" };
        assert_eq!(work_off(&mut world, None), format!("{daily}{weekly}"), "day {day}");
        assert_eq!(faults(&world), []);
        world.pass(DAY_MS);
    }
}

#[test]
fn nothing_is_deleted_while_a_restore_fails_and_failed_work_is_tried_again_later() {
    let mut world = enabled_world();
    assert!(!work_off(&mut world, Some(Work::Test)).contains("Forget"));
    assert_eq!(
        (work_off(&mut world, None), faults(&world)),
        (String::new(), vec![Fault::BackupFailed; 2])
    );
    world.pass(15_000);
    assert_eq!(
        work_off(&mut world, None),
        "Forget rows@db, Prune @state, Test @state, Test rows@db"
    );
}

#[test]
fn a_volume_that_has_started_empty_or_is_lost_gets_no_backup_and_a_finding() {
    for spoil in [
        |world: &mut World| world.lose("n1"),
        |world: &mut World| world.apply(hold(&world.state, "rows", true)),
    ] {
        let mut world = enabled_world();
        work_off(&mut world, None);
        spoil(&mut world);
        world.pass(DAY_MS * 2);
        assert_eq!(
            (&*work_off(&mut world, None), faults(&world)),
            ("Backup @state", vec![Fault::BackupOverdue])
        );
    }
}

#[test]
fn a_retention_is_read_as_people_write_it_and_never_keeps_nothing() {
    assert_eq!(
        retention("\"Daily = 7,, weekly=4,\"\r").unwrap(),
        ["daily=7", "weekly=4"].map(|rule| retention(rule).unwrap()[0])
    );
    assert!(
        ["daily=0", "7", "days=7", "daily=7 --prune"].iter().all(|text| retention(text).is_err())
    );
    assert!(times("0 3 30 2 *").is_err() && times("CRON_TZ=Europe/Berlin 0 3 * * *").is_ok());
}

#[test]
fn a_database_without_protection_is_named_once_until_its_label_declines() {
    assert_eq!(faults(&World::with_database("")), [Fault::VolumesUnprotected]);
    for labels in ["shoal.backup=none", "shoal.standby=1m"] {
        assert_eq!(faults(&World::with_database(labels)), []);
    }
}

#[test]
fn a_restore_spares_a_running_task_and_replaces_only_a_lost_copy() {
    let mut world = enabled_world();
    let place = |world: &World, node: Option<&str>| {
        let request = RestoreRequest { node: node.map(str::to_owned), ..RestoreRequest::default() };
        target(&world.state, "rows@db", &request).map(|to| (to.node, to.replaces_lost))
    };
    assert!(place(&world, None).unwrap_err().contains("scale db=0"));
    assert_eq!(place(&world, Some("n3")), Ok(("n3".to_owned(), false)));
    world.lose("n1");
    assert_eq!(place(&world, None), Ok(("n2".to_owned(), true)));
}

#[test]
fn the_newest_snapshot_of_this_cluster_is_chosen_and_a_doubt_is_the_operators() {
    let all =
        [("a1", "ours", 1), ("a2", "ours", 2), ("b3", "other", 3)].map(|(id, cluster, time)| {
            Snapshot {
                id: id.to_owned(),
                series: "rows@db".to_owned(),
                cluster: cluster.to_owned(),
                time: Timestamp(time),
                ..Snapshot::default()
            }
        });
    let chosen =
        |id, cluster| choose_snapshot(all.to_vec(), "rows", id, cluster).map(|one| one.time.0).ok();
    assert_eq!(
        [None, Some("b"), Some("a"), Some("c")].map(|id| chosen(id, "ours")),
        [Some(2), Some(3), None, None]
    );
    assert_eq!(chosen(None, "new"), None);
}

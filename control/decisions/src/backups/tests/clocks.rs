//! Backups while the clock is wrong, and afterwards.
use super::*;
use shoal_model::backups::{Saved, Stored};

fn day(number: i64) -> Timestamp {
    Timestamp(number * DAY_MS * 1_000_000)
}

/// Snapshots that were made in this order, while the clock showed these days.
fn made_on(days: &[i64]) -> Vec<Stored> {
    let mut last = 0;
    let mut all = Vec::from_iter(days.iter().map(|number| {
        last = next_sequence(last, day(*number));
        let snapshot = Snapshot {
            id: number.to_string(),
            series: "rows@db".to_owned(),
            time: day(*number),
            sequence: Some(last),
            ..Snapshot::default()
        };
        Stored { snapshot, ..Stored::default() }
    }));
    all.sort_by_key(|stored| stored.snapshot.time);
    all
}

fn newest(all: &[Stored]) -> Snapshot {
    choose_snapshot(restorable(all), "rows", None, "").unwrap()
}

fn save_on(world: &mut World, number: i64) {
    world.apply(record_saved(&world.state, "rows@db", &Saved::default(), 0, day(number)));
}

#[test]
fn the_snapshot_that_was_made_last_is_restored_whatever_its_date() {
    for days in [[500, 900, 501], [500, 501, 100], [500, 501, 900]] {
        let all = made_on(&days);
        assert_eq!(newest(&all).time, day(days[2]));
        let warning = future_warning(&restorable(&all), &newest(&all), day(502));
        assert_eq!(warning.is_some(), days.contains(&900));
    }
}

#[test]
fn a_future_snapshot_of_an_earlier_version_yields_to_the_last_recorded_backup() {
    let mut world = enabled_world();
    let mut all = made_on(&[500, 900, 501]);
    all.iter_mut().for_each(|stored| stored.snapshot.sequence = None);
    for last in [900, 501] {
        save_on(&mut world, last);
        order_unnumbered(&world.state, &mut all, "", day(502));
        assert_eq!(newest(&all).time, day(last));
    }
}

#[test]
fn retention_keeps_the_snapshots_that_were_made_last() {
    let mut world = enabled_world();
    work_off(&mut world, None);
    let mut rows = series(&world.state, &settings(&world.state).unwrap()).remove(0);
    rows.keep = retention("daily=2").unwrap();
    let removed =
        |days: &[i64], today| expired(&world.state, &rows, &made_on(days), "", day(today));
    assert_eq!(removed(&[500, 501, 900, 901, 502], 510), ["500"]);
    assert_eq!(removed(&[505, 501, 502], 510), ["505"]);
    assert_eq!(removed(&[500, 501, 100], 510), ["500"]);
    assert_eq!(removed(&[500, 509, 100, 101, 102], 510), ["500"]);
}

#[test]
fn a_snapshot_from_the_future_is_reported_until_it_is_accepted() {
    let mut world = enabled_world();
    let is_reported = |world: &World| {
        findings(&world.state, day(502)).iter().any(|found| found.fault == Fault::BackupMisdated)
    };
    for number in [500, 900, 501, 502] {
        save_on(&mut world, number);
        assert_eq!(is_reported(&world), number != 500);
    }
    world.apply(accept(&world.state, "rows@db"));
    assert!(!is_reported(&world));
}

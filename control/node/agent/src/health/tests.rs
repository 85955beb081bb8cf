use super::*;

#[test]
fn a_disk_is_nearly_full_by_bytes_or_by_inodes() {
    const GIB: u64 = 1 << 30;
    const MANY: (u64, u64) = (1_000, 900);
    for (bytes, inodes, expected) in [
        ((100 * GIB, 50 * GIB), MANY, None),
        ((100 * GIB, 9 * GIB), MANY, Some((91, false))),
        // A tenth of a large disk is enough.
        ((4_000 * GIB, 300 * GIB), MANY, None),
        ((100 * GIB, GIB / 8), MANY, Some((100, true))),
        ((100 * GIB, 50 * GIB), (1_000, 0), Some((100, true))),
        ((100 * GIB, 50 * GIB), (0, 0), None),
        ((0, 0), (0, 0), None),
    ] {
        assert_eq!(usage(bytes, inodes), expected, "{bytes:?} {inodes:?}");
    }
}

#[test]
fn a_problem_of_a_path_is_reported_when_it_lasts_and_keeps_its_time() {
    let reading = |fault, since| NodeHealth {
        paths: vec![FaultyPath {
            has_detour: false,
            is_relayed: false,
            node: "beta".to_owned(),
            public_key: "key".to_owned(),
            endpoint: None,
            fault,
            since: Timestamp(since),
        }],
        ..NodeHealth::default()
    };
    let first = reading(PathFault::Loss(7), 1);
    assert_eq!(confirmed(&first, &NodeHealth::default()), NodeHealth::default());
    let mut second = reading(PathFault::Loss(9), 2);
    keep_times(&mut second, &first);
    assert_eq!(confirmed(&second, &first), reading(PathFault::Loss(9), 1));
    let mut other = reading(PathFault::Blocked, 3);
    keep_times(&mut other, &second);
    assert_eq!(confirmed(&other, &second), NodeHealth::default());

    let healthy = NodeHealth::default();
    for (reading, report, last, is_due) in [
        (&healthy, &healthy, None, false),
        (&second, &healthy, Some(13), true),
        (&second, &second, Some(13), false),
        (&second, &second, Some(60), true),
        // The overlay itself sees when the other node answers again.
        (&other, &healthy, None, false),
    ] {
        let last = last.map(Duration::from_secs);
        assert_eq!(is_measurement_due(reading, report, last), is_due, "{reading:?} {last:?}");
    }
}

#[test]
fn a_frozen_task_is_reported_when_it_stays_so_and_withdrawn_at_once() {
    let frozen = |since| {
        let task = shoal_model::FrozenTask { since: Timestamp(since), ..Default::default() };
        NodeHealth { frozen: vec![task], ..NodeHealth::default() }
    };
    let (healthy, mut second) = (NodeHealth::default(), frozen(2));
    assert_eq!(confirmed(&frozen(1), &healthy), healthy);
    keep_times(&mut second, &frozen(1));
    let mut report = confirmed(&second, &frozen(1));
    assert!(!withdraw(&mut report, &second) && report == frozen(1));
    assert!(withdraw(&mut report, &healthy) && report == healthy);
}

#[test]
fn a_lasting_overload_is_one_report_while_paths_come_and_go() {
    let reading = |since, has_faulty_paths| NodeHealth {
        overload: Some(shoal_model::Overload { since: Timestamp(since), has_faulty_paths }),
        ..NodeHealth::default()
    };
    let healthy = NodeHealth::default();
    let first = reading(1, true);
    assert_eq!(confirmed(&first, &healthy), healthy);
    let mut second = reading(2, false);
    keep_times(&mut second, &first);
    let mut report = confirmed(&second, &first);
    assert_eq!(report, first);
    assert!(withdraw(&mut report, &healthy));
    assert_eq!(report, healthy);
}

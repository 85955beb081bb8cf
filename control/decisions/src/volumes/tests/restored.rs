//! A state that is older than the copies.
use super::*;
use shoal_model::{CopyMark, CopyStanding, MoveRequest};

fn current(generation: u64) -> CopyMark {
    CopyMark { generation, ..CopyMark::default() }
}

fn superseded(generation: u64) -> CopyMark {
    CopyMark { superseded: true, ..current(generation) }
}

/// As a move of 0.3.0 leaves it.
fn copied(time: u64) -> CopyMark {
    CopyMark { copied: Some(time), ..current(0) }
}

/// The first nodes report copies of `rows` with these marks.
fn report(world: &mut World, marks: &[CopyMark]) {
    for (at, node) in NODES.iter().enumerate() {
        set_volume(world, node, "rows", at < marks.len());
        let marks = Vec::from_iter(marks.get(at).copied());
        world.set_node(node, |node| node.description.as_mut().unwrap().volume_marks = Some(marks));
    }
}

fn due(world: &World) -> Vec<(CopyStanding, u64)> {
    let due = generations::due_marks(&world.state, ["rows"]);
    due.iter().map(|mark| (mark.standing, mark.generation)).collect()
}

fn begin_move(world: &World) -> Result<Vec<Change>, String> {
    let (volume, to) = ("rows".to_owned(), Some("n2".to_owned()));
    moves::begin(&world.state, &MoveRequest { volume, to, ..MoveRequest::default() }, world.now)
}

#[test]
fn nothing_starts_moves_or_is_pruned_until_an_operator_chooses() {
    let cases: [(&str, &[CopyMark], &str, bool); 11] = [
        ("a move", &[superseded(2), current(2)], "n2", true),
        ("the target is away", &[superseded(2)], "n1", true),
        ("two moves", &[superseded(2), superseded(3), current(3)], "n3", true),
        ("a choice while the node was away", &[current(1), current(9)], "n2", true),
        ("only a third node knows", &[current(1), superseded(9)], "n1", true),
        ("a copy from after the backup", &[current(1), current(1)], "n2", false),
        ("two moves of 0.3.0", &[copied(5), copied(7), current(0)], "n3", false),
        ("a move of 0.3.0", &[copied(5), current(0)], "n2", false),
        ("the same, after a look into the source", &[superseded(1), current(0)], "n2", true),
        ("the same, not used since", &[copied(5), copied(6)], "n2", false),
        (
            "a move, and a broken one back",
            &[superseded(2), CopyMark { copied: Some(5), ..current(2) }],
            "n2",
            true,
        ),
    ];
    for (case, marks, advised, stops) in cases {
        let mut world = with_database();
        report(&mut world, marks);
        let stopped = generations::stop_outdated(&world.state, world.now);
        assert_eq!(stopped.as_ref().map(Vec::len), stops.then_some(1), "{case}");
        match stopped {
            Some(changes) => world.apply(changes),
            None => restart(&mut world),
        }
        run(&mut world);
        let err = waits(&world, "db");
        assert_eq!(
            err.split('`').nth(1),
            Some(&*format!("shoal volume use rows host-{advised}")),
            "{case}"
        );
        let status = cluster_status(&world.state, &HealthReports::new(), world.now);
        assert!(status.findings.iter().any(|f| f.fault == Fault::VolumeDisputed), "{case}");
        assert!(world.state.nodes.values().all(|n| !moves::is_old_copy(&world.state, n, "rows")));
        assert!(volume_copies(&world.state).iter().all(|copy| copy.state == "disputed"), "{case}");
        assert_eq!(due(&world), vec![(CopyStanding::Disputed, 1); marks.len()], "{case}");
        assert!(
            moves::check_source(&world.state, &world.state.nodes["n1"], &["rows".into()]).is_err()
        );

        choose(&mut world, "rows", Some(advised)).unwrap();
        world.pass(6_000);
        run(&mut world);
        assert_eq!(nodes(&world, "db"), [advised], "{case}");
    }
}

#[test]
fn a_claimed_copy_that_is_the_newest_needs_no_choice() {
    for marks in [[current(3), superseded(3)], [copied(6), copied(5)], [current(0), copied(5)]] {
        let mut world = with_database();
        report(&mut world, &marks);
        restart(&mut world);
        assert_eq!(nodes(&world, "db"), ["n1"], "{marks:?}");
        assert!(moves::is_old_copy(&world.state, &world.state.nodes["n2"], "rows"));
    }
}

#[test]
fn the_note_of_an_earlier_version_is_doubted_while_a_node_is_unheard() {
    let mut world = with_database();
    report(&mut world, &[copied(5)]);
    set_state(&mut world, "n3", NodeState::Down);
    restart(&mut world);
    assert!(waits(&world, "db").starts_with("another node may have a newer copy"));
    set_state(&mut world, "n3", NodeState::Ready);
    assert_eq!(nodes(&world, "db"), ["n1"]);
}

#[test]
fn without_a_claim_a_task_takes_the_newest_copy_or_waits_for_it() {
    let mut world = cluster();
    report(&mut world, &[superseded(2)]);
    world.service("db", 1, &[], |s| mount(s, volume("rows")));
    run(&mut world);
    assert!(waits(&world, "db").starts_with("another node has a newer copy"));
    report(&mut world, &[superseded(2), current(2), current(3)]);
    run(&mut world);
    assert_eq!(nodes(&world, "db"), ["n3"]);
}

#[test]
fn a_broken_move_leaves_the_source_current_and_a_complete_one_marks_both() {
    let mut world = with_database();
    world.apply(begin_move(&world).unwrap());
    report(&mut world, &[CopyMark { generation: 1, ..copied(5) }, superseded(1)]);
    set_state(&mut world, "n2", NodeState::Down);
    restart(&mut world);
    assert_eq!((nodes(&world, "db"), due(&world)), (vec!["n1".to_owned()], Vec::new()));
    set_state(&mut world, "n2", NodeState::Ready);
    let from = &world.state.nodes["n1"];
    world.apply(moves::switch(&world.state, from, &from.volume_moves[0], world.now).unwrap());
    run(&mut world);
    let from = &world.state.nodes["n1"];
    world.apply(moves::complete(&world.state, from, &from.volume_moves[0]).unwrap());
    assert_eq!(due(&world), [(CopyStanding::Superseded, 2), (CopyStanding::Current, 2)]);
}

#[test]
fn writers_that_are_pinned_apart_do_not_dispute_each_other() {
    let mut world = cluster();
    for (name, node) in [("one", "n1"), ("two", "n2")] {
        world.service(name, 1, &[], |s| {
            mount(s, volume("rows"));
            pin(s, node);
        });
        run(&mut world);
    }
    report(&mut world, &[current(7), current(1), superseded(7)]);
    assert!(cluster_status(&world.state, &HealthReports::new(), world.now).is_healthy());
}

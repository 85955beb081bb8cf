use super::*;

fn seconds(test: &str) -> usize {
    if ["faults::1", "single::killed::1"].contains(&test) { 5 } else { 1 }
}

#[test]
fn tests_of_one_module_stay_together() {
    let tests = ["a::1", "b::1", "b::2", "b::3", "c::1", "c::2", "alone"];
    let divided = divide(tests.into_iter(), 2, seconds);
    assert_eq!(divided, [vec!["b::1", "b::2", "b::3", "a::1"], vec!["c::1", "c::2", "alone"]]);
    assert_eq!(divide([].into_iter(), 2, seconds), [[""; 0]; 2]);
}

#[test]
fn modules_that_share_a_cluster_stay_together_and_a_long_test_counts_as_several() {
    let tests = ["faults::1", "managers::1", "single::run::1", "single::killed::1", "vip::1"];
    let divided = divide(tests.into_iter(), 2, seconds);
    assert_eq!(
        divided,
        [
            vec!["faults::1", "managers::1"],
            vec!["single::killed::1"],
            vec!["single::run::1", "vip::1"]
        ]
    );
}

#[test]
fn programs_that_wait_begin_first_and_simulations_are_of_another_kind() {
    let mut programs = [
        "control/model: shoal_model (lib)",
        "dataplane/overlay: overlay (test)",
        "control/manager/leader: over_grpc (test)",
    ];
    programs.sort_by_key(|program| rank(program));
    let expected = ["control/manager/leader", "dataplane/overlay", "control/model"];
    assert!(programs.iter().zip(expected).all(|(program, name)| program.starts_with(name)));
    assert!(programs.iter().all(|program| kind(program) == Kind::Other));
    assert_eq!(kind("tests/raft: bugs (test)"), Kind::Simulation);
}

#[test]
fn each_kind_has_a_thread() {
    for kind in [Kind::WithCluster, Kind::Other, Kind::Simulation] {
        assert!(threads().contains(&kind), "{kind:?}");
    }
}

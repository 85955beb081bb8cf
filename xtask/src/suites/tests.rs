use super::*;

fn cluster_test(test: &str) -> Item {
    Item::ClusterTest { program: "cluster".into(), test: test.into() }
}

fn exceeded(table: &str) -> Vec<String> {
    Suites::parse(table).unwrap().exceeded_budgets()
}

#[test]
fn programs_and_cluster_tests_share_the_budget_of_their_suite() {
    let full = "quick 1000 ebpf/maps shoal_maps\nquick 200 cluster/a\nslow 9 cluster/b";
    assert!(exceeded(full).is_empty());
    let faults = exceeded(&format!("{full}\nquick 1 cluster/new"));
    assert!(faults[0].contains("cost 1201 s, and their budget is 1200 s"), "{faults:?}");
}

#[test]
fn a_test_that_runs_alone_pays_for_the_whole_machine() {
    assert!(exceeded("slow 2500 cluster/a").is_empty());
    assert_eq!(exceeded("alone 2500 cluster/a").len(), 1);
}

#[test]
fn a_new_test_is_a_fault_until_its_cost_is_recorded() {
    let mut suites = Suites::parse("# A comment.\r\n\r\nlong 30 cluster/old\r\n").unwrap();
    let existing = BTreeSet::from(["old", "new"].map(cluster_test));
    assert_eq!(suites.unrecorded(&existing).len(), 1);

    for item in &existing {
        suites.record(item.clone(), Duration::from_millis(2500));
    }
    let written = Suites::parse(&suites.to_string()).unwrap();
    assert!(written.unrecorded(&existing).is_empty());
    assert_eq!(written.cost(&cluster_test("old")), Some(Duration::from_millis(2500)));
    assert_eq!(written.of(&cluster_test("old")), Suite::Long);
    assert_eq!(written.of(&cluster_test("new")), Suite::Slow);
}

#[test]
fn a_line_without_a_test_is_a_fault() {
    let suites = Suites::parse("slow 30 cluster/gone").unwrap();
    let faults = suites.stale(&Suite::ALL, &BTreeSet::new());
    assert_eq!(faults, ["xtask/suites.txt: no test matches `cluster/gone`"]);
}

#[test]
fn a_malformed_table_is_rejected() {
    for table in ["late 3 a/b", "slow -3 a/b", "slow a/b", "slow 3 a", "slow 3 a/b\nlong 3 a/b"] {
        assert!(Suites::parse(table).is_err(), "{table}");
    }
}

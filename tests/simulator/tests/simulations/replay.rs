//! A seed gives exactly the same events in every run.
use shoal_common::effort::short_or_long;
use shoal_simulator::simulate;
use std::process::Command;

fn seeds() -> Vec<u64> {
    short_or_long(vec![3], vec![3, 17, 40])
}

#[test]
fn a_seed_twice_is_the_same_to_the_bit() {
    for seed in seeds() {
        assert_eq!(simulate(seed, false), simulate(seed, false), "seed {seed}");
    }
    assert_ne!(simulate(1, false).trace, simulate(2, false).trace);
}

#[test]
fn a_seed_is_the_same_in_another_process() {
    for seed in seeds() {
        let here = format!("seed {seed} (trace {:016x})", simulate(seed, false).trace);
        let output = Command::new(env!("CARGO_BIN_EXE_shoal-simulate"))
            .args(["--seed", &seed.to_string()])
            .output()
            .unwrap();
        let there = String::from_utf8(output.stdout).unwrap();
        assert!(there.contains(&here), "not {here}: {there}");
    }
}

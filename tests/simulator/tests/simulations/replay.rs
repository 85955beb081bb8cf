//! A seed gives exactly the same events in every run.
use shoal_common::effort::short_or_long;
use shoal_simulator::simulate;
use std::process::Command;

fn seeds() -> Vec<u64> {
    short_or_long(vec![3], vec![3, 17, 40])
}

#[test]
fn a_seed_is_the_same_to_the_bit_twice_and_in_another_process() {
    let of_another_seed = simulate(1, false).trace;
    for seed in seeds() {
        let first = simulate(seed, false);
        assert_eq!(first, simulate(seed, false), "seed {seed}");
        assert_ne!(first.trace, of_another_seed, "seed {seed}");

        let here = format!("seed {seed} (trace {:016x})", first.trace);
        let output = Command::new(env!("CARGO_BIN_EXE_shoal-simulate"))
            .args(["--seed", &seed.to_string()])
            .output()
            .unwrap();
        let there = String::from_utf8(output.stdout).unwrap();
        assert!(there.contains(&here), "not {here}: {there}");
    }
}

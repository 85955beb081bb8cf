//! Runs the saved seeds, and others.
use shoal_common::effort::short_or_long;
use shoal_simulator::{
    CHECKED, Campaign, FAILOVER, OFFLINE, OPERATOR, REBOOTS, VOLUMES, report, saved_seeds,
    simulate_many,
};
use std::collections::BTreeSet;

/// The first of the other seeds. `SHOAL_SEED` sets another, as `cargo xtask test --fresh` does.
const FIRST: u64 = 1_795_751_500_000;
/// Number of simultaneous simulations.
const THREADS: usize = 2;

fn nothing_found(campaign: &Campaign) {
    let reports: Vec<String> = campaign.failures.iter().map(report).collect();
    assert!(reports.is_empty(), "{}", reports.join("\n"));
}

fn absent(campaign: &Campaign) -> BTreeSet<&'static str> {
    campaign.stats.rows().filter(|(_, count)| *count == 0).map(|(word, _)| word).collect()
}

/// One test for both, because some events are so rare that only a saved seed has them.
#[test]
fn saved_and_other_seeds_find_nothing_and_everything_happens_in_them() {
    let seeds = saved_seeds();
    assert!(!seeds.is_empty());
    let count = seeds.len() as u64;
    let saved = simulate_many(seeds.into_iter(), THREADS, usize::MAX, |_| true);
    nothing_found(&saved);
    assert_eq!(saved.stats.seeds, count);

    let new = short_or_long(5, 200);
    let given = std::env::var("SHOAL_SEED").ok().and_then(|s| s.parse().ok());
    let first: u64 = given.unwrap_or(FIRST);
    println!("seeds from {first}; SHOAL_SEED takes others");
    let other = simulate_many(
        (first..first + new).flat_map(|n| {
            [n, n | VOLUMES, n | FAILOVER, n | OPERATOR, n | CHECKED, n | OFFLINE, n | REBOOTS]
        }),
        THREADS,
        3,
        |_| true,
    );
    nothing_found(&other);
    println!("{:.0} cluster-hours", saved.stats.hours() + other.stats.hours());
    let (absent, of_saved) = (absent(&other), absent(&saved));
    let never: Vec<_> = absent.intersection(&of_saved).collect();
    assert!(never.is_empty(), "never happened in {} seeds: {never:?}", 2 * new + count);
}

//! Simulations of managers, clients and faults from seeds.

use shoal_common::effort::short_or_long;
use shoal_raft_tests::{FAR_SEEDS, Figures, Outcome, alone, run_many};
use std::{env, ops::Range, time::Duration};

/// The few are among those that find seeded bugs, which must run without them anyway.
pub(crate) fn usual_seeds() -> Range<u64> {
    short_or_long(6..9, 1..41)
}

/// The seeds that run twice.
pub(crate) fn repeated_seeds() -> Range<u64> {
    short_or_long(1..2, 1..4)
}

/// `SHOAL_RAFT_SEED=7` prints all events of one seed, `SHOAL_RAFT_SEEDS=1000..2000` runs a range.
fn seeds() -> Range<u64> {
    let number = |text: &str| text.trim().parse::<u64>().expect("a seed is a number");
    if let Ok(seed) = env::var("SHOAL_RAFT_SEED") {
        return number(&seed)..number(&seed) + 1;
    }
    match env::var("SHOAL_RAFT_SEEDS") {
        Ok(range) => {
            let (from, to) = range.split_once("..").expect("a range is FROM..TO");
            number(from)..number(to)
        }
        Err(_) => usual_seeds(),
    }
}

fn report(outcome: &Outcome) {
    println!("{}", outcome.story.join("\n"));
    let Outcome { seed, violation, .. } = outcome;
    let wrong = violation.as_ref().map_or("nothing is wrong", |violation| &violation.text);
    println!("seed {seed}: {wrong}");
    println!("again: SHOAL_RAFT_SEED={seed} cargo test -p shoal-raft-tests whatever_fails\n");
}

#[test]
fn nothing_acknowledged_is_lost_and_all_managers_agree_whatever_fails() {
    let seeds = seeds();
    let (one, all) = (seeds.end - seeds.start == 1, seeds == usual_seeds());
    let outcomes = match one {
        true => vec![alone(seeds.start, None, true)],
        false => run_many(seeds),
    };
    let mut sum = Figures::default();
    let mut wrong = Vec::new();
    for outcome in &outcomes {
        sum += outcome.figures;
        if outcome.violation.is_some() {
            report(outcome);
            wrong.push(outcome.seed);
        }
    }
    println!("{} seeds: {sum:?}", outcomes.len());
    assert!(wrong.is_empty(), "seeds {wrong:?} have found something, see above");
    if all {
        // The seeds cause enough of everything.
        let n = outcomes.len() as u64;
        assert!(sum.faults > 8 * n && sum.leaders > 2 * n && sum.starts > 8 * n, "{sum:?}");
        assert!(sum.writes > 200 * n && sum.reads > 30 * n, "{sum:?}");
        assert!(sum.snapshots > 2 * n && sum.members > 2 * n, "{sum:?}");
        assert!(sum.time > Duration::from_secs(5) * n as u32, "{sum:?}");
    }
}

#[test]
fn far_managers_keep_their_leader_and_replace_a_lost_one_within_twenty_round_trips() {
    let outcomes = run_many(FAR_SEEDS..FAR_SEEDS + short_or_long(1, 8));
    let wrong = Vec::from_iter(outcomes.iter().filter(|outcome| outcome.violation.is_some()));
    wrong.iter().copied().for_each(report);
    assert!(wrong.is_empty(), "{} seeds have found something, see above", wrong.len());
}

#[test]
fn the_same_seed_does_the_same() {
    for seed in repeated_seeds() {
        let [first, second] = [(); 2].map(|()| alone(seed, None, false));
        assert!(first.violation.is_none(), "seed {seed}: {:?}", first.violation);
        if first.fingerprint != second.fingerprint {
            let differ = first.story.iter().zip(&second.story).find(|(a, b)| a != b);
            panic!("seed {seed}: {differ:?}, {:?} and {:?}", first.figures, second.figures);
        }
    }
}

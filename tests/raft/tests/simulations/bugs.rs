//! The proof that the seeds can find something: each of these bugs is found within its budget, by a rule that is
//! about its like; and without it the same seed finds nothing.

use crate::seeds::{repeated_seeds, usual_seeds};
use shoal_common::effort::short_or_long;
use shoal_raft_tests::{Bug, Rule, alone, run_until_found};
use std::collections::BTreeSet;

/// A bug, the rules that may find it first, and within how many seeds, from 1 on: a few times what it takes today.
/// Last comes one of these seeds that has found it.
struct Proof(Bug, &'static [Rule], u64, u64);

const PROOFS: &[Proof] = &[
    Proof(Bug::SkipQuorum, &[Rule::Entries], 30, 8),
    Proof(Bug::AckBeforeFsync, &[Rule::Persisted], 10, 2),
    Proof(Bug::ApplyBeforeFsync, &[Rule::Entries], 30, 6),
    Proof(Bug::CommitBeforeFsync, &[Rule::Entries], 30, 7),
    Proof(Bug::ForgetVote, &[Rule::Failed, Rule::Persisted], 10, 1),
    Proof(Bug::LeadOn, &[Rule::Entries], 30, 2),
    Proof(Bug::LoseLast, &[Rule::Opened], 10, 1),
    Proof(Bug::AcceptTornTail, &[Rule::Opened], 80, 42),
    Proof(Bug::ForgetSnapshot, &[Rule::Opened], 10, 1),
    Proof(Bug::ReadStale, &[Rule::Read], 60, 4),
    Proof(Bug::Reorder, &[Rule::Order], 10, 1),
];

/// The seed that finds the bug, or what is wrong with the proof.
fn find(Proof(bug, rules, budget, recorded): &Proof) -> Result<u64, String> {
    // The search is for long runs, and for a store in which the recorded seed takes another course.
    let found = short_or_long(Some(*recorded), None)
        .map(|seed| alone(seed, Some(*bug), false))
        .filter(|found| found.violation.as_ref().is_some_and(|by| rules.contains(&by.rule)))
        .or_else(|| run_until_found(*budget, *bug));
    let Some((seed, violation)) = found.and_then(|found| Some((found.seed, found.violation?)))
    else {
        return Err(format!("{bug:?} is not found within {budget} seeds"));
    };
    println!("{bug:?}: seed {seed}: {:?}: {}", violation.rule, violation.text);
    if !rules.contains(&violation.rule) {
        return Err(format!("{bug:?} is found by {violation:?}"));
    }
    Ok(seed)
}

#[test]
fn each_seeded_bug_is_found_by_its_rule_within_its_budget_and_nothing_is_without_it() {
    let proven = PROOFS.iter().map(|proof| proof.0);
    assert!(proven.eq(Bug::ALL.iter().copied()), "each has its proof");
    let found: Vec<_> = PROOFS.iter().map(find).collect();
    let mut seeds: BTreeSet<u64> = found.iter().flatten().copied().collect();
    let mut wrong: Vec<String> = found.into_iter().filter_map(Result::err).collect();
    // Other tests run these seeds without a bug.
    seeds.retain(|seed| !usual_seeds().contains(seed) && !repeated_seeds().contains(seed));
    for seed in seeds {
        let without = alone(seed, None, false).violation;
        wrong
            .extend(without.map(|found| format!("seed {seed} finds {found:?} without a bug, too")));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

//! The proof that the seeds can find something: each of these bugs is found within its budget, by a rule that is
//! about its like; and without it the same seed finds nothing.

use shoal_raft_tests::{Bug, Rule, alone, run_until_found};

/// A bug, the rules that may find it first, and within how many seeds, from 1 on: a few times what it takes today.
struct Proof(Bug, &'static [Rule], u64);

const PROOFS: &[Proof] = &[
    Proof(Bug::SkipQuorum, &[Rule::Entries], 30),
    Proof(Bug::AckBeforeFsync, &[Rule::Persisted], 10),
    Proof(Bug::ApplyBeforeFsync, &[Rule::Entries], 30),
    Proof(Bug::CommitBeforeFsync, &[Rule::Entries], 30),
    Proof(Bug::ForgetVote, &[Rule::Failed, Rule::Persisted], 10),
    Proof(Bug::LeadOn, &[Rule::Entries], 30),
    Proof(Bug::LoseLast, &[Rule::Opened], 10),
    Proof(Bug::AcceptTornTail, &[Rule::Opened], 80),
    Proof(Bug::ForgetSnapshot, &[Rule::Opened], 10),
    Proof(Bug::ReadStale, &[Rule::Read], 60),
    Proof(Bug::Reorder, &[Rule::Order], 10),
];

/// What is wrong with the proof, if anything is.
fn refuted(Proof(bug, rules, budget): &Proof) -> Option<String> {
    let found = run_until_found(*budget, *bug);
    let Some((seed, violation)) = found.and_then(|found| Some((found.seed, found.violation?)))
    else {
        return Some(format!("{bug:?} is not found within {budget} seeds"));
    };
    println!("{bug:?}: seed {seed}: {:?}: {}", violation.rule, violation.text);
    if !rules.contains(&violation.rule) {
        return Some(format!("{bug:?} is found by {violation:?}"));
    }
    let without = alone(seed, None, false).violation?;
    Some(format!("seed {seed} finds {without:?} without {bug:?}, too"))
}

#[test]
fn each_seeded_bug_is_found_by_its_rule_within_its_budget_and_nothing_is_without_it() {
    let proven = PROOFS.iter().map(|proof| proof.0);
    assert!(proven.eq(Bug::ALL.iter().copied()), "each has its proof");
    let wrong: Vec<String> = PROOFS.iter().filter_map(refuted).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

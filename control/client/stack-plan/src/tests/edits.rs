//! Draws sequences of edits to a project, deploys after each, and does what a refusal advises.
//!
//! The stack file's conversion, the planner, the survey's history, the file merge, `volume convert`
//! and the protection rules are the real ones. Disks and the scheduler are models.
mod checkout;
mod project;
mod user;
mod world;

use shoal_bind_mounts::Rule;
use std::{collections::BTreeMap, ops::Range};
use user::{Harm, User};

const SEQUENCES: u64 = 100;

/// `SHOAL_SEED` chooses other sequences, and `PROPTEST_CASES` more of them.
fn seeds() -> Range<u64> {
    let first: u64 = std::env::var("SHOAL_SEED").map_or(0, |seed| seed.parse().unwrap());
    let count = std::env::var("PROPTEST_CASES").map_or(SEQUENCES, |count| count.parse().unwrap());
    first..first.saturating_add(count.max(SEQUENCES))
}

#[test]
fn no_sequence_of_edits_loses_data_or_its_protection_or_adds_a_writer() {
    let mut failures = Vec::new();
    let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
    for seed in seeds() {
        let mut user = User::new(seed, None);
        if let Err(harm) = user.work() {
            failures.push(format!("seed {seed}: {harm:?}\n  {}", user.diary.join("\n  ")));
        }
        // A planner that refused everything would lose nothing either.
        for event in
            ["deployed", "rolled back", "volume convert", "--prune", "--keep-files", "--leave-data"]
        {
            *counts.entry(event).or_default() +=
                user.diary.iter().filter(|line| line.contains(event)).count() as u64;
        }
    }
    failures.sort_by_key(String::len);
    assert!(failures.is_empty(), "{} failures:\n{}", failures.len(), failures.join("\n"));
    assert!(
        counts["deployed"] > 5 * SEQUENCES && counts.values().all(|count| *count > 5),
        "{counts:?}"
    );
}

#[test]
fn without_any_one_rule_some_sequence_does_harm() {
    for rule in [Rule::SecondWriter, Rule::LeftData, Rule::Files, Rule::ExternalVolume] {
        let mut harms = seeds().filter_map(|seed| User::new(seed, Some(rule)).work().err());
        let is_found = harms.any(|harm| match rule {
            Rule::SecondWriter => harm == Harm::SecondWriter,
            Rule::LeftData | Rule::Files => harm == Harm::LostFiles,
            Rule::ExternalVolume => harm == Harm::CreatedExternal,
        });
        assert!(is_found, "{rule:?}");
    }
}

#[test]
fn the_copy_of_an_abandoned_conversion_is_not_taken_for_current_data() {
    let mut user = User::new(1008, None);
    assert_eq!(user.work(), Ok(()), "{:#?}", user.diary);
    assert!(user.diary.iter().any(|line| line.contains("an outdated copy")), "{:#?}", user.diary);
}

//! Breaks a cluster of three nodes in the ways that real hosts break, one fault at a time, while
//! clients probe it. Prints what they saw as a table. `cargo xtask test --long` runs it; see
//! `docs/contributing/fault-testing.md`.

mod faults;
mod judge;
mod lab;
mod probers;
mod processes;
mod row;
mod status;
mod switch;
mod trial;

use anyhow::ensure;
use shoal_test_support::timing;
use std::{env, time::Duration};
use trial::Patience;

/// The faults to run, separated by commas. Without it, all of them run.
const SELECTION: &str = "SHOAL_FAULTS";

#[test]
#[ignore = "`cargo xtask test --long` runs it"]
fn fault_matrix() -> anyhow::Result<()> {
    let patience = Patience {
        naming: timing::limit(status::NAMING_LIMIT),
        healing: timing::limit(Duration::from_secs(70)),
        update: timing::limit(Duration::from_secs(45)),
    };
    let faults = faults::select(&env::var(SELECTION).unwrap_or_default())?;
    let mut rows = Vec::new();
    println!("\n{}", row::HEAD);
    for fault in faults {
        let row = trial::run(fault, patience);
        println!("{row}");
        rows.push(row);
    }
    println!("\n{}\n", row::summary(&rows));

    let mut failed = Vec::new();
    for row in &rows {
        if row.is_sound() && row.is_within_limits() {
            row.discard_evidence();
            continue;
        }
        println!("{}", row.explanation());
        if !row.is_sound() || timing::is_on() {
            failed.push(row.fault.name);
        }
    }
    ensure!(failed.is_empty(), "these faults have failed: {}", failed.join(", "));
    Ok(())
}

#[test]
fn each_fault_is_selected_by_its_own_name_and_has_a_valid_pattern() {
    for fault in faults::select("").unwrap() {
        assert_eq!(faults::select(fault.name).unwrap().len(), 1, "{}", fault.name);
        assert!(!fault.what.is_empty(), "{}", fault.name);
        fault.cause.pattern().map(regex::Regex::new).transpose().unwrap();
    }
    assert_eq!(faults::select("loss,backend-*").unwrap().len(), 4);
    assert!(faults::select("loss,los").is_err());
}

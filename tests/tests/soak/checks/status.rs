//! `shoal status` does not call a cluster well that is not. That it withdraws its findings is part of settling.

use super::{Violation, entry};
use crate::{
    history::{Entry, Event, Harm, Millis, Path},
    world::name,
};
use std::collections::BTreeMap;

/// The time to notice a dead host, also for a new leader.
const HOST_NOTICED: Millis = 15_000;
/// The time to notice that all requests fail, and for a few after the cause has gone.
const OUTAGE_NOTICED: Millis = 30_000;

pub(super) fn check(history: &[Entry]) -> Vec<Violation> {
    let mut found = Vec::new();
    let mut dead: BTreeMap<usize, &Entry> = BTreeMap::new();
    // For each client whose requests fail, the first status since then that had no finding.
    let mut failing: BTreeMap<(Path, usize), Option<Millis>> = BTreeMap::new();
    for entry in history {
        match &entry.event {
            Event::Harm(Harm::Host(node)) => {
                dead.insert(*node, entry);
            }
            Event::Request { path: Path::Closed | Path::Command | Path::Api, .. } => {}
            Event::Request { path, node, error: None } => {
                failing.remove(&(*path, *node));
            }
            Event::Request { path, node, .. } => {
                let well = failing.entry((*path, *node)).or_default();
                if well.take_if(|since| entry.begin > *since + OUTAGE_NOTICED).is_some() {
                    found.push((
                        entry.begin,
                        format!("no finding while {path:?} fails at {}", name(*node)),
                    ));
                }
            }
            Event::Status(findings) => {
                for well in failing.values_mut() {
                    *well = findings.is_empty().then_some(well.unwrap_or(entry.begin));
                }
                for (node, fault) in &dead {
                    if findings.is_empty()
                        && entry.begin > fault.begin + HOST_NOTICED
                        && entry.end < fault.end
                    {
                        found.push((
                            entry.begin,
                            format!("no finding while {} is dead", name(*node)),
                        ));
                    }
                }
            }
            _ => {}
        }
    }
    found
}

#[test]
fn a_dead_host_and_a_lasting_outage_need_a_finding() {
    let status = |at, findings| entry(at, at, Event::Status(vec![String::new(); findings]));
    let dead = || entry(0, 20, Event::Harm(Harm::Host(1)));
    assert_eq!(check(&[dead(), status(5, 0), status(18, 1), status(21, 0)]).len(), 0);
    assert_eq!(check(&[dead(), status(18, 0)]).len(), 1);
    let failed = |at| {
        entry(at, at, Event::Request { path: Path::Route, node: 0, error: Some(String::new()) })
    };
    assert_eq!(check(&[failed(0), status(1, 0), status(20, 1), failed(40)]).len(), 0);
    assert_eq!(check(&[failed(0), status(1, 0), status(20, 0), failed(40)]).len(), 1);
}

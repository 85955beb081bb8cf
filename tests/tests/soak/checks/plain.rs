//! Packets are plain only between two nodes of the trusted subnet, and never those of an encrypted network.
//! Nodes that are cut off learn of a change late, so the old subnet holds until the cluster has settled.

use super::{Violation, each, entry};
use crate::{
    history::{Carried, Entry, Event, Millis},
    world::name,
};

pub(super) fn check(history: &[Entry]) -> Vec<Violation> {
    let mut trusted: Vec<(&[usize], Millis, Millis)> = Vec::new();
    for entry in history {
        match &entry.event {
            Event::Trust(nodes) => trusted.push((nodes, entry.begin, Millis::MAX)),
            Event::Settled => {
                trusted.iter_mut().rev().skip(1).for_each(|(.., end)| *end = entry.end.min(*end));
            }
            _ => {}
        }
    }
    each(history, |entry| {
        let Event::Packets { from, to, kind, count } = entry.event else { return None };
        let allows = |(nodes, begin, end): &(&[usize], Millis, Millis)| {
            nodes.contains(&from)
                && nodes.contains(&to)
                && *begin <= entry.end
                && entry.begin <= *end
        };
        let how = match kind {
            Carried::Plain if !trusted.iter().any(allows) => "without a trusted subnet",
            Carried::Secret => "of the encrypted network",
            Carried::Bare => "outside any tunnel",
            _ => return None,
        };
        Some(format!("{} sends {} {count} plain packets {how}", name(from), name(to)))
    })
}

#[test]
fn plain_packets_are_allowed_for_a_pair_a_time_and_ordinary_networks() {
    let is_found = |at, to, kind| {
        let history = [
            entry(10, 11, Event::Trust(vec![0, 1])),
            entry(12, 15, Event::Settled),
            entry(20, 21, Event::Trust(vec![])),
            entry(22, 25, Event::Settled),
            entry(40, 45, Event::Settled),
            entry(at, at + 1, Event::Packets { from: 0, to, kind, count: 1 }),
        ];
        !check(&history).is_empty()
    };
    assert_eq!(
        [8, 10, 24, 26].map(|at| is_found(at, 1, Carried::Plain)),
        [true, false, false, true]
    );
    assert!(is_found(16, 2, Carried::Plain));
    assert!(is_found(16, 1, Carried::Secret) && is_found(16, 1, Carried::Bare));
}

//! No key encrypts two messages with one nonce. No fault excuses that.

use super::{Violation, each, entry};
use crate::{
    history::{Carried, Entry, Event, Harm},
    world::name,
};

pub(super) fn check(history: &[Entry]) -> Vec<Violation> {
    each(history, |entry| match entry.event {
        Event::Packets { from, to, kind: Carried::Repeated { index, nonce }, .. } => Some(format!(
            "{} sends {} nonce {nonce} again in session {index:#x}",
            name(from),
            name(to)
        )),
        _ => None,
    })
}

#[test]
fn one_repeated_nonce_is_too_many_even_during_a_fault() {
    let sent = |kind| entry(1, 2, Event::Packets { from: 0, to: 1, kind, count: 1 });
    let repeated = sent(Carried::Repeated { index: 7, nonce: 0 });
    assert_eq!(
        check(&[entry(0, 9, Event::Harm(Harm::Any)), sent(Carried::Lane), repeated]).len(),
        1
    );
}

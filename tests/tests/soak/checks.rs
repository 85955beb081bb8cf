//! The promises. Each is a pure function of a history, which may be that of a run so far.

mod closed;
mod convergence;
mod growth;
pub(crate) mod leftovers;
mod logs;
mod nonces;
mod plain;
mod register;
mod requests;
mod rows;
mod status;
mod writers;

use crate::history::{Entry, Event, Millis};

/// When a promise was broken, and how.
pub(crate) type Violation = (Millis, String);
pub(crate) type Check = (&'static str, fn(&[Entry]) -> Vec<Violation>);

pub(crate) const ALL: &[Check] = &[
    ("closed", closed::check),
    ("convergence", convergence::check),
    ("growth", growth::check),
    ("leftovers", leftovers::check),
    ("logs", logs::check),
    ("nonces", nonces::check),
    ("plain", plain::check),
    ("register", register::check),
    ("requests", requests::check),
    ("rows", rows::check),
    ("status", status::check),
    ("writers", writers::check),
];

/// Judges each entry by itself.
fn each(history: &[Entry], judge: impl Fn(&Entry) -> Option<String>) -> Vec<Violation> {
    history.iter().filter_map(|entry| Some((entry.begin, judge(entry)?))).collect()
}

/// Makes an entry for a test, with times in seconds.
fn entry(begin: u64, end: u64, event: Event) -> Entry {
    Entry { begin: begin * 1_000, end: end * 1_000, event }
}

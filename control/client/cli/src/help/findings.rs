//! What each finding code means, for `status --explain` and `docs/reference/findings.md`.

mod table;

pub use table::{TOPICS, entry};

use serde_json::json;
use shoal_model::Fault;

/// A section of the reference.
pub struct Topic {
    /// Its heading.
    pub title: &'static str,
    /// The faults that it describes.
    pub faults: &'static [Fault],
}

/// The description of a fault, which holds for all of its findings.
pub struct Entry {
    /// What is wrong, and what follows from it.
    pub meaning: String,
    /// The usual fix. A finding's own remedy is more specific.
    pub fix: String,
    /// The page with the background, relative to the manual's root.
    pub guide: &'static str,
}

/// A code that is misspelt, or comes from a newer version.
#[derive(Debug, thiserror::Error)]
#[error("this version of Shoal has no such finding code")]
pub(crate) struct UnknownCode;

/// A fault's name in the API and in alerts, such as `disk-full`.
pub fn code(fault: Fault) -> String {
    json!(fault).as_str().expect("a fault is serialized as its name").to_owned()
}

/// Finds a fault by its code. Deserializing would turn a misspelt code into [`Fault::Other`].
pub(crate) fn parse_code(text: &str) -> Result<Fault, UnknownCode> {
    let mut faults = TOPICS.iter().flat_map(|topic| topic.faults).copied();
    faults.find(|fault| code(*fault) == text).ok_or(UnknownCode)
}

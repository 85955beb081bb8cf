//! A label that has no effect, in the words for the user.
use crate::Place;

/// Characters of a user's text that a message repeats.
const MAX_SHOWN: usize = 120;

/// How much a problem matters, the worst first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Weight {
    /// Something stays open that was meant to be protected. It is refused.
    Guard,
    /// A label of the table was meant.
    Mistake,
    /// The label may be there on purpose.
    Doubt,
}

/// A label that does not do what its author probably expects.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, thiserror::Error)]
#[error("{what}: {remedy}")]
pub struct Problem {
    /// How much it matters.
    pub weight: Weight,
    /// The name as it was given.
    pub label: String,
    /// Where it stands.
    pub place: Place,
    /// What is wrong. It never has the label's value, which may be a password's hash.
    pub what: String,
    /// What to do.
    pub remedy: String,
}

impl Problem {
    /// The name, cut and escaped for a message.
    pub fn shown_label(&self) -> String {
        shown(&self.label)
    }

    pub(crate) fn new(
        weight: Weight,
        label: &str,
        place: Place,
        what: &str,
        remedy: String,
    ) -> Self {
        let open = if weight == Weight::Guard { ", so it protects nothing" } else { "" };
        let what = format!("label {} {what}{open}", shown(label));
        Problem { weight, label: label.to_owned(), place, what, remedy }
    }
}

/// A name for a message. It is quoted if a reader could miss one of its characters.
pub(crate) fn shown(name: &str) -> String {
    let before_value = name.split_inclusive(':').next().unwrap_or_default();
    let mut start: String = before_value.chars().take(MAX_SHOWN).collect();
    if start.len() < name.len() {
        start.push_str("...");
    }
    if start.chars().all(|c| c.is_ascii_graphic()) { start } else { format!("{start:?}") }
}

/// How a label gets to its place.
pub(crate) fn way_to(home: Place, from: Place) -> String {
    match (home, from) {
        (Place::Service, Place::Tasks) => {
            "set it on the service, with --label or under deploy.labels".to_owned()
        }
        (Place::Tasks, Place::Service) => {
            "set it on its containers, with --container-label or under labels".to_owned()
        }
        _ => format!("set it on {}", home.noun()),
    }
}

//! Progress of a pull, in the words that Docker's clients expect.

use shoal_common::transfers::Amount;
use std::collections::BTreeMap;

/// One line of progress.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
    /// Short digest of a layer, or a tag.
    pub id: Option<String>,
    /// The current action.
    pub status: String,
    /// Whether the line is about a layer.
    pub layer: bool,
    /// Bytes done and total, where they are counted.
    pub amount: Option<(u64, u64)>,
    /// How far the layer's download is, for a [`Tally`]. Docker's clients do not get it.
    pub downloaded: Option<Amount>,
}

/// Receives the steps of a pull. It must not block.
pub type Progress<'a> = &'a (dyn Fn(Step) + Send + Sync);

impl Step {
    pub(crate) fn text(status: impl Into<String>) -> Step {
        Step { id: None, status: status.into(), layer: false, amount: None, downloaded: None }
    }

    pub(crate) fn of(id: &str, status: impl Into<String>) -> Step {
        Step { id: Some(id.to_owned()), layer: true, ..Step::text(status) }
    }

    pub(crate) fn amount(id: &str, status: &str, done: u64, all: u64) -> Step {
        Step { amount: Some((done, all)), ..Step::of(id, status) }
    }

    pub(crate) fn downloaded(self, amount: Amount) -> Step {
        Step { downloaded: Some(amount), ..self }
    }
}

/// Adds up the downloads of a pull's layers.
#[derive(Debug, Default)]
pub struct Tally(BTreeMap<String, Amount>);

impl Tally {
    /// Returns how far the whole pull is, if the step has changed that.
    pub fn add(&mut self, step: Step) -> Option<Amount> {
        self.0.insert(step.id?, step.downloaded?);
        Some(self.0.values().fold(Amount::default(), |sum, layer| Amount {
            done: sum.done.saturating_add(layer.done),
            total: sum.total.saturating_add(layer.total),
        }))
    }
}

//! The results of recent builds, by a digest of all their inputs.
//!
//! Buildah is slow to start and to find steps in its cache. A build whose inputs have not
//! changed therefore takes its result from here. Nothing is stored, so a new daemon asks Buildah once.

use crate::{
    context::{ADDITIONAL, Context, FILES},
    error::BuildError,
    files,
    stages::Built,
};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use shoal_images::{Cancel, in_own_thread};
use std::{collections::VecDeque, sync::Arc};

/// Results that are kept. Then the least recently used one is dropped.
const MAX_RESULTS: usize = 64;
/// A build whose steps have more text than these bytes is not kept.
const MAX_OUTPUT: usize = 64 << 10;

/// A digest of the Dockerfile, the options, the bases and the contexts' files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Inputs(String);

/// What a build has made.
pub(crate) struct Outcome {
    pub(crate) target: Built,
    /// Ids of the cache's images that it needed.
    pub(crate) used: Vec<String>,
    /// Its output when all steps come from the cache.
    pub(crate) cached_output: Vec<String>,
}

/// Changes whenever Buildah's cache may give other results than before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Generation(u64);

#[derive(Default)]
pub(crate) struct Results(Mutex<State>);

#[derive(Default)]
struct State {
    generation: Generation,
    /// The most recently used one is last.
    entries: VecDeque<Entry>,
}

struct Entry {
    inputs: Inputs,
    outcome: Arc<Outcome>,
}

impl Inputs {
    /// `bases` are the ids of the Dockerfile's bases. As in Buildah's cache, the times of files, the
    /// contents of secrets and the network do not count.
    pub(crate) async fn of(
        context: &Context,
        bases: &[String],
        cancel: &Cancel,
    ) -> Result<Inputs, BuildError> {
        let settings = format!("{:?} {:?} {bases:?}", context.dockerfile, context.options.flags());
        let directory = context.directory.path.clone();
        let cancel = cancel.clone();
        let digest = move || {
            let mut hash = Sha256::new_with_prefix(settings);
            for name in [FILES, ADDITIONAL] {
                let path = directory.join(name);
                hash.update(name);
                if path.exists() {
                    hash.update(files::tree_digest(&path, &cancel)?);
                }
            }
            Ok(Inputs(hex::encode(hash.finalize())))
        };
        in_own_thread(digest).await
    }
}

impl Results {
    pub(crate) fn generation(&self) -> Generation {
        self.0.lock().generation
    }

    pub(crate) fn find(&self, inputs: &Inputs) -> Option<Arc<Outcome>> {
        let entries = &mut self.0.lock().entries;
        let position = entries.iter().position(|entry| entry.inputs == *inputs)?;
        let entry = entries.remove(position)?;
        let outcome = Arc::clone(&entry.outcome);
        entries.push_back(entry);
        Some(outcome)
    }

    /// Keeps the outcome of a build that began in this generation.
    pub(crate) fn keep(&self, began: Generation, inputs: Inputs, outcome: Arc<Outcome>) {
        let mut state = self.0.lock();
        let length: usize = outcome.cached_output.iter().map(String::len).sum();
        if state.generation != began || length > MAX_OUTPUT {
            tracing::debug!(length, "not keeping a result: it is outdated or too long");
            return;
        }
        state.entries.retain(|entry| entry.inputs != inputs);
        if state.entries.len() == MAX_RESULTS {
            state.entries.pop_front();
        }
        state.entries.push_back(Entry { inputs, outcome });
    }

    /// Drops all results, because steps were deleted from Buildah's cache or replaced in it.
    pub(crate) fn forget(&self) {
        let mut state = self.0.lock();
        state.generation.0 += 1;
        state.entries.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inputs(number: usize) -> Inputs {
        Inputs(number.to_string())
    }

    fn outcome() -> Arc<Outcome> {
        let target = Built { id: String::new(), inherited: Default::default() };
        Arc::new(Outcome { target, used: Vec::new(), cached_output: Vec::new() })
    }

    #[test]
    fn a_build_that_began_before_the_cache_changed_leaves_no_result() {
        let results = Results::default();
        let began = results.generation();
        results.forget();
        results.keep(began, inputs(1), outcome());
        assert!(results.find(&inputs(1)).is_none());
    }

    #[test]
    fn the_least_recently_used_result_makes_room() {
        let results = Results::default();
        for number in 0..=MAX_RESULTS {
            results.keep(results.generation(), inputs(number), outcome());
            assert!(results.find(&inputs(0)).is_some());
        }
        assert!(results.find(&inputs(1)).is_none());
        assert!(results.find(&inputs(2)).is_some());
    }
}

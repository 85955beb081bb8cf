//! Errors of what is tried again until it succeeds. An error that lasts is logged once, not with
//! each attempt.
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The last error of each purpose that has not succeeded since. There are few purposes: steps of the
/// data plane, or addresses of managers.
#[derive(Debug, Default)]
pub struct RepeatedErrors(Mutex<BTreeMap<String, String>>);

impl RepeatedErrors {
    /// Records that an attempt has failed. Returns whether to log it: the last one did not fail with
    /// the same error.
    pub fn is_new(&self, purpose: &str, error: &str) -> bool {
        let last = self.0.lock().insert(purpose.to_owned(), error.to_owned());
        last.is_none_or(|last| last != error)
    }

    /// Records that an attempt has succeeded.
    pub fn clear(&self, purpose: &str) {
        self.0.lock().remove(purpose);
    }
}

#[cfg(test)]
mod tests;

//! How far the cluster's log had come when this manager joined.
//!
//! A former manager that is promoted again gets the log from its beginning, and finds itself a voter in
//! the old memberships there. Nobody would refuse it an election by one of those, if it was the only
//! voter then, or if the others are just joining, too. So it calls none before its log has this index.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

/// Zero for a manager that has founded its cluster. Clones share the value.
#[derive(Clone, Default)]
pub(crate) struct JoinIndex(Arc<AtomicU64>);

impl JoinIndex {
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }

    /// The value reaches the disk with the next vote. A manager saves its leader's vote before any of
    /// that leader's entries.
    pub(crate) fn set(&self, index: u64) {
        self.0.store(index, Ordering::SeqCst);
    }

    pub(crate) fn is_reached(&self, last_index: Option<u64>) -> bool {
        last_index.unwrap_or(0) >= self.get()
    }
}

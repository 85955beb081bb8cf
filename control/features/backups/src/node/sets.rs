//! How long the node keeps each set.
//!
//! A resumable set that has lost its last user has a tokio task, which deletes it after a while.
use parking_lot::Mutex;
use shoal_api::feature::ApiError;
use shoal_common::{spawn, spawn_blocking, transfers::RETENTION};
use std::{collections::BTreeMap, sync::Arc};
use tokio::time::{Instant, sleep};

/// Further sets are rejected.
const MAX_SETS: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lifetime {
    /// The set ends with its last [`Hold`].
    WhileUsed,
    /// The set ends when it is closed, when the next resumable set is opened, or after [`RETENTION`]
    /// without a [`Hold`].
    Resumable,
}

/// The sets by name. Dropping a part `P` deletes its files, and blocks.
pub(super) struct Sets<P>(Mutex<BTreeMap<String, Set<P>>>);

struct Set<P> {
    parts: BTreeMap<usize, Arc<P>>,
    lifetime: Lifetime,
    holds: usize,
    released: Instant,
}

/// A response that uses a set.
pub(super) struct Hold<P: Send + Sync + 'static> {
    sets: &'static Sets<P>,
    name: String,
}

fn gone() -> ApiError {
    ApiError::not_found("the node no longer has its temporary copy: try again")
}

impl<P: Send + Sync> Sets<P> {
    pub(super) const fn new() -> Sets<P> {
        Sets(Mutex::new(BTreeMap::new()))
    }

    pub(super) fn open(&'static self, name: &str, lifetime: Lifetime) -> Result<Hold<P>, ApiError> {
        let mut sets = self.0.lock();
        if sets.len() >= MAX_SETS || sets.contains_key(name) {
            return Err(ApiError::conflict("too many backups and restores run on this node"));
        }
        if lifetime == Lifetime::Resumable {
            // The leader runs one backup at a time, so it has given up the others.
            for (name, set) in sets.extract_if(.., |_, set| set.lifetime == Lifetime::Resumable) {
                tracing::debug!(set = name, "a new backup replaces an interrupted one");
                spawn_blocking(move || drop(set));
            }
        }
        let set = Set { parts: BTreeMap::new(), lifetime, holds: 1, released: Instant::now() };
        sets.insert(name.to_owned(), set);
        Ok(Hold { sets: self, name: name.to_owned() })
    }

    pub(super) fn hold(&'static self, name: &str) -> Result<Hold<P>, ApiError> {
        self.0.lock().get_mut(name).ok_or_else(gone)?.holds += 1;
        Ok(Hold { sets: self, name: name.to_owned() })
    }

    pub(super) fn part(&self, name: &str, index: usize) -> Result<Arc<P>, ApiError> {
        self.0.lock().get(name).and_then(|set| set.parts.get(&index).cloned()).ok_or_else(gone)
    }

    pub(super) fn add_part(&self, name: &str, index: usize, part: P) -> Result<(), ApiError> {
        self.0.lock().get_mut(name).ok_or_else(gone)?.parts.insert(index, Arc::new(part));
        Ok(())
    }

    pub(super) fn close(&'static self, name: &str) {
        self.close_if(name, |_| true);
    }

    fn close_if(&'static self, name: &str, is_due: impl FnOnce(&Set<P>) -> bool) {
        let mut sets = self.0.lock();
        if sets.get(name).is_some_and(is_due) {
            tracing::debug!(set = name, "deleting a set");
            let set = sets.remove(name);
            spawn_blocking(move || drop(set));
        }
    }
}

impl<P: Send + Sync> Drop for Hold<P> {
    fn drop(&mut self) {
        let sets = self.sets;
        let name = std::mem::take(&mut self.name);
        let mut all = sets.0.lock();
        let Some(set) = all.get_mut(&name) else { return };
        // A closed set's name may have been used again.
        set.holds = set.holds.saturating_sub(1);
        set.released = Instant::now();
        if set.holds > 0 {
            return;
        }
        let lifetime = set.lifetime;
        drop(all);
        if lifetime == Lifetime::WhileUsed {
            return sets.close(&name);
        }
        tracing::debug!(set = name, "keeping a set until the leader returns");
        spawn(async move {
            sleep(RETENTION).await;
            sets.close_if(&name, |set| set.holds == 0 && set.released.elapsed() >= RETENTION);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_common::transfers::MAX_OUTAGE;

    fn opened(sets: &'static Sets<()>, name: &str, lifetime: Lifetime) -> Hold<()> {
        let hold = sets.open(name, lifetime).unwrap();
        sets.add_part(name, 0, ()).unwrap();
        hold
    }

    #[tokio::test(start_paused = true)]
    async fn a_resumable_set_survives_outages_and_long_downloads_but_not_its_leader() {
        static SETS: Sets<()> = Sets::new();
        drop(opened(&SETS, "a", Lifetime::Resumable));
        for download_time in [MAX_OUTAGE / 10, RETENTION * 3] {
            sleep(MAX_OUTAGE).await;
            let _download = SETS.hold("a").unwrap();
            sleep(download_time).await;
        }
        sleep(MAX_OUTAGE).await;
        assert!(SETS.part("a", 0).is_ok());
        sleep(RETENTION).await;
        assert!(SETS.part("a", 0).is_err());
    }

    #[tokio::test]
    async fn the_next_backup_deletes_an_interrupted_one_and_leaves_a_restore_alone() {
        static SETS: Sets<()> = Sets::new();
        let restore = opened(&SETS, "restore", Lifetime::WhileUsed);
        drop(opened(&SETS, "first", Lifetime::Resumable));
        let _second = opened(&SETS, "second", Lifetime::Resumable);
        let exist = || ["restore", "first", "second"].map(|name| SETS.part(name, 0).is_ok());
        assert_eq!(exist(), [true, false, true]);
        drop(restore);
        SETS.close("second");
        assert_eq!(exist(), [false; 3]);
    }
}

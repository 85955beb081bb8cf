//! Keeps times that a wrong clock has written from choosing or deleting a copy.
use super::ages::from_millis;
use shoal_model::{
    Timestamp,
    copies::{CopyKind, CopyList, ListedCopy},
};
use std::{cmp::Reverse, collections::BTreeMap};

/// Orders snapshots as they were made, and marks the copies whose age is unknown. Call it once the
/// list is complete.
pub fn allow_for_wrong_clocks(list: &mut CopyList, now: Timestamp) {
    for copies in list.copies.chunk_by_mut(|a, b| a.name == b.name) {
        for copy in copies.iter_mut() {
            copy.misdated = copy.time.is_some_and(|time| time.is_far_after(now));
        }
        order_snapshots(copies);
        keep_old_copies(copies, now);
    }
}

fn order_snapshots(copies: &mut [ListedCopy]) {
    let snapshots = || copies.iter().filter(|copy| copy.sequence.is_some());
    let Some(last) = snapshots().max_by_key(|copy| copy.sequence).cloned() else { return };
    // Either the last one was made in the past, or an earlier one at a future time that has now come.
    let latest = snapshots().filter(|copy| !copy.misdated).filter_map(|copy| copy.time).max();
    let is_disputed = latest.zip(last.time).is_some_and(|(latest, own)| latest.is_far_after(own));
    // No snapshot ranks above one that was made after it.
    let mut ranks = BTreeMap::from_iter(snapshots().map(|copy| (copy.sequence, copy.time)));
    let mut limit = last.time;
    for rank in ranks.values_mut().rev() {
        limit = limit.min(*rank);
        *rank = limit;
    }
    for copy in copies.iter_mut().filter(|copy| copy.sequence.is_some()) {
        copy.misdated = copy.sequence == last.sequence && (copy.misdated || is_disputed);
    }
    copies.sort_by_key(|copy| {
        let time = ranks.get(&copy.sequence).copied().unwrap_or(copy.time);
        Reverse((copy.generation, time, copy.sequence.unwrap_or(i64::MAX)))
    });
}

/// After a choice that is dated in the future, every later write seems to be from before it.
fn keep_old_copies(copies: &mut [ListedCopy], now: Timestamp) {
    let mut current = copies.iter().filter(|copy| copy.kind == CopyKind::Current);
    if current.any(|copy| from_millis(copy.generation).is_far_after(now)) {
        for old in copies.iter_mut().filter(|copy| copy.kind == CopyKind::Old) {
            old.newer |= old.time.is_some();
        }
    }
}

/// A copy whose wrong time makes it uncertain that `first` is the newest.
pub(super) fn doubt<'a>(list: &'a CopyList, first: &'a ListedCopy) -> Option<&'a ListedCopy> {
    let mut rivals = list.copies.iter().filter(|other| {
        let are_numbered = other.sequence.is_some() && first.sequence.is_some();
        *other != first
            && other.unavailable.is_none()
            && other.time.is_some()
            && other.generation == first.generation
            && !are_numbered
    });
    rivals.find_map(|other| [first, other].into_iter().find(|copy| copy.misdated))
}

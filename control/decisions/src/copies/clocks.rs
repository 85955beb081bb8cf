//! Keeps times that a wrong clock has written from choosing or deleting a copy.
use super::ages::from_millis;
use shoal_model::{
    Timestamp,
    copies::{CopyKind, CopyList, ListedCopy},
};
use std::{cmp::Reverse, collections::BTreeMap};

/// Orders copies as they were made, and marks the copies whose age is unknown. Call it once the
/// list is complete.
pub fn allow_for_wrong_clocks(list: &mut CopyList, now: Timestamp) {
    for copies in list.copies.chunk_by_mut(|a, b| a.name == b.name) {
        for copy in copies.iter_mut() {
            copy.misdated = copy.time.is_some_and(|time| time.is_far_after(now));
        }
        order_by_sequence(copies);
        keep_old_copies(copies, now);
    }
}

/// A copy's place in the sequence. Snapshots of 0.5.0 have their time, from which later numbers
/// continue. A copy without a time is empty or was not measured, and ranks last.
fn place(copy: &ListedCopy) -> Option<i64> {
    let time = copy.time?;
    copy.sequence.or((copy.kind == CopyKind::Snapshot).then_some(time.0))
}

/// Whether `one` was made after `other`.
pub(super) fn is_later(one: &ListedCopy, other: &ListedCopy) -> bool {
    place(one).zip(place(other)).map_or(one.time > other.time, |(one, other)| one > other)
}

/// Times only decide where the copies without a place go among the others.
fn order_by_sequence(copies: &mut [ListedCopy]) {
    let placed = || copies.iter().filter(|copy| place(copy).is_some());
    let Some(last) = placed().max_by_key(|copy| place(copy)).cloned() else { return };
    // Either the last one was made in the past, or an earlier one at a future time that has now come.
    // The files of a volume, however, may well be older than its last backup.
    let latest = placed().filter(|copy| !copy.misdated).filter_map(|copy| copy.time).max();
    let is_disputed = matches!(last.kind, CopyKind::Snapshot | CopyKind::Standby)
        && latest.zip(last.time).is_some_and(|(latest, own)| latest.is_far_after(own));
    // No copy ranks above one that was made after it.
    let mut ranks = BTreeMap::from_iter(placed().map(|copy| (place(copy), copy.time)));
    let mut limit = last.time;
    for rank in ranks.values_mut().rev() {
        limit = limit.min(*rank);
        *rank = limit;
    }
    for copy in copies.iter_mut().filter(|copy| place(copy).is_some()) {
        copy.misdated = place(copy) == place(&last) && (copy.misdated || is_disputed);
    }
    copies.sort_by_key(|copy| {
        let time = ranks.get(&place(copy)).copied().unwrap_or(copy.time);
        Reverse((copy.generation, time, place(copy).unwrap_or(i64::MAX)))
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
        // A lost writer may have given itself a number that never reached another node.
        let are_numbered =
            other.sequence.is_some() && first.sequence.is_some() && first.kind != CopyKind::Old;
        let are_snapshots = other.kind == CopyKind::Snapshot && first.kind == CopyKind::Snapshot;
        *other != first
            && other.unavailable.is_none()
            && other.time.is_some()
            && other.generation == first.generation
            && !are_numbered
            && !are_snapshots
    });
    rivals.find_map(|other| [first, other].into_iter().find(|copy| copy.misdated))
}

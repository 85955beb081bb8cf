//! The order of snapshots whose dates a wrong clock has written.
use super::history;
use crate::protection::utc;
use shoal_model::{
    State, Timestamp,
    backups::{SEQUENCE, Snapshot, Stored},
};

/// No report of a node raises the sequence further, so that there is always a next number.
const MAX_REPORTED: i64 = i64::MAX - (1 << 48);

/// The highest sequence number of all snapshots, and of the old and kept copies on the nodes.
pub fn known_sequence(state: &State) -> i64 {
    let descriptions = state.nodes.values().flat_map(|node| &node.description);
    let reported = descriptions.flat_map(|said| said.copy_sequences.values().copied());
    highest_sequence(SEQUENCE.values(state).into_iter().fold(0, i64::max), reported)
}

/// The highest of the leader's own number and the numbers that nodes have reported.
pub fn highest_sequence(own: i64, reported: impl Iterator<Item = i64>) -> i64 {
    reported.map(|number| number.min(MAX_REPORTED)).fold(own, i64::max)
}

/// The sequence number of the set that follows the one with the number `last`.
pub fn next_sequence(last: i64, now: Timestamp) -> i64 {
    now.0.max(last.saturating_add(1))
}

/// Moves future snapshots without a sequence number before the backup that the state records as the last.
pub fn order_unnumbered(state: &State, all: &mut [Stored], cluster: &str, now: Timestamp) {
    for Stored { snapshot, .. } in all {
        if snapshot.sequence.is_none()
            && snapshot.cluster == cluster
            && snapshot.time.is_far_after(now)
            && let Some(last) = history(state, &snapshot.series).backup.succeeded
            && last <= now
        {
            tracing::debug!(snapshot.id, "a snapshot from the future is not the newest");
            snapshot.sequence = Some(last.0.saturating_sub(1));
        }
    }
}

/// The warning for a restore, if the chosen snapshot's series has one from the future.
pub fn future_warning(all: &[Snapshot], chosen: &Snapshot, now: Timestamp) -> Option<String> {
    let own =
        all.iter().filter(|other| other.series == chosen.series && other.cluster == chosen.cluster);
    let latest = own.max_by_key(|other| other.time).filter(|other| other.time.is_far_after(now))?;
    Some(format!(
        "snapshot {:.8} is dated in the future ({}), so a clock is or was wrong; to restore \
         another snapshot than {:.8}, use --snapshot",
        latest.id,
        utc(latest.time),
        chosen.id
    ))
}

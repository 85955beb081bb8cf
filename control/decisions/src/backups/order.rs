//! The order of snapshots whose dates a wrong clock has written.
use super::history;
use crate::protection::utc;
use shoal_model::{
    State, Timestamp,
    backups::{Snapshot, Stored},
};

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

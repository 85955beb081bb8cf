//! Decides when a snapshot is written and how many log entries are kept behind it. The cluster's
//! specification sets both, and a change needs no restart.
//!
//! A snapshot of a large cluster takes CPU time, and all managers apply the same entries at nearly
//! the same time. So each manager has an offset of its own within the interval: while one makes a
//! snapshot, the others answer at full speed.

use crate::{
    idle::{Idleness, LONG_PAUSE},
    leadership::Metrics,
    machine::Replica,
    types::Raft,
};
use openraft::LogIdOptionExt as _;
use shoal_model::State;
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;

/// Entries that are purged at a time: openraft does nothing else meanwhile.
const PURGE_STEP: u64 = 500;

/// Pause between two checks, since the metrics change with each entry.
const PAUSE: Duration = Duration::from_millis(20);

/// Log entries between two snapshots, and entries kept behind a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct CompactionConfig {
    pub(crate) interval: u64,
    pub(crate) keep: u64,
}

/// What the cluster's specification sets of a [`CompactionConfig`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ClusterCompaction {
    interval: Option<u64>,
    keep: Option<u64>,
}

impl ClusterCompaction {
    pub(crate) fn of(state: &State) -> ClusterCompaction {
        let raft = state.cluster.as_ref().and_then(|cluster| cluster.spec.raft.as_ref());
        let interval = raft.and_then(|raft| raft.snapshot_interval).filter(|n| *n > 0);
        let keep = raft.and_then(|raft| raft.log_entries_for_slow_followers);
        ClusterCompaction { interval, keep }
    }

    /// These settings, with `default` for those that are not set.
    fn or(self, default: CompactionConfig) -> CompactionConfig {
        CompactionConfig {
            interval: self.interval.unwrap_or(default.interval),
            keep: self.keep.unwrap_or(default.keep),
        }
    }
}

impl CompactionConfig {
    /// Whether a snapshot is due: one for every `interval` entries, `offset` entries earlier than
    /// without an offset. An index here is that of the entry after the last one.
    fn is_snapshot_due(self, applied: u64, snapshot: u64, offset: u64) -> bool {
        let snapshots = |index: u64| index.saturating_add(offset) / self.interval.max(1);
        snapshots(applied) > snapshots(snapshot)
    }

    /// The offset of the manager with this rank among all managers.
    fn offset(self, rank: usize, managers: usize) -> u64 {
        self.interval / managers.max(1) as u64 * rank as u64
    }

    /// The last index that may be purged now.
    fn purgeable(self, snapshot: u64, purged: u64) -> Option<u64> {
        let upto = snapshot.checked_sub(self.keep)?.checked_sub(1)?;
        Some(upto.min(purged.saturating_add(PURGE_STEP - 1)))
    }
}

/// This manager's rank by node id, and the number of managers.
fn rank(metrics: &Metrics) -> (usize, usize) {
    let membership = metrics.membership_config.membership();
    let offset = membership.nodes().filter(|(id, _)| **id < metrics.id).count();
    (offset, membership.nodes().count())
}

/// Triggers snapshots and purges until the store ends or is dropped.
pub(crate) async fn run(
    raft: Raft,
    replica: Arc<Replica>,
    default: CompactionConfig,
    idleness: Idleness,
    mut dropped: watch::Receiver<()>,
) {
    let mut metrics = raft.metrics();
    // Requests that openraft has not carried out yet; repeating them would only queue them again.
    let (mut requested_at, mut requested_upto) = (None, None);
    loop {
        let (applied, snapshot, purged, (rank, managers)) = {
            let seen = metrics.borrow_and_update();
            let next = |id: Option<crate::types::LogId>| id.next_index();
            (next(seen.last_applied), next(seen.snapshot), next(seen.purged), rank(&seen))
        };
        let config = replica.cluster_compaction().or(default);
        let offset = config.offset(rank, managers);
        if config.is_snapshot_due(applied, snapshot, offset) && requested_at != Some(snapshot) {
            requested_at = Some(snapshot);
            if raft.trigger().snapshot().await.is_err() {
                return;
            }
        }
        if let Some(upto) = config.purgeable(snapshot, purged).filter(|upto| *upto >= purged)
            && requested_upto != Some(upto)
        {
            requested_upto = Some(upto);
            if raft.trigger().purge_log(upto).await.is_err() {
                return;
            }
        }
        tokio::select! {
            _ = dropped.changed() => return,
            () = idleness.sleep(PAUSE, LONG_PAUSE) => {}
        }
        tokio::select! {
            _ = dropped.changed() => return,
            changed = metrics.changed() => if changed.is_err() { return },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: CompactionConfig = CompactionConfig { interval: 10, keep: 3 };

    #[test]
    fn a_snapshot_is_due_when_the_interval_is_full() {
        assert!(!CONFIG.is_snapshot_due(9, 0, 0));
        assert!(CONFIG.is_snapshot_due(10, 0, 0));
        assert!(!CONFIG.is_snapshot_due(19, 10, 0));
        assert!(CONFIG.is_snapshot_due(20, 10, 0));
        // A received snapshot may be newer than the applied entries.
        assert!(!CONFIG.is_snapshot_due(5, 20, 0));
        assert!(!CompactionConfig { interval: u64::MAX, keep: 0 }.is_snapshot_due(
            1 << 40,
            0,
            u64::MAX / 3
        ));
    }

    #[test]
    fn three_managers_make_their_snapshots_one_after_another() {
        let made = |rank| {
            let (offset, mut snapshot) = (CONFIG.offset(rank, 3), 0);
            let mut made = Vec::new();
            for applied in 0..25 {
                if CONFIG.is_snapshot_due(applied, snapshot, offset) {
                    made.push(applied);
                    snapshot = applied;
                }
            }
            made
        };
        assert_eq!([made(0), made(1), made(2)], [vec![10, 20], vec![7, 17], vec![4, 14, 24]]);
    }

    #[test]
    fn the_configured_entries_stay_behind_a_snapshot() {
        // The snapshot has entries 0 to 9; 7, 8 and 9 are kept.
        assert_eq!(CONFIG.purgeable(10, 0), Some(6));
        assert_eq!(CONFIG.purgeable(3, 0), None);
        assert_eq!(CONFIG.purgeable(0, 0), None);
    }

    #[test]
    fn a_long_log_goes_in_steps() {
        assert_eq!(CONFIG.purgeable(10_000, 0), Some(499));
        assert_eq!(CONFIG.purgeable(10_000, 500), Some(999));
        assert_eq!(CONFIG.purgeable(10_000, 9_900), Some(9_996));
    }

    #[test]
    fn without_a_cluster_the_store_s_own_settings_apply() {
        assert_eq!(ClusterCompaction::of(&State::default()).or(CONFIG), CONFIG);
    }
}

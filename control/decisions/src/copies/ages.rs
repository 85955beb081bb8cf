//! Adds what the nodes' disks and the repository show to a list.
use super::listing::{of_series, sort};
use crate::volumes::one_copy;
use shoal_model::{
    State, Timestamp,
    backups::Snapshot,
    bugs::{self, Bug},
    copies::{CopyKind, CopyList, ListedCopy},
    standby::{PAIRS, Pair, Step},
};

const NANOS_PER_MILLI: u64 = 1_000_000;

/// The files of a volume on a node.
#[derive(Clone, Copy, Debug)]
pub struct Measured {
    /// Bytes.
    pub size: u64,
    /// No file was modified later. `None` without files.
    pub written: Option<Timestamp>,
}

/// Adds sizes and times, and marks the old copies that only the operator may delete.
pub fn add_measurements(
    state: &State,
    list: &mut CopyList,
    measure: impl Fn(&ListedCopy) -> Option<Measured>,
) {
    let is_volume =
        |copy: &&mut ListedCopy| ![CopyKind::Standby, CopyKind::Snapshot].contains(&copy.kind);
    for copy in list.copies.iter_mut().filter(is_volume) {
        if let Some(measured) = measure(copy) {
            copy.size = Some(measured.size);
            copy.time = copy.time.or(measured.written);
        }
    }
    sort(&mut list.copies);
    let pairs = PAIRS.values(state);
    for copies in list.copies.chunk_by_mut(|a, b| a.name == b.name) {
        let current =
            Vec::from_iter(copies.iter().filter(|it| it.kind == CopyKind::Current).cloned());
        for old in copies.iter_mut().filter(|copy| copy.kind == CopyKind::Old) {
            old.newer = !current.iter().all(|current| is_outdated(state, &pairs, old, current));
        }
    }
}

/// File times alone do not tell: a database that starts on an older or empty copy writes at once.
fn is_outdated(state: &State, pairs: &[Pair], old: &ListedCopy, current: &ListedCopy) -> bool {
    let is_empty = old.size.is_some() && old.time.is_none();
    if is_empty || bugs::active(Bug::PruneNewerCopy) {
        return true;
    }
    if old.time > current.time {
        return false;
    }
    // A choice or a takeover sets the generation to its time, and a move only adds one.
    let chosen = from_millis(current.generation);
    let mark = state.nodes.get(&old.node_id).map(|node| node.mark_of(&old.name));
    if mark.and_then(|mark| mark.copied).is_some_and(|moved| from_millis(moved) > chosen) {
        return true;
    }
    let was_copied = |pair: &Pair| match pair.takeover.as_ref().map(|takeover| &takeover.step) {
        Some(&Step::Done { at, copied }) => at >= chosen && old.time <= Some(copied),
        _ => false,
    };
    let mut own =
        pairs.iter().filter(|it| it.writer == old.node_id && it.volumes.contains(&old.name));
    let was_older_when_chosen = old.time < current.time && current.time < Some(chosen);
    // Replicas write different files to their copies, so there a later time proves nothing.
    let was_only_copy =
        mark.is_some_and(|mark| mark.superseded) && !one_copy::is_shared(state, &old.name);
    old.time.is_some() && (was_only_copy && was_older_when_chosen || own.any(was_copied))
}

/// Whether only this node has a current copy. A restore there has to be followed by a choice of that
/// copy, since the old copies from earlier moves may now be newer than it.
pub fn is_only_current(state: &State, volume: &str, node: &str) -> bool {
    let claims = state.volume_claims(volume);
    !claims.is_empty() && claims.iter().all(|(_, at)| at.is_some_and(|at| at.id == node))
}

pub(super) fn from_millis(millis: u64) -> Timestamp {
    Timestamp(millis.saturating_mul(NANOS_PER_MILLI).try_into().unwrap_or(i64::MAX))
}

/// Replaces the last backup by the volume's snapshots. `None`: the repository did not respond.
/// Snapshots of other clusters only count if this cluster has none.
pub fn add_snapshots(state: &State, list: &mut CopyList, snapshots: Option<&[Snapshot]>) {
    let Some(snapshots) = snapshots else {
        for copy in list.copies.iter_mut().filter(|copy| copy.kind == CopyKind::Snapshot) {
            copy.unavailable = Some("the repository cannot be read".to_owned());
        }
        return;
    };
    let is_own = |snapshot: &Snapshot| state.cluster.iter().any(|own| own.id == snapshot.cluster);
    let has_own = snapshots.iter().any(is_own);
    list.copies.retain(|copy| copy.kind != CopyKind::Snapshot);
    for snapshot in snapshots.iter().filter(|snapshot| !has_own || is_own(snapshot)) {
        list.copies.push(ListedCopy {
            id: format!("{:.8}", snapshot.id),
            time: Some(snapshot.time),
            sequence: snapshot.sequence,
            size: Some(snapshot.size),
            // A repository may be shared with a test cluster that has the same names.
            unavailable: (!has_own).then(|| {
                format!("cluster {} made it; `shoal backup restore` can use it", snapshot.cluster)
            }),
            ..of_series(&snapshot.series)
        });
    }
    sort(&mut list.copies);
}

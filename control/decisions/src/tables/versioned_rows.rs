//! Encoded rows with their recent changes.
use bytes::Bytes;
use shoal_model::{Row, RowKey, row_digest};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, OnceLock},
};

/// Number of recorded changes. Nodes that are further behind get all rows.
const MAX_CHANGES: usize = 4_096;

/// Maximum size of a chunk of several rows, bytes. With headers it fits into one HTTP/2 frame and
/// one TLS record, both 16 KiB, and so into one system call.
pub const CHUNK_SIZE: usize = 15 << 10;

/// One encoded row ([`Row::write`]), or several in sequence.
pub type EncodedRows = Bytes;

/// Rows with the version of their last change. `V` is the encoded row, or data to detect a change.
///
/// Each node reads every change once, so changes are read much more often than written. Therefore a
/// change contains the row itself, and is marked when a later change replaces it.
#[derive(Debug)]
pub(crate) struct VersionedRows<V = EncodedRows> {
    rows: BTreeMap<Arc<RowKey>, VersionedRow<V>>,
    changed: VecDeque<Change<V>>,
    /// Number of changes that were dropped from the record.
    dropped: u64,
    /// All changes after this version are recorded.
    after: u64,
    /// Sum of the rows' digests, for encoded rows.
    digest: u64,
    /// All rows in chunks, for nodes that get all of them. Kept until a row changes, because many
    /// nodes often join a network at the same time.
    chunks: OnceLock<Vec<EncodedRows>>,
}

#[derive(Debug)]
struct VersionedRow<V> {
    version: u64,
    /// Number of its last change, counted from the first.
    change: u64,
    row: V,
}

#[derive(Debug)]
struct Change<V> {
    version: u64,
    key: Arc<RowKey>,
    kind: ChangeKind<V>,
}

#[derive(Debug)]
enum ChangeKind<V> {
    Put(V),
    Removed,
    /// A later change of the same row follows.
    Superseded,
}

impl<V> Default for VersionedRows<V> {
    fn default() -> Self {
        let (rows, changed) = (BTreeMap::new(), VecDeque::new());
        VersionedRows { rows, changed, dropped: 0, after: 0, digest: 0, chunks: OnceLock::new() }
    }
}

impl<V: PartialEq + Clone> VersionedRows<V> {
    /// Without rows, from a version on.
    pub(crate) fn at(version: u64) -> Self {
        VersionedRows { after: version, ..VersionedRows::default() }
    }

    /// Sets or removes a row. Returns whether that is a change.
    pub(crate) fn set(&mut self, version: u64, key: RowKey, row: Option<V>) -> bool {
        let before = self.rows.get_key_value(&key);
        if before.map(|(_, kept)| &kept.row) == row.as_ref() {
            return false;
        }
        self.chunks = OnceLock::new();
        let superseded = before.map(|(_, kept)| kept.change);
        let key = before.map_or_else(|| Arc::new(key), |(key, _)| Arc::clone(key));
        if let Some(change) = superseded.and_then(|change| self.change_mut(change)) {
            change.kind = ChangeKind::Superseded;
        }
        if self.changed.len() == MAX_CHANGES
            && let Some(oldest) = self.changed.pop_front()
        {
            (self.after, self.dropped) = (oldest.version, self.dropped + 1);
        }
        let change = self.dropped + self.changed.len() as u64;
        let kind = match row {
            Some(row) => {
                let kept = VersionedRow { version, change, row: row.clone() };
                self.rows.insert(Arc::clone(&key), kept);
                ChangeKind::Put(row)
            }
            None => {
                self.rows.remove(&key);
                ChangeKind::Removed
            }
        };
        self.changed.push_back(Change { version, key, kind });
        true
    }

    fn change_mut(&mut self, change: u64) -> Option<&mut Change<V>> {
        let at = usize::try_from(change.checked_sub(self.dropped)?).ok()?;
        self.changed.get_mut(at)
    }

    /// Version at which a row was last changed.
    pub(crate) fn version_of(&self, key: &RowKey) -> Option<u64> {
        self.rows.get(key).map(|kept| kept.version)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// All rows.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&RowKey, &V)> {
        self.rows.iter().map(|(key, kept)| (&**key, &kept.row))
    }

    /// Rows set (with content) and removed after a version, in their present form. `None` if the
    /// record does not reach back that far.
    pub(crate) fn since(&self, version: u64) -> Option<Vec<(&RowKey, Option<&V>)>> {
        if version < self.after {
            return None;
        }
        let first = self.changed.partition_point(|change| change.version <= version);
        let mut rows = Vec::with_capacity(self.changed.len() - first);
        // A row that was removed and set again is not removed.
        let back = |key: &RowKey| self.rows.contains_key(key);
        let mut gone = BTreeSet::new();
        for Change { key, kind, .. } in self.changed.range(first..) {
            match kind {
                ChangeKind::Put(row) => rows.push((&**key, Some(row))),
                ChangeKind::Removed if !back(key) && gone.insert(&**key) => {
                    rows.push((&**key, None))
                }
                ChangeKind::Removed | ChangeKind::Superseded => {}
            }
        }
        Some(rows)
    }
}

impl VersionedRows {
    /// Like [`VersionedRows::set`], for an encoded row.
    pub(crate) fn put(&mut self, version: u64, key: RowKey, row: Option<EncodedRows>) -> bool {
        let digest = |row: Option<&EncodedRows>| row.map_or(0, |row| row_digest(row));
        let before = digest(self.rows.get(&key).map(|kept| &kept.row));
        let now = digest(row.as_ref());
        self.digest = self.digest.wrapping_sub(before).wrapping_add(now);
        self.set(version, key, row)
    }

    /// All rows in order, in chunks.
    pub(crate) fn chunks(&self) -> &[EncodedRows] {
        self.chunks.get_or_init(|| {
            let (mut chunks, mut chunk) = (Vec::new(), Vec::with_capacity(CHUNK_SIZE));
            for (_, row) in self.all() {
                if !chunk.is_empty() && chunk.len() + row.len() > CHUNK_SIZE {
                    chunks.push(Bytes::copy_from_slice(&chunk));
                    chunk.clear();
                }
                chunk.extend_from_slice(row);
            }
            chunks.extend((!chunk.is_empty()).then(|| Bytes::copy_from_slice(&chunk)));
            chunks
        })
    }

    /// Sum of the digests of all rows.
    pub(crate) fn digest(&self) -> u64 {
        self.digest
    }
}

/// Encodes a row.
pub(crate) fn write(row: &Row) -> EncodedRows {
    row.write().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(port: u16) -> EncodedRows {
        write(&Row::Node { overlay: None, data_path_port: port, no_relay: false })
    }

    fn changed(rows: &VersionedRows, version: u64) -> Option<Vec<bool>> {
        rows.since(version).map(|all| all.iter().map(|(_, row)| row.is_some()).collect())
    }

    #[test]
    fn what_is_put_again_as_it_was_is_no_change() {
        let mut rows = VersionedRows::at(3);
        rows.set(4, RowKey::Node, Some(row(1)));
        rows.set(5, RowKey::Node, Some(row(1)));
        assert_eq!(rows.version_of(&RowKey::Node), Some(4));
        assert_eq!(changed(&rows, 4), Some(vec![]));
        assert_eq!(changed(&rows, 3), Some(vec![true]));
        rows.set(6, RowKey::Node, None);
        rows.set(7, RowKey::Node, None);
        assert_eq!(changed(&rows, 6), Some(vec![]));
        assert_eq!(changed(&rows, 3), Some(vec![false]), "only the last change is returned");
        assert_eq!(changed(&rows, 2), None);
    }

    #[test]
    fn the_digest_depends_only_on_the_rows() {
        let peer = |n: &str| RowKey::Peer { network: "net".to_owned(), node: n.to_owned() };
        let mut rows = VersionedRows::at(0);
        rows.put(1, peer("a"), Some(row(1)));
        rows.put(2, peer("b"), Some(row(2)));
        let before = rows.digest();
        rows.put(3, peer("a"), Some(row(3)));
        assert_ne!(rows.digest(), before);
        rows.put(4, peer("a"), Some(row(1)));
        rows.put(5, peer("c"), Some(row(9)));
        assert_ne!(rows.digest(), before);
        rows.put(6, peer("c"), None);
        assert_eq!(rows.digest(), before);
        assert_eq!(before, row_digest(&row(1)).wrapping_add(row_digest(&row(2))));
    }

    #[test]
    fn packs_are_all_rows_in_order_as_they_are_now() {
        let peer = |n: u64| RowKey::Peer { network: "net".to_owned(), node: format!("{n:05}") };
        let together = |rows: &VersionedRows| rows.chunks().concat();
        let one_by_one = |rows: &VersionedRows| -> Vec<u8> {
            rows.all().flat_map(|(_, row)| row.to_vec()).collect()
        };
        let mut rows = VersionedRows::at(0);
        assert!(rows.chunks().is_empty());
        let large: EncodedRows = vec![7; 2 * CHUNK_SIZE].into();
        rows.put(1, peer(500), Some(large));
        (0..1_000).filter(|n| *n != 500).for_each(|n| {
            rows.put(2, peer(n), Some(row(u16::try_from(n).unwrap())));
        });
        assert_eq!(together(&rows), one_by_one(&rows));
        let longest: Vec<usize> = rows.chunks().iter().map(Bytes::len).collect();
        assert_eq!(
            longest.iter().filter(|len| **len > CHUNK_SIZE).count(),
            1,
            "the large one: {longest:?}"
        );
        rows.put(3, peer(1), None);
        assert_eq!(together(&rows), one_by_one(&rows), "also after a change");
        rows.put(4, peer(2), Some(row(9)));
        assert_eq!(together(&rows), one_by_one(&rows));
    }

    #[test]
    fn a_row_that_was_removed_and_set_again_is_returned_once() {
        let mut rows = VersionedRows::at(0);
        for (version, port) in [(1, Some(1)), (2, None), (3, Some(1)), (4, None), (5, Some(2))] {
            rows.set(version, RowKey::Node, port.map(row));
        }
        let (all, key) = (rows.since(0).unwrap(), RowKey::Node);
        assert_eq!(all, [(&key, Some(&row(2)))]);
        rows.set(6, RowKey::Node, None);
        rows.set(7, RowKey::Node, Some(row(2)));
        rows.set(8, RowKey::Node, None);
        assert_eq!(
            rows.since(0),
            Some(vec![(&key, None)]),
            "listed once, however often it was removed"
        );
        assert_eq!(rows.since(8), Some(vec![]));
    }

    #[test]
    fn what_changed_is_right_also_when_the_change_before_is_forgotten() {
        let mut rows = VersionedRows::at(0);
        let peer = |n: u64| RowKey::Peer { network: "net".to_owned(), node: n.to_string() };
        rows.set(1, RowKey::Node, Some(row(1)));
        for version in 2..=MAX_CHANGES as u64 + 5 {
            rows.set(version, peer(version), Some(row(1)));
        }
        let last = MAX_CHANGES as u64 + 6;
        rows.set(last, RowKey::Node, Some(row(2)));
        rows.set(last + 1, peer(last - 1), None);
        let (node, other, now) = (RowKey::Node, peer(last - 1), row(2));
        let expected = vec![(&node, Some(&now)), (&other, None)];
        assert_eq!(rows.since(last - 2).map(|rows| rows.len()), Some(2));
        assert_eq!(rows.since(last - 1).unwrap(), expected);
        assert_eq!(rows.since(5), None);
    }

    #[test]
    fn after_too_many_changes_all_rows_are_needed() {
        let mut rows = VersionedRows::at(0);
        for version in 1..=MAX_CHANGES as u64 + 1 {
            let port = u16::try_from(version).unwrap();
            rows.set(version, RowKey::Node, Some(row(port)));
        }
        assert_eq!(changed(&rows, 0), None);
        assert_eq!(changed(&rows, 1), Some(vec![true]));
    }
}

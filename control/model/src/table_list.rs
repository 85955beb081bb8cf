//! The lists of a node's table. Successive tables share the entries that are the same, so neither
//! a copy nor a comparison has to read those.
use crate::{TableNetwork, TablePeer, TableService};
use serde::{Deserialize, Serialize};
use std::{
    cmp::Ordering,
    iter::Map,
    ops::{Index, IndexMut},
    slice,
    sync::Arc,
};

/// An entry of a [`TableList`].
pub trait TableEntry: Clone + Eq {
    /// Its id.
    fn id(&self) -> &str;
}

impl TableEntry for TableNetwork {
    fn id(&self) -> &str {
        &self.id
    }
}

impl TableEntry for TablePeer {
    fn id(&self) -> &str {
        &self.node_id
    }
}

impl TableEntry for TableService {
    fn id(&self) -> &str {
        &self.id
    }
}

/// A list whose entries are copied only when they change. Access by id needs it in the order of
/// ids, which it has in an assignment.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TableList<T: Eq>(Arc<Vec<Arc<T>>>);

impl<T: TableEntry> TableList<T> {
    /// The entry with this id.
    pub fn get(&self, id: &str) -> Option<&T> {
        self.position(id).ok().map(|at| &self[at])
    }

    /// Adds, replaces or removes the entry with this id.
    pub fn set(&mut self, id: &str, entry: Option<T>) {
        match (self.position(id), entry) {
            (Ok(at), Some(entry)) if self[at] == entry => {}
            (Ok(at), Some(entry)) => self.entries()[at] = Arc::new(entry),
            (Ok(at), None) => drop(self.entries().remove(at)),
            (Err(at), Some(entry)) => self.entries().insert(at, Arc::new(entry)),
            (Err(_), None) => {}
        }
    }

    /// The list of the entries with these ids.
    pub fn select<'a>(&self, ids: impl IntoIterator<Item = &'a str>) -> TableList<T> {
        let found = ids.into_iter().filter_map(|id| self.position(id).ok());
        TableList(Arc::new(found.map(|at| Arc::clone(&self.0[at])).collect()))
    }

    /// Ids of the entries that differ, or that only one of the lists has.
    pub fn changed<'a>(&'a self, next: &'a TableList<T>) -> Vec<&'a str> {
        let (mut ids, mut old, mut new) = (Vec::new(), &self.0[..], &next.0[..]);
        if Arc::ptr_eq(&self.0, &next.0) {
            return ids;
        }
        while let ([a, after_a @ ..], [b, after_b @ ..]) = (old, new) {
            let mut order = Ordering::Equal;
            if !Arc::ptr_eq(a, b) && a != b {
                order = a.id().cmp(b.id());
                ids.push(a.id().min(b.id()));
            }
            old = if order.is_le() { after_a } else { old };
            new = if order.is_ge() { after_b } else { new };
        }
        ids.extend(old.iter().chain(new).map(|entry| entry.id()));
        ids
    }

    /// All entries.
    pub fn iter(&self) -> <&Self as IntoIterator>::IntoIter {
        self.into_iter()
    }

    /// All entries, which it no longer shares then.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.entries().iter_mut().map(Arc::make_mut)
    }

    /// Appends an entry, whatever its id is.
    pub fn push(&mut self, entry: T) {
        self.extend([entry]);
    }

    /// Removes all other entries.
    pub fn retain(&mut self, stays: impl Fn(&T) -> bool) {
        self.entries().retain(|entry| stays(entry));
    }

    /// Number of entries.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn position(&self, id: &str) -> Result<usize, usize> {
        self.0.binary_search_by(|entry| entry.id().cmp(id))
    }

    fn entries(&mut self) -> &mut Vec<Arc<T>> {
        Arc::make_mut(&mut self.0)
    }
}

impl<T: Eq> Default for TableList<T> {
    fn default() -> TableList<T> {
        TableList(Arc::default())
    }
}

impl<T: Eq> From<Vec<T>> for TableList<T> {
    fn from(entries: Vec<T>) -> TableList<T> {
        TableList(Arc::new(entries.into_iter().map(Arc::new).collect()))
    }
}

impl<T: TableEntry> Extend<T> for TableList<T> {
    fn extend<I: IntoIterator<Item = T>>(&mut self, entries: I) {
        self.entries().extend(entries.into_iter().map(Arc::new));
    }
}

impl<'a, T: Eq> IntoIterator for &'a TableList<T> {
    type Item = &'a T;
    type IntoIter = Map<slice::Iter<'a, Arc<T>>, fn(&Arc<T>) -> &T>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.iter().map(|entry| entry)
    }
}

impl<T: Eq> Index<usize> for TableList<T> {
    type Output = T;

    fn index(&self, at: usize) -> &T {
        &self.0[at]
    }
}

impl<T: TableEntry> IndexMut<usize> for TableList<T> {
    fn index_mut(&mut self, at: usize) -> &mut T {
        Arc::make_mut(&mut self.entries()[at])
    }
}

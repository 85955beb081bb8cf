//! Finds overlapping paths without comparing each with every other.
use std::collections::HashMap;

/// Values by clean absolute paths. A volume's name counts as a path that only overlaps itself.
pub struct PathMap<T> {
    values: Vec<T>,
    entries: HashMap<String, Entry>,
}

/// Indexes of values, in the order of their insertion.
#[derive(Default)]
struct Entry {
    here: Vec<usize>,
    below: Vec<usize>,
}

impl<T> Default for PathMap<T> {
    fn default() -> PathMap<T> {
        PathMap { values: Vec::new(), entries: HashMap::new() }
    }
}

impl<T> PathMap<T> {
    /// Adds a value beside any that the path already has.
    pub fn insert(&mut self, path: &str, value: T) {
        let index = self.values.len();
        self.values.push(value);
        self.entries.entry(path.to_owned()).or_default().here.push(index);
        for above in ancestors(path).skip(1) {
            self.entries.entry(above.to_owned()).or_default().below.push(index);
        }
    }

    /// Whether any value is at, above or below this path.
    pub fn meets(&self, path: &str) -> bool {
        self.overlapping(path).next().is_some()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    pub(crate) fn values(&self) -> &[T] {
        &self.values
    }

    pub(crate) fn has(&self, path: &str) -> bool {
        self.at(path).next().is_some()
    }

    pub(crate) fn at<'a>(&'a self, path: &str) -> impl Iterator<Item = &'a T> + use<'a, T> {
        let indexes = self.entries.get(path).map_or(&[][..], |entry| &entry.here);
        indexes.iter().map(|index| &self.values[*index])
    }

    pub(crate) fn below<'a>(&'a self, path: &str) -> impl Iterator<Item = &'a T> + use<'a, T> {
        let indexes = self.entries.get(path).map_or(&[][..], |entry| &entry.below);
        indexes.iter().map(|index| &self.values[*index])
    }

    /// The values at this path and above it, the nearest first.
    pub(crate) fn containing<'a>(&'a self, path: &str) -> impl Iterator<Item = &'a T> {
        ancestors(path).flat_map(move |above| self.at(above))
    }

    pub(crate) fn overlapping<'a>(&'a self, path: &str) -> impl Iterator<Item = &'a T> {
        self.containing(path).chain(self.below(path))
    }
}

impl<P: AsRef<str>, T> FromIterator<(P, T)> for PathMap<T> {
    fn from_iter<I: IntoIterator<Item = (P, T)>>(pairs: I) -> PathMap<T> {
        let mut map = PathMap::default();
        for (path, value) in pairs {
            map.insert(path.as_ref(), value);
        }
        map
    }
}

fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(path), |path| match path.rsplit_once('/')? {
        ("", "") => None,
        ("", _) => Some("/"),
        (parent, _) => Some(parent),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, prelude::*};

    const PATH: &str = "/|(/(a|ab|b)){1,3}|a|ab";

    proptest! {
        #[test]
        fn it_finds_exactly_the_overlapping_paths(mut paths in vec(PATH, 0..8), wanted in PATH) {
            let map = PathMap::from_iter(paths.iter().map(|path| (path, path.clone())));
            let mut found = Vec::from_iter(map.overlapping(&wanted).cloned());
            found.sort();
            paths.retain(|path| shoal_model::binds::overlap(path, &wanted));
            paths.sort();
            prop_assert_eq!(found, paths);
        }
    }
}

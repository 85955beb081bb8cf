//! Recently changed networks, so that not all networks of a node must be checked.
use std::collections::{BTreeSet, VecDeque};

/// Number of recorded changes. For nodes that are further behind, all their networks are checked.
const MAX_CHANGES: usize = 4_096;

/// Changed networks in order of versions.
#[derive(Debug, Default)]
pub(crate) struct Recent {
    changed: VecDeque<(u64, String)>,
    /// All changes after this version are recorded.
    after: u64,
}

impl Recent {
    /// An empty record from a version on.
    pub(crate) fn at(version: u64) -> Recent {
        Recent { changed: VecDeque::new(), after: version }
    }

    /// Records the networks that changed at a version.
    pub(crate) fn add(&mut self, version: u64, networks: &BTreeSet<String>) {
        self.changed.extend(networks.iter().map(|id| (version, id.clone())));
        while self.changed.len() > MAX_CHANGES {
            self.after = self.changed.pop_front().map_or(self.after, |(version, _)| version);
        }
    }

    /// Networks that changed after a version. `None` if the record does not reach back that far, or
    /// for more than `max_changes` changes.
    pub(crate) fn since(&self, version: u64, max_changes: usize) -> Option<BTreeSet<&String>> {
        if version < self.after {
            return None;
        }
        let first = self.changed.partition_point(|(changed, _)| *changed <= version);
        let few = self.changed.len() - first <= max_changes;
        few.then(|| self.changed.range(first..).map(|(_, id)| id).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_changed_is_known_as_long_as_it_is_remembered() {
        let mut recent = Recent::at(3);
        let networks = |ids: &[&str]| ids.iter().map(|id| (*id).to_owned()).collect();
        recent.add(4, &networks(&["a", "b"]));
        recent.add(6, &networks(&["b"]));
        let since = |recent: &Recent, version| {
            recent
                .since(version, MAX_CHANGES)
                .map(|all| all.into_iter().cloned().collect::<Vec<_>>())
        };
        assert_eq!(since(&recent, 2), None);
        assert_eq!(since(&recent, 3), Some(vec!["a".into(), "b".into()]));
        assert_eq!(since(&recent, 4), Some(vec!["b".into()]));
        assert_eq!(since(&recent, 6), Some(vec![]));
        for version in 7..7 + MAX_CHANGES as u64 - 1 {
            recent.add(version, &networks(&["c"]));
        }
        assert_eq!(since(&recent, 3), None, "a was forgotten");
        assert_eq!(since(&recent, 4), Some(vec!["b".into(), "c".into()]));
        assert_eq!(recent.since(4, 9), None, "too many");
        assert_eq!(since(&recent, 6), Some(vec!["c".into()]));
    }
}

//! Decides which local edits reach a volume that tasks write, too. Pure.
//!
//! Each path has three versions: the *base* that was last sent, the *new* one in the project, and
//! the *current* one in the volume. Only paths that differ between base and new are looked at, so
//! the cost does not depend on what tasks have written.
use crate::tree::{Content, Entry, Owner, Tree};
use serde::{Deserialize, Serialize};
use std::io;

/// What a deployment would do to a volume.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct MergeSummary {
    /// The number of entries that it creates or changes.
    pub written: usize,
    /// Paths that were changed both in the project and by a task.
    pub conflicts: Vec<String>,
    /// Files that were sent before, and that the project now lacks.
    pub lacking: Vec<String>,
    /// Files that a task has changed, and that stay as they are.
    pub rewritten: Vec<String>,
    /// Edits that cannot arrive, because the tasks use a host path.
    pub unsent: Vec<String>,
}

#[derive(PartialEq, Debug)]
pub(crate) enum Action {
    /// A directory is only removed if it is empty.
    Remove,
    Write(Entry),
    SetAttributes(Entry),
}

#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) path: String,
    /// What the volume had when this was decided.
    pub(crate) found: Option<Entry>,
    pub(crate) action: Action,
}

#[derive(Default, Debug)]
pub(crate) struct Merge {
    /// In the order in which they must be applied.
    pub(crate) steps: Vec<Step>,
    pub(crate) conflicts: Vec<String>,
    /// The next base, if there is no conflict.
    pub(crate) base: Tree,
}

impl Merge {
    /// `look` returns what the volume has at a path.
    pub(crate) fn of(
        base: &Tree,
        new: Tree,
        look: impl Fn(&str) -> io::Result<Option<Entry>>,
    ) -> io::Result<Merge> {
        let mut merge = Merge::default();
        for (path, old) in base.0.iter().rev().filter(|(path, _)| !new.0.contains_key(*path)) {
            match look(path)? {
                None => {}
                Some(found) if found.content == old.content => {
                    merge.add(path, Some(found), Action::Remove);
                }
                Some(_) => merge.conflicts.push(path.clone()),
            }
        }
        for (path, wanted) in new.0.iter().filter(|(path, it)| base.0.get(*path) != Some(it)) {
            merge.update(path, base.0.get(path), wanted, look(path)?);
        }
        merge.base = new;
        Ok(merge)
    }

    fn update(&mut self, path: &str, old: Option<&Entry>, new: &Entry, found: Option<Entry>) {
        let is_base = |content: &Content| old.is_some_and(|old| old.content == *content);
        let Some(current) = found else {
            // A file that a task has deleted only comes back with new content.
            if !is_base(&new.content) {
                self.add(path, None, Action::Write(new.clone()));
            }
            return;
        };
        let wanted = with_attributes(old, new, &current);
        if current.content == new.content {
            if wanted != current && !matches!(new.content, Content::Link(_)) {
                self.add(path, Some(current), Action::SetAttributes(wanted));
            }
        } else if is_base(&current.content) {
            self.add(path, Some(current), Action::Write(wanted));
        } else if !is_base(&new.content) {
            self.conflicts.push(path.to_owned());
        }
    }

    fn add(&mut self, path: &str, found: Option<Entry>, action: Action) {
        self.steps.push(Step { path: path.to_owned(), found, action });
    }

    pub(crate) fn summary(&self) -> MergeSummary {
        MergeSummary {
            written: self.steps.iter().filter(|step| step.action != Action::Remove).count(),
            conflicts: self.conflicts.clone(),
            ..MergeSummary::default()
        }
    }
}

/// The new content with the mode and owner that it gets in the volume. Entry points often take over
/// their directory, and checkouts differ in owner and umask. Neither may lock a task out of its data.
fn with_attributes(old: Option<&Entry>, new: &Entry, current: &Entry) -> Entry {
    if std::mem::discriminant(&new.content) != std::mem::discriminant(&current.content) {
        return new.clone();
    }
    let created = Entry { mode: 0o755, owner: Owner::default(), content: Content::Directory };
    let old = old.unwrap_or(&created);
    let mode = match new.content {
        _ if current.mode != old.mode => current.mode,
        Content::Directory => current.mode | new.mode,
        _ => new.mode,
    };
    let is_unowned = current.owner == Owner::default() && old.owner == current.owner;
    let owner = if is_unowned { new.owner } else { current.owner };
    Entry { content: new.content.clone(), mode, owner }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::btree_map, prelude::*};

    fn trees() -> impl Strategy<Value = Tree> {
        let entry = ("[xyz]", 0o644..0o646_u32).prop_map(|(digest, mode)| Entry {
            content: Content::File { size: 1, digest },
            mode,
            owner: Owner::default(),
        });
        btree_map("content/[a-d]", entry, 1..4).prop_map(Tree)
    }

    proptest! {
        #[test]
        fn no_write_of_a_task_is_lost_and_each_edit_arrives_or_conflicts(
            base in trees(), new in trees(), current in trees()
        ) {
            let merge = Merge::of(&base, new.clone(), |path| Ok(current.0.get(path).cloned())).unwrap();
            let mut after = current.clone();
            for step in merge.steps {
                match step.action {
                    Action::Remove => after.0.remove(&step.path),
                    Action::Write(it) | Action::SetAttributes(it) => after.0.insert(step.path, it),
                };
            }
            for path in base.0.keys().chain(new.0.keys()).chain(current.0.keys()) {
                let content = |tree: &Tree| tree.0.get(path).map(|entry| entry.content.clone());
                if content(&current).is_some() && content(&current) != content(&base) {
                    prop_assert_eq!(content(&after), content(&current));
                }
                if content(&new) != content(&base) {
                    prop_assert_eq!(content(&after) != content(&new), merge.conflicts.contains(path));
                }
            }
        }
    }
}

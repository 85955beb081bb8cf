//! What was sent to a volume, and which of those files a deployment may delete. Pure.
//!
//! A checkout may lack a file only because Git ignores it, so a missing file is never taken for a
//! request to delete it. That takes a [`Settlement`].
use crate::{
    MergeSummary,
    merge::{Action, Merge},
    tree::{Content, Entry, Tree},
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, io};

/// A longer list forgets the files that the project lacks. They stay, like a task's own files.
const MAX_REMEMBERED: usize = 150_000;

/// The user's decision about files that a checkout lacks.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Settlement {
    /// The id of the image with that checkout's files.
    pub seed: String,
    /// These now belong to the volume.
    pub keep: BTreeSet<String>,
    /// That image deletes these.
    pub delete: BTreeSet<String>,
}

/// The project files that a volume has received.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct SentFiles {
    pub(crate) base: Tree,
    /// All files that were ever kept, and the last request to delete some.
    #[serde(default)]
    settled: Settlement,
}

impl SentFiles {
    /// Records a decision for the next merge.
    pub fn settle(&mut self, settlement: &Settlement) {
        let was_sent = |path: &&String| self.base.0.contains_key(*path);
        self.settled.seed.clone_from(&settlement.seed);
        self.settled.keep.extend(settlement.keep.iter().filter(was_sent).cloned());
        self.settled.delete.clear();
        // Other empty directories stay: a database needs its own, and Git does not store them.
        for path in settlement.delete.difference(&self.settled.keep).filter(was_sent) {
            let above = path.match_indices('/').map(|(end, _)| path[..end].to_owned());
            self.settled.delete.extend(above.chain([path.clone()]));
        }
    }

    /// Merges into a volume that is only a list. Returns what a preview would have said before.
    pub fn merge_list(
        &mut self,
        seed: &str,
        new: &Tree,
        volume: &mut Tree,
    ) -> io::Result<MergeSummary> {
        let look = |path: &str| Ok(volume.0.get(path).cloned());
        let summary = self.preview(new, look)?;
        let merge = self.merge(Some(seed), new, look)?;
        for step in merge.steps {
            match step.action {
                Action::Remove => volume.0.remove(&step.path),
                Action::Write(entry) | Action::SetAttributes(entry) => {
                    volume.0.insert(step.path, entry)
                }
            };
        }
        self.advance(seed, merge.base, &merge.conflicts);
        Ok(summary)
    }

    pub(crate) fn preview(
        &self,
        new: &Tree,
        look: impl Fn(&str) -> io::Result<Option<Entry>>,
    ) -> io::Result<MergeSummary> {
        let mut summary = self.merge(None, new, &look)?.summary();
        // Nobody is asked about an empty checkout, so it is not worth reading the whole volume.
        let is_placeholder = new.is_placeholder();
        for (path, old) in self.base.lacking_in(new) {
            if old.is_directory() || self.settled.keep.contains(path) {
                continue;
            }
            if !is_placeholder {
                let Some(found) = look(path)? else { continue };
                if found.content != old.content {
                    summary.rewritten.push(path.clone());
                }
            }
            summary.lacking.push(path.clone());
        }
        Ok(summary)
    }

    /// Without a `seed`, nothing is deleted.
    pub(crate) fn merge(
        &self,
        seed: Option<&str>,
        new: &Tree,
        look: impl Fn(&str) -> io::Result<Option<Entry>>,
    ) -> io::Result<Merge> {
        let mut wanted = new.clone();
        // The mode and owner of an empty directory say nothing about the data's.
        if new.is_placeholder() && !self.base.is_placeholder() {
            for (path, entry) in wanted.0.iter_mut().filter(|(_, entry)| entry.is_directory()) {
                if let Some(old) = self.base.0.get(path).filter(|old| old.is_directory()) {
                    entry.clone_from(old);
                }
            }
        }
        let may_delete = seed == Some(self.settled.seed.as_str());
        for (path, old) in self.base.lacking_in(new) {
            if !(may_delete && self.settled.delete.contains(path)) {
                wanted.0.insert(path.clone(), old.clone());
            }
        }
        let mut merge = Merge::of(&self.base, wanted, look)?;
        if merge.base.0.len() > MAX_REMEMBERED {
            merge.base.0.retain(|path, _| new.0.contains_key(path));
        }
        Ok(merge)
    }

    /// Records a merge that was carried out.
    pub(crate) fn advance(&mut self, seed: &str, mut base: Tree, conflicts: &[String]) {
        // The next deployment has to find these conflicts again.
        for path in conflicts {
            match self.base.0.get(path) {
                Some(old) => base.0.insert(path.clone(), old.clone()),
                None => base.0.remove(path),
            };
        }
        if self.settled.seed == seed {
            self.settled.delete.clear();
        }
        self.settled.keep.retain(|path| base.0.contains_key(path));
        self.base = base;
    }
}

impl Tree {
    /// The entries that `new` does not have, or has only as an empty file or as a directory.
    fn lacking_in<'a>(&'a self, new: &'a Tree) -> impl Iterator<Item = (&'a String, &'a Entry)> {
        self.0.iter().filter(|(path, old)| match new.0.get(*path).map(|entry| &entry.content) {
            None => true,
            Some(Content::Directory | Content::File { size: 0, .. }) => old.size() > 0,
            Some(_) => false,
        })
    }

    /// The files that would be deleted or emptied if `new` replaced these.
    pub fn files_lacking_in(&self, new: &Tree) -> Vec<String> {
        let files = self.lacking_in(new).filter(|(_, entry)| !entry.is_directory());
        files.map(|(path, _)| path.clone()).collect()
    }
}

//! A volume that stands for a writable path of a project.
//!
//! Containers mount only `content`. Beside it, `seed.json` records what was last sent, so the record
//! follows the data through moves, standby copies and backups. Containers control everything in the
//! volume, so no link in it is ever followed.
mod directory;
#[cfg(test)]
mod tests;

use crate::{
    Budget, MergeSummary, ScanError, SentFiles, Settlement,
    merge::{Action, Merge, Step},
    scan,
    tree::{Entry, ROOT, Tree, on_disk},
};
pub(crate) use directory::Directory;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fs::File, io, path::Path};

const RECORD: &str = "seed.json";
/// New files are written here, and get their names only when they are on the disk.
const STAGE: &str = "seed.incoming";
/// Well above the record of the largest project, bytes.
const MAX_RECORD: u64 = 64 << 20;
/// With more steps, one sync of the file system is faster than a sync of each file.
const MAX_SINGLE_SYNCS: usize = 32;

/// Why project files cannot be merged into a volume.
#[derive(Debug, thiserror::Error)]
pub enum SeedError {
    /// Starting a task would hide the volume's data.
    #[error("its files must be in a directory named {ROOT}, as in its own backups")]
    Layout,
    /// The record is not valid.
    #[error("its file {RECORD} is damaged ({0}): delete that file")]
    Record(#[from] serde_json::Error),
    /// The seed cannot be read.
    #[error(transparent)]
    Scan(#[from] ScanError),
    /// The file system returned an error.
    #[error(transparent)]
    Io(#[from] io::Error),
}

#[derive(Default, Serialize, Deserialize)]
struct Record {
    #[serde(flatten)]
    sent: SentFiles,
    /// The last seed of each service. A task that merely restarts then does not undo the newer seed
    /// of another service.
    applied: BTreeMap<String, String>,
}

/// An open volume. Only one caller at a time may change it.
pub struct SeededVolume {
    directory: Directory,
    record: Record,
}

impl SeededVolume {
    /// Waits until nobody else changes the volume, and keeps them out while the result is open.
    pub fn lock(path: &Path) -> io::Result<File> {
        // No container can lock the directory above the data.
        let turn = File::open(path.join(".."))?;
        turn.lock()?;
        Ok(turn)
    }

    /// Opens the volume whose data is at this path.
    pub fn open(path: &Path) -> Result<SeededVolume, SeedError> {
        let mut has_content = false;
        let mut has_others = false;
        for entry in path.read_dir()? {
            let name = entry?.file_name();
            has_content |= name == ROOT;
            has_others |= name != STAGE && name != RECORD;
        }
        if has_others && !has_content {
            return Err(SeedError::Layout);
        }
        let directory = Directory::open(path)?;
        let record = match directory.read(RECORD, MAX_RECORD)? {
            Some(bytes) if has_content => serde_json::from_slice(&bytes)?,
            _ => Record::default(),
        };
        Ok(SeededVolume { directory, record })
    }

    /// Whether this seed is the last one that the service has applied.
    pub fn has_seed(&self, service: &str, seed: &str) -> bool {
        self.record.applied.get(service).is_some_and(|applied| applied == seed)
    }

    /// What [`SeededVolume::apply`] would do with these files.
    pub fn preview(&self, new: &Tree) -> Result<MergeSummary, SeedError> {
        Ok(self.record.sent.preview(new, |path| self.directory.look(path))?)
    }

    /// Records which files stay, and which ones the next task with that seed deletes.
    pub fn settle(&mut self, settlement: &Settlement) -> Result<(), SeedError> {
        self.record.sent.settle(settlement);
        if !settlement.delete.is_empty() {
            self.record.applied.retain(|_, seed| *seed != settlement.seed);
        }
        self.store(self.directory.fresh_directory(STAGE)?)
    }

    /// Merges the files at `source` into the volume. Returns the paths that keep a task's version
    /// because of a conflict. It can be repeated after a crash.
    pub fn apply(
        &mut self,
        service: &str,
        seed: &str,
        source: &Path,
    ) -> Result<Vec<String>, SeedError> {
        let new = scan(source, &mut Budget::default())?;
        let Merge { steps, mut conflicts, base } =
            self.record.sent.merge(Some(seed), &new, |path| self.directory.look(path))?;
        let syncs_each = steps.len() <= MAX_SINGLE_SYNCS;
        let stage = self.directory.fresh_directory(STAGE)?;
        for (index, step) in steps.iter().enumerate() {
            if let Action::Write(entry) = &step.action {
                let entry = self.adopted(step, entry, &new)?;
                stage.create(
                    &index.to_string(),
                    &entry,
                    &on_disk(source, &step.path),
                    syncs_each,
                )?;
            }
        }
        if !syncs_each {
            self.directory.sync_file_system()?;
        }
        for (index, step) in steps.iter().enumerate() {
            tracing::debug!(path = step.path, action = ?step.action, "merging a project file");
            if !self.take_step(step, &stage, &index.to_string(), &new)? {
                conflicts.push(step.path.clone());
            } else if syncs_each {
                self.directory.sync_parent(&step.path)?;
            }
        }
        if !syncs_each {
            self.directory.sync_file_system()?;
        }
        self.record.sent.advance(seed, base, &conflicts);
        if conflicts.is_empty() {
            self.record.applied.insert(service.to_owned(), seed.to_owned());
        } else {
            self.record.applied.remove(service);
        }
        self.store(stage)?;
        Ok(conflicts)
    }

    fn store(&self, stage: Directory) -> Result<(), SeedError> {
        stage.write(RECORD, &serde_json::to_vec(&self.record)?)?;
        self.directory.take(&stage, RECORD, RECORD, true)?;
        self.directory.sync_parent(RECORD)?;
        Ok(stage.delete()?)
    }

    /// Creates the directories of a mount's path that do not exist, as Docker does on a host.
    pub fn create_missing(&self, path: &str) -> Result<(), SeedError> {
        Ok(self.directory.create_directories(path, &Tree::default())?)
    }

    /// A new file in a directory that a task has taken over belongs to that directory's owner.
    fn adopted(&self, step: &Step, entry: &Entry, new: &Tree) -> io::Result<Entry> {
        let mut entry = entry.clone();
        for (end, _) in step.path.rmatch_indices('/').filter(|_| step.found.is_none()) {
            let parent = &step.path[..end];
            if let Some(current) = self.directory.look(parent)? {
                let is_inherited = new.0.get(parent).is_some_and(|it| it.owner == entry.owner);
                if is_inherited && current.owner.uid != 0 {
                    entry.owner = current.owner;
                }
                break;
            }
        }
        Ok(entry)
    }

    /// Returns `false` if a running task has changed the path meanwhile.
    fn take_step(
        &self,
        step: &Step,
        stage: &Directory,
        staged: &str,
        new: &Tree,
    ) -> io::Result<bool> {
        let Step { path, found, action } = step;
        if self.directory.look(path)? != *found {
            return Ok(false);
        }
        let was_directory = found.as_ref().is_some_and(Entry::is_directory);
        match action {
            Action::Remove => self.directory.remove(path, was_directory).map(|_| true),
            Action::SetAttributes(entry) => {
                self.directory.set_attributes(path, entry).map(|()| true)
            }
            Action::Write(entry) => {
                let changes_kind = found.is_some() && was_directory != entry.is_directory();
                if changes_kind && !self.directory.remove(path, was_directory)? {
                    return Ok(false);
                }
                if let Some((parent, _)) = path.rsplit_once('/') {
                    self.directory.create_directories(parent, new)?;
                }
                self.directory.take(stage, staged, path, found.is_some())
            }
        }
    }
}

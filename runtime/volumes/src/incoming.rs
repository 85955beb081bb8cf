//! New content for a volume, from another node or from an archive. It is gathered out of sight, and
//! takes the volume's place in one step.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use chrono::Utc;
use rustix::fs::{CWD, RenameFlags, renameat_with, syncfs};

use crate::error::{IoContext, VolumeError};
use crate::marks::{Mark, Standing};
use crate::name::{anonymous_name, check_name};
use crate::record::{self, DATA, MAKING, REMOVING, Record};
use crate::sequence::Sequence;
use crate::volume::Volume;
use crate::volumes::{LOCAL, Volumes};

/// The directory with the unfinished copies of moves, which outlast the daemon.
pub(crate) const INCOMING: &str = ".incoming";

/// A volume that is being filled.
#[derive(Debug)]
pub struct Incoming {
    name: String,
    pub(crate) directory: PathBuf,
    /// Whether it is deleted with this value.
    is_temporary: bool,
}

/// Who has a volume. Two equal values show that no other container has had it between them.
#[derive(Debug, PartialEq, Eq)]
pub struct Usage {
    /// Ids of the containers that it is mounted for.
    pub containers: Vec<String>,
    mounts: u64,
}

impl Incoming {
    /// The directory to fill.
    pub fn data(&self) -> PathBuf {
        self.directory.join(DATA)
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        if self.is_temporary {
            discard(&self.directory);
        }
    }
}

impl Volumes {
    /// The directory with the content of a volume that has no driver or device of its own.
    ///
    /// # Errors
    /// For other volumes.
    pub fn content(&self, name: &str) -> Result<PathBuf, VolumeError> {
        match self.known(name) {
            None => Err(VolumeError::NotFound { name: name.to_owned() }),
            Some(volume) if volume.is_local() && volume.device().is_none() => Ok(self.data(name)),
            Some(_) => {
                Err(refusal(name, "its content belongs to a plugin or to its option device"))
            }
        }
    }

    /// Who has a volume now.
    pub fn usage(&self, name: &str) -> Option<Usage> {
        let volume = self.known(name)?;
        let state = volume.state.lock();
        Some(Usage { containers: state.mounted_for.keys().cloned().collect(), mounts: state.count })
    }

    /// An empty directory on the volumes' disk, which is deleted unless it is installed.
    ///
    /// # Errors
    /// If the name is not valid or the disk fails.
    pub fn temporary(&self, name: &str) -> Result<Incoming, VolumeError> {
        self.begin(name, BTreeMap::new())
    }

    pub(crate) fn begin(
        &self,
        name: &str,
        labels: BTreeMap<String, String>,
    ) -> Result<Incoming, VolumeError> {
        check_name(name)?;
        let directory = self.shared.root.join(format!("{MAKING}{}", anonymous_name()));
        let incoming = Incoming { name: name.to_owned(), directory, is_temporary: true };
        let (driver, options) = (LOCAL.to_owned(), BTreeMap::new());
        let record = Record { driver, options, labels, created: Utc::now() };
        record::write(&incoming.directory, &record).map(|()| incoming)
    }

    /// The unfinished copy of a volume that moves here, or an empty one with these labels.
    ///
    /// # Errors
    /// As [`Volumes::temporary`].
    pub fn incoming(
        &self,
        name: &str,
        labels: BTreeMap<String, String>,
    ) -> Result<Incoming, VolumeError> {
        let (new, all) = (self.begin(name, labels)?, self.shared.root.join(INCOMING));
        let directory = all.join(name);
        fs::create_dir_all(&all).at("create", &all)?;
        if !directory.exists() {
            fs::rename(&new.directory, &directory).at("create", &directory)?;
        }
        let touched = File::open(&directory).and_then(|it| it.set_modified(Utc::now().into()));
        touched.at("set the time of", &directory)?;
        Ok(Incoming { name: name.to_owned(), directory, is_temporary: false })
    }

    /// Deletes the unfinished copies that `is_over` selects by their name, and the time since a move
    /// has last taken them up.
    pub fn discard_incoming(&self, is_over: impl Fn(&str, Duration) -> bool) {
        for entry in fs::read_dir(self.shared.root.join(INCOMING)).into_iter().flatten().flatten() {
            let age = entry.metadata().ok().and_then(|it| it.modified().ok()?.elapsed().ok());
            let trash = self.trash();
            if is_over(&entry.file_name().to_string_lossy(), age.unwrap_or_default())
                && fs::rename(entry.path(), &trash).is_ok()
            {
                discard(&trash);
            }
        }
    }

    pub(crate) fn trash(&self) -> PathBuf {
        self.shared.root.join(format!("{REMOVING}{}", anonymous_name()))
    }

    /// Checks that [`Volumes::install`] could give the volume new content now.
    ///
    /// # Errors
    /// If it has a device, or a container runs with it.
    pub fn check_replaceable(&self, name: &str) -> Result<(), VolumeError> {
        let Some(usage) = self.usage(name) else { return Ok(()) };
        self.content(name)?;
        usage.containers.first().map_or(Ok(()), |container| Err(in_use(name, container)))
    }

    /// Makes the new content the volume's, also through a power cut. Content that exists nowhere else
    /// becomes a volume of its own, whose name is returned. Other content is deleted when `incoming`
    /// is dropped. With the generation of a move's `source`, the copy counts as superseded by that
    /// until the managers say otherwise: the move may still fail.
    ///
    /// # Errors
    /// As [`Volumes::check_replaceable`], if the present copy is newer, or if the disk fails.
    pub fn install(
        &self,
        incoming: &mut Incoming,
        source: Option<u64>,
    ) -> Result<Option<String>, VolumeError> {
        let (root, name) = (&self.shared.root, &incoming.name.clone());
        File::open(root).and_then(|root| Ok(syncfs(root)?)).at("sync", root)?;
        let Some(volume) = self.with_content(name) else {
            if let Some(generation) = source {
                Mark { generation, superseded: true, ..Mark::default() }
                    .write(&incoming.directory)?;
            }
            return self.add(name, &incoming.directory).map(|()| None);
        };
        let content = self.content(name)?;
        let state = volume.state.lock();
        if let Some(container) = state.mounted_for.keys().next() {
            return Err(in_use(name, container));
        }
        if let Some(generation) = source {
            self.set_mark(name, Standing::Superseded, generation)?;
        }
        let is_empty = fs::read_dir(&content).at("list", &content)?.next().is_none();
        // A move brings a later state of what was handed over, but an archive may have anything.
        let is_move = !incoming.is_temporary;
        // An operator's choice sets the generation to its time. After a later choice the source may
        // have started empty, or from a backup.
        let is_ancestor = self.mark(name).copied.is_some_and(|handed| Some(handed) > source);
        let is_spare = is_empty || is_move && is_ancestor;
        let kept = (!is_spare).then(|| crate::kept::replaced_name(name));
        self.forget_handover(name)?;
        // The former content gets its place first, so that no crash leaves it among the unfinished.
        let other = kept.as_ref().map_or_else(|| self.trash(), |kept| self.directory(kept));
        match &kept {
            Some(kept) => self.add(kept, &incoming.directory)?,
            None => {
                fs::rename(&incoming.directory, &other).at("rename", &incoming.directory)?;
                (incoming.directory, incoming.is_temporary) = (other.clone(), true);
            }
        }
        self.exchange(name, &other)?;
        if source.is_none() && is_move {
            // A leader of an earlier version has moved it here, and will give no mark.
            self.replace_mark(name, Mark::default())?;
        }
        Ok(kept)
    }

    /// Swaps a volume's content with the content of another volume's directory.
    pub(crate) fn exchange(&self, name: &str, other: &Path) -> Result<(), VolumeError> {
        let own = self.directory(name);
        let content = own.join(DATA);
        let leaving = Sequence::take(&own)?;
        let arriving = Sequence::take(other)?;
        renameat_with(CWD, other.join(DATA), CWD, &content, RenameFlags::EXCHANGE)
            .at("replace", &content)?;
        Sequence::put(leaving, other);
        Sequence::put(arriving, &own);
        sync_directory(other).and_then(|()| sync_directory(&own))?;
        self.set_substituted(name, false)
    }

    /// Moves a complete directory's content and mark to a volume whose own content was deleted.
    /// The rest of the volume's directory stays, since an operator may have put files there.
    fn refill(&self, volume: &Volume, directory: &Path) -> Result<(), VolumeError> {
        let own = self.directory(&volume.name);
        let state = volume.state.lock();
        if state.gone || !self.is_deleted(volume) {
            return Err(refusal(&volume.name, "it was removed or restored meanwhile"));
        }
        record::repair(&own, &volume.record)?;
        self.forget_handover(&volume.name)?;
        self.replace_mark(&volume.name, Mark::read(directory))?;
        Sequence::take(&own)?;
        Sequence::put(Sequence::take(directory)?, &own);
        fs::rename(directory.join(DATA), own.join(DATA)).at("restore", &own)?;
        sync_directory(&own).and_then(|()| sync_directory(&self.shared.root))?;
        discard(directory);
        self.shared.changes.send_modify(|count| *count += 1);
        self.set_substituted(&volume.name, false)
    }

    /// Makes a complete directory a volume.
    pub(crate) fn add(&self, name: &str, directory: &Path) -> Result<(), VolumeError> {
        if let Some(volume) = self.known(name).filter(|volume| self.is_deleted(volume)) {
            return self.refill(&volume, directory);
        }
        let record = record::read(directory)?.ok_or_else(|| refusal(name, "the copy is gone"))?;
        let (volume, to) =
            (Volume::new(name.to_owned(), record, Mark::read(directory)), self.directory(name));
        {
            let mut table = self.shared.table.lock();
            if table.contains_key(name) {
                return Err(refusal(name, "a volume of this name was made meanwhile"));
            }
            fs::rename(directory, &to).at("create the volume", &to)?;
            table.insert(name.to_owned(), volume.clone());
        }
        self.shared.changes.send_modify(|n| *n += 1);
        self.publish(&volume, "create", None);
        sync_directory(&self.shared.root)?;
        self.set_substituted(name, false)
    }
}

pub(crate) fn sync_directory(path: &Path) -> Result<(), VolumeError> {
    File::open(path).and_then(|directory| directory.sync_all()).at("sync", path)
}

pub(crate) fn discard(directory: &Path) {
    match shoal_common::remove_tree(directory) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(%error, "{} stays until the daemon's next start", directory.display());
        }
        _ => {}
    }
}

pub(crate) fn refusal(name: &str, reason: &str) -> VolumeError {
    VolumeError::Invalid { action: "volume", name: name.to_owned(), reason: reason.to_owned() }
}

pub(crate) fn in_use(name: &str, container: &str) -> VolumeError {
    refusal(name, &format!("container {container:.12} uses it: stop it, or scale its service to 0"))
}

//! The directory with the standby copies of other nodes' volumes, and how a copy becomes a volume.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use shoal_common::{Durability, replace_file};

use crate::error::{IoContext, VolumeError};
use crate::incoming::{discard, in_use, sync_directory};
use crate::marks::{Mark, Standing};
use crate::record::DATA;
use crate::volumes::Volumes;

/// Its name among the volumes' directories. It exists only while it is needed.
pub const STANDBY_DIRECTORY: &str = ".standby";
/// The inode of a copy's content, which tells after a crash whether that was exchanged already.
const INODE: &str = "standby-inode";

impl Volumes {
    /// The path of [`STANDBY_DIRECTORY`].
    pub fn standby_directory(&self) -> PathBuf {
        self.shared.root.join(STANDBY_DIRECTORY)
    }

    /// Tells those who wait for changes that this directory was made or removed.
    pub fn note_standby_change(&self) {
        self.shared.changes.send_modify(|n| *n += 1);
    }

    /// The directory with the content of a copy.
    pub fn standby_content(copy: &Path) -> PathBuf {
        copy.join(DATA)
    }

    /// Makes an empty copy of a volume at this path, unless there is one.
    ///
    /// # Errors
    /// If the name is not valid or the disk fails.
    pub fn make_standby(
        &self,
        name: &str,
        copy: &Path,
        labels: BTreeMap<String, String>,
    ) -> Result<(), VolumeError> {
        if copy.exists() {
            return Ok(());
        }
        fs::rename(&self.begin(name, labels)?.directory, copy).at("create", copy)
    }

    /// Makes a copy the volume, superseded by this generation until the managers say otherwise. Former
    /// content becomes a volume of its own. After a crash or a success it can be called again.
    ///
    /// # Errors
    /// If a container has the volume, if that is newer, or if the disk fails.
    pub fn install_standby(
        &self,
        name: &str,
        copy: &Path,
        generation: u64,
    ) -> Result<(), VolumeError> {
        if !copy.try_exists().at("find", copy)? {
            return Ok(());
        }
        let Some(volume) = self.with_content(name) else {
            Mark { generation, superseded: true, ..Mark::default() }.write(copy)?;
            return self.add(name, copy);
        };
        self.content(name)?;
        let data = copy.join(DATA);
        let note = copy.join(INODE);
        let state = volume.state.lock();
        if let Some(container) = state.mounted_for.keys().next() {
            return Err(in_use(name, container));
        }
        self.set_mark(name, Standing::Superseded, generation)?;
        self.forget_handover(name)?;
        let inode = fs::metadata(&data).at("read", &data)?.ino().to_string();
        if !note.exists() {
            replace_file(&note, inode.as_bytes(), Durability::PowerCut).at("write", &note)?;
        }
        if fs::read_to_string(&note).at("read", &note)? == inode {
            self.exchange(name, copy)?;
        }
        sync_directory(copy).and_then(|()| sync_directory(&self.directory(name)))?;
        self.add(&crate::kept::replaced_name(name), copy)
    }

    /// Deletes a directory on the volumes' disk, so that no crash leaves half of it at its path.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn discard_standby(&self, directory: &Path) -> Result<(), VolumeError> {
        let trash = self.trash();
        fs::rename(directory, &trash).at("remove", directory).map(|()| discard(&trash))
    }
}

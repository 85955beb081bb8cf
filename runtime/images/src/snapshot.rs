//! A container's file system: an overlay of the image's layers under a directory of its own.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use rustix::mount::{UnmountFlags, unmount};

use crate::error::{ImageError, IoContext};
use crate::overlay;

/// Docker's name for the file with the id of the directory that a container writes to. Without it
/// cAdvisor does not measure the directory.
const MOUNT_ID: &str = "mount-id";
/// File with the boot in which the directories were mounted without syncing them.
const UNSYNCED: &str = "unsynced";
/// What such a mount leaves in its `work` directory. While it is there, the kernel refuses the next
/// mount: the files may be incomplete after a power cut.
const INCOMPATIBLE: &str = "work/incompat";

/// The directories of one container's snapshot.
pub(crate) struct Snapshot {
    dir: PathBuf,
}

impl Snapshot {
    pub(crate) fn new(snapshots: &Path, container_id: &str) -> Result<Self, ImageError> {
        let plain = |b: u8| b.is_ascii_alphanumeric() || b"_.-".contains(&b);
        if container_id.is_empty()
            || container_id.starts_with('.')
            || container_id.len() > 128
            || !container_id.bytes().all(plain)
        {
            return Err(ImageError::InvalidContainerId { id: container_id.to_owned() });
        }
        Ok(Self { dir: snapshots.join(container_id) })
    }

    /// Where the file system is mounted.
    pub(crate) fn merged(&self) -> PathBuf {
        self.dir.join("merged")
    }

    /// The snapshot's own directory.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Whether the file system is mounted now.
    pub(crate) fn is_mounted(&self) -> Result<bool, ImageError> {
        let merged = self.merged();
        match is_mounted(&merged) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(false),
            mounted => mounted.at("stat", &merged),
        }
    }

    /// Directory for the container's writes: `diff`, as cAdvisor expects of Docker's `overlay2`.
    /// Older versions may have left one called `upper`.
    pub(crate) fn upper(&self) -> PathBuf {
        let former = self.dir.join("upper");
        if former.exists() { former } else { self.dir.join("diff") }
    }

    /// The id of the image this snapshot is based on.
    pub(crate) fn image(&self) -> Option<String> {
        fs::read_to_string(self.dir.join("image")).ok()
    }

    /// Marks the image as used by the container, which has no file system yet.
    pub(crate) fn hold(&self, image: &str) -> Result<(), ImageError> {
        fs::create_dir_all(&self.dir).at("create", &self.dir)?;
        let mark = self.dir.join("image");
        fs::write(&mark, image).at("write", &mark)
    }

    /// Mounts `lowers` (bottom first) under the container's own directory, unless it is mounted
    /// already. `boot` is the kernel's id of this boot. `syncs`: whether what the container writes
    /// may have to survive a power cut.
    pub(crate) fn mount(
        &self,
        image: &str,
        lowers: &[PathBuf],
        boot: &str,
        syncs: bool,
    ) -> Result<PathBuf, ImageError> {
        let merged = self.merged();
        let (upper, work) = (self.upper(), self.dir.join("work"));
        for directory in [&upper, &work, &merged] {
            fs::create_dir_all(directory).at("create", directory)?;
        }
        let id = self.dir.file_name().unwrap_or_default().as_encoded_bytes();
        for (name, content) in [("image", image.as_bytes()), (MOUNT_ID, id)] {
            let mark = self.dir.join(name);
            fs::write(&mark, content).at("write", &mark)?;
        }
        if is_mounted(&merged).at("stat", &merged)? {
            return Ok(merged);
        }
        self.recover(&upper, &work, boot)?;
        if !syncs {
            let mark = self.dir.join(UNSYNCED);
            fs::write(&mark, boot).at("write", &mark)?;
        }
        overlay::mount(lowers, &upper, &work, &merged, syncs)?;
        Ok(merged)
    }

    /// Prepares the directories of a former mount that was not synced. They are complete in the same
    /// boot. After another one the container begins with the files of its image again.
    fn recover(&self, upper: &Path, work: &Path, boot: &str) -> Result<(), ImageError> {
        let mark = self.dir.join(UNSYNCED);
        let former = match fs::read_to_string(&mark) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
            former => former.at("read", &mark)?,
        };
        if former == boot {
            let incompatible = work.join(INCOMPATIBLE);
            return match shoal_common::remove_tree(&incompatible) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
                removed => removed.at("delete", &incompatible),
            };
        }
        for directory in [upper, work] {
            shoal_common::remove_tree(directory).at("delete", directory)?;
            fs::create_dir(directory).at("create", directory)?;
        }
        fs::remove_file(&mark).at("delete", &mark)
    }

    /// Takes over what was written in another snapshot of the same image. Neither may be mounted.
    /// Returns whether there was anything.
    pub(crate) fn take_writes(&self, from: &Snapshot) -> Result<bool, ImageError> {
        let source = from.upper();
        let Some(image) = from.image() else { return Ok(false) };
        if !source.exists() {
            return Ok(false);
        }
        match self.image() {
            Some(own) if own != image => return Ok(false),
            Some(_) => {}
            None => self.hold(&image)?,
        }
        let target = self.upper();
        if target.exists() {
            shoal_common::remove_tree(&target).at("delete", &target)?;
        }
        fs::rename(&source, &target).at("move", &source)?;
        Ok(true)
    }

    /// Unmounts the file system and keeps the container's writes. Idempotent.
    pub(crate) fn unmount(&self) -> Result<(), ImageError> {
        let merged = self.merged();
        if self.is_mounted()? {
            // Detached, so that a process that still uses the mount does not block the unmount.
            unmount(&merged, UnmountFlags::DETACH).at("unmount", &merged)?;
        }
        Ok(())
    }
}

/// Whether a file system is mounted exactly here: the device differs from the parent's.
fn is_mounted(path: &Path) -> io::Result<bool> {
    use std::os::unix::fs::MetadataExt;
    let parent = path.parent().unwrap_or(Path::new("/"));
    Ok(fs::metadata(path)?.dev() != fs::metadata(parent)?.dev())
}

//! A volume as it was at one moment, as a tar, and back. All but [`thaw_all`] blocks.
mod capture;
mod convert;
mod host_path;
mod install;

pub use capture::{Capture, capture};
pub use convert::convert;
pub use install::install;

use capture::{Draft, Original};
use parking_lot::Mutex;
use shoal_common::boxed;
use shoal_containers::{ContainerInfo, Runtime, RuntimeError};
use shoal_images::{ExtractError, pack_exactly, unpack_exactly};
use shoal_mirror::check_room;
use shoal_model::backups::Place;
use shoal_volumes::{Incoming, Usage, VolumeError};
use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read, Write},
    path::PathBuf,
};
use tokio::runtime::Handle;

/// A file in a container's directory while a backup has frozen it, for the daemon after a crash.
const FROZEN: &str = "frozen-for-backup";

/// How many backups keep each container frozen, by its id.
static HOLDS: Mutex<BTreeMap<String, usize>> = Mutex::new(BTreeMap::new());

/// Why a backup or its restoration has failed.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The volume does not exist, or does not suit.
    #[error(transparent)]
    Volume(#[from] VolumeError),
    /// The archive is at fault, or does not fit on the disk.
    #[error(transparent)]
    Archive(#[from] ExtractError),
    /// A container cannot be frozen.
    #[error(transparent)]
    Freeze(#[from] RuntimeError),
    /// There is no room for a copy.
    #[error("{0}; --in-place needs none, but freezes its containers until the archive is read")]
    NoRoom(io::Error),
    /// The content is not that of one moment.
    #[error("a container has started, stopped or resumed meanwhile: try again")]
    Disturbed,
    /// A host path is not application data of this node.
    #[error("{} {reason}", path.display())]
    HostPath {
        /// The path.
        path: PathBuf,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// A host path cannot be restored while it is written.
    #[error("container {container} writes to {}: stop it first", path.display())]
    Written {
        /// The path.
        path: PathBuf,
        /// Name of the container.
        container: String,
    },
    /// Only some parts of a set were replaced.
    #[error(
        "{cause}; the data is only partly restored, so repeat the restore before you start the service; volumes with its former content: {kept:?}"
    )]
    Partial {
        /// Why the restore has stopped.
        cause: Box<BackupError>,
        /// The volumes with the replaced content.
        kept: Vec<String>,
    },
    /// The disk or the client has failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The content of a volume at one moment.
pub struct Moment {
    directory: PathBuf,
    /// One of the two keeps it as it is.
    frozen: Option<Frozen>,
    _copy: Option<Incoming>,
}

impl Moment {
    /// Copies the volume on its disk, and freezes its writers for the last pass. `in_place`: freezes
    /// them as long as the value lives instead.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub fn take(runtime: &Runtime, name: &str, in_place: bool) -> Result<Moment, BackupError> {
        let directory = runtime.volumes().content(name)?;
        if in_place {
            return Ok(Moment {
                directory,
                frozen: Some(Frozen::new(runtime, Original::Volume(name.to_owned()))?),
                _copy: None,
            });
        }
        let mut draft = match Draft::begin(runtime, &Place::Volume(name.to_owned())) {
            Err(BackupError::Io(error)) if error.kind() == io::ErrorKind::StorageFull => {
                return Err(BackupError::NoRoom(error));
            }
            draft => draft?,
        };
        Draft::finish(runtime, &mut [&mut draft])?;
        Ok(Moment { directory: draft.copy.data(), frozen: None, _copy: Some(draft.copy) })
    }

    /// Writes the tar.
    ///
    /// # Errors
    /// See [`BackupError`]. What was written is then of no use.
    pub fn write(self, out: impl Write) -> Result<(), BackupError> {
        pack_exactly(&self.directory, out)?;
        self.frozen.as_ref().map_or(Ok(()), Frozen::check)
    }
}

/// The writers of a volume or host path, frozen while this value lives.
struct Frozen {
    runtime: Runtime,
    original: Original,
    usage: Option<Usage>,
    held: Vec<ContainerInfo>,
}

impl Frozen {
    fn new(runtime: &Runtime, original: Original) -> Result<Frozen, BackupError> {
        let usage = original.usage(runtime);
        let mut frozen = Frozen { runtime: runtime.clone(), original, usage, held: Vec::new() };
        let mut holds = HOLDS.lock();
        for writer in frozen.original.writers(runtime) {
            // One that a user has paused stays so afterwards.
            if !writer.paused || holds.contains_key(&writer.id) {
                *holds.entry(writer.id.clone()).or_default() += 1;
                frozen.held.push(writer.clone());
            }
            if !writer.paused {
                fs::write(writer.directory.join(FROZEN), "")?;
                Handle::current().block_on(runtime.pause(&writer.id))?;
            }
        }
        Ok(frozen)
    }

    fn check(&self) -> Result<(), BackupError> {
        let has_rested = self.original.usage(&self.runtime) == self.usage
            && self.original.writers(&self.runtime).iter().all(|writer| writer.paused);
        if has_rested { Ok(()) } else { Err(BackupError::Disturbed) }
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        let mut holds = HOLDS.lock();
        for container in &self.held {
            match holds.remove(&container.id) {
                Some(count @ 2..) => drop(holds.insert(container.id.clone(), count - 1)),
                _ => Handle::current().block_on(thaw(&self.runtime, container)),
            }
        }
    }
}

async fn thaw(runtime: &Runtime, container: &ContainerInfo) {
    // Both fail if it has ended and was removed meanwhile.
    let _ = runtime.unpause(&container.id).await;
    let _ = fs::remove_file(container.directory.join(FROZEN));
}

/// Whether a backup keeps this container frozen.
pub fn is_frozen_for_backup(container: &ContainerInfo) -> bool {
    container.directory.join(FROZEN).exists()
}

/// Continues the containers that were frozen for a backup when the last daemon ended.
#[boxed]
pub async fn thaw_all(runtime: &Runtime) {
    for container in runtime.list().iter().filter(|one| is_frozen_for_backup(one)) {
        thaw(runtime, container).await;
    }
}

/// Gives a volume the content of a tar, or makes it. Returns the name of a volume with its former
/// content, if it had any.
///
/// # Errors
/// See [`BackupError`]. The volume is then as it was.
pub fn restore(
    runtime: &Runtime,
    name: &str,
    tar: impl Read + Send + 'static,
) -> Result<Option<String>, BackupError> {
    runtime.volumes().check_replaceable(name)?;
    let mut incoming = runtime.volumes().temporary(name)?;
    unpack_exactly(&incoming.data(), tar)?;
    Ok(runtime.volumes().install(&mut incoming, None)?)
}

/// Unpacks a tar of this many bytes like [`restore`], and discards the result.
///
/// # Errors
/// See [`BackupError`]. A test must not fill the disk, so it is refused unless half the room stays free.
pub fn try_restore(
    runtime: &Runtime,
    name: &str,
    size: u64,
    tar: impl Read + Send + 'static,
) -> Result<(), BackupError> {
    let trial = runtime.volumes().temporary(name)?;
    check_room(&trial.data(), size.saturating_mul(2))?;
    Ok(unpack_exactly(&trial.data(), tar)?)
}

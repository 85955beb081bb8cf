//! Errors of volumes, in Docker's words where Docker has some.

use std::io;
use std::path::PathBuf;

/// Why an operation on a volume failed.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    /// There is no volume of this name.
    #[error("get {name}: no such volume")]
    NotFound {
        /// As the caller named it.
        name: String,
    },
    /// Containers use it.
    #[error("remove {name}: volume is in use - [{}]", containers.join(", "))]
    InUse {
        /// The volume.
        name: String,
        /// Their ids.
        containers: Vec<String>,
    },
    /// A volume of another driver has the name.
    #[error(
        "create {name}: volume name must be unique: a volume of the driver \"{driver}\" has it"
    )]
    NameTaken {
        /// The name.
        name: String,
        /// The driver of the volume that has it.
        driver: String,
    },
    /// The name or the options are not valid.
    #[error("{action} {name}: {reason}")]
    Invalid {
        /// `create` and the like.
        action: &'static str,
        /// The volume.
        name: String,
        /// What is wrong.
        reason: String,
    },
    /// Unused volumes are being removed already.
    #[error("a prune operation is already running")]
    Pruning,
    /// The node has reached the limit of volumes.
    #[error("this node already has {limit} volumes: remove some (docker volume prune)")]
    TooMany {
        /// The limit.
        limit: usize,
    },
    /// The node has no such driver.
    #[error("error looking up volume plugin {driver}: plugin \"{driver}\" not found")]
    NoDriver {
        /// Its name.
        driver: String,
    },
    /// A plugin returned an error, did not answer, or sent an invalid answer.
    #[error("{action} {name}: volume plugin \"{driver}\": {reason}")]
    Plugin {
        /// `create`, `mount` and the like.
        action: &'static str,
        /// The volume.
        name: String,
        /// The plugin.
        driver: String,
        /// The plugin's error, or why the call failed.
        reason: String,
    },
    /// The file system in the volume's options cannot be mounted.
    #[error(
        "error while mounting volume '{}': failed to mount local volume: {reason}",
        target.display()
    )]
    Mount {
        /// Mount point.
        target: PathBuf,
        /// The file system, and the cause.
        reason: String,
    },
    /// A part of a volume or image cannot be mounted by itself.
    #[error("cannot mount a part of {what}: {reason}")]
    Subpath {
        /// `volume` or `image`, and its name.
        what: String,
        /// What is wrong with the path.
        reason: String,
    },
    /// The kernel or the disk returned an error.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// What was being done, as a verb phrase.
        action: &'static str,
        /// To which path.
        path: PathBuf,
        /// The kernel's reason.
        #[source]
        source: io::Error,
    },
}

shoal_common::io_context!(VolumeError, |action, path, source| VolumeError::Io {
    action,
    path,
    source
});

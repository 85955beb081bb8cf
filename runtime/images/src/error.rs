//! Errors of the image store, with messages for users.

use std::io;
use std::path::PathBuf;

/// Why an operation on the image store failed. `Display` names the object, the reason and, where
/// there is one, the remedy.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// No image has this name, id or id prefix. The message is Docker's.
    #[error("No such image: {reference}")]
    NotFound {
        /// The name as Docker prints it, with its tag.
        reference: String,
    },
    /// An id prefix matches several images.
    #[error(
        "image ID prefix {prefix} is ambiguous ({matches} images start with it): specify more of \
         the ID"
    )]
    Ambiguous {
        /// The prefix as given.
        prefix: String,
        /// How many images match it.
        matches: usize,
    },
    /// The text is not a valid image name.
    #[error("invalid reference format: {reference:?}: {reason}")]
    InvalidReference {
        /// The text as given.
        reference: String,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// The client may not give an image a name that its archive has. Nothing of it is stored.
    #[error("{reason}")]
    NameRefused {
        /// Names the image.
        reason: String,
    },
    /// The archive leaves out a layer that the store does not have. Nothing of it is stored.
    #[error("invalid image archive: {what}: {file} is missing from the archive; {REMEDY_COPY}")]
    LayerMissing {
        /// Names the layer.
        what: String,
        /// Its path in the archive.
        file: String,
    },
    /// The archive cannot be loaded. Nothing of it is stored.
    #[error("invalid image archive: {what}: {reason}; {remedy}")]
    Corrupt {
        /// Which part of the archive.
        what: String,
        /// What is wrong with it.
        reason: String,
        /// What the user can do.
        remedy: &'static str,
    },
    /// A container still uses the image. The message is Docker's.
    #[error(
        "conflict: unable to delete {id} ({}) - image is being used by {} container {container}",
        if *running { "cannot be forced" } else { "must be forced" },
        if *running { "running" } else { "stopped" }
    )]
    InUse {
        /// Short id.
        id: String,
        /// The first container found (short id).
        container: String,
        /// Whether it runs.
        running: bool,
    },
    /// A container still uses the image, and this is the image's last name. The message is
    /// Docker's.
    #[error(
        "conflict: unable to remove repository reference {reference:?} (must force) - container {container} is using its referenced image {id}"
    )]
    LastName {
        /// The name as given.
        reference: String,
        /// The first container found (short id).
        container: String,
        /// Short id.
        id: String,
    },
    /// Several names point at the image with this id.
    #[error(
        "conflict: unable to delete {id} (must be forced) - image is referenced in multiple repositories: {names}"
    )]
    ManyNames {
        /// Short id.
        id: String,
        /// The names, comma separated.
        names: String,
    },
    /// The container id is not a plain file name.
    #[error("invalid container id {id:?}: only letters, digits, '_', '.' and '-' are allowed")]
    InvalidContainerId {
        /// The id as given.
        id: String,
    },
    /// The image has more layers than this older kernel can mount.
    #[error(
        "cannot mount an overlay at {}: the image has {found} layers, and this kernel supports {max} \
         (Linux 6.7 and newer: 500): build the image with fewer layers, or boot a newer kernel",
        path.display()
    )]
    TooManyLayers {
        /// Mount point.
        path: PathBuf,
        /// How many layers the image has.
        found: usize,
        /// How many layers the kernel supports.
        max: usize,
    },
    /// No disk space is left, except the reserve for containers, logs and cluster state.
    #[error(
        "not enough space on the disk for {what}: remove images and containers that are no longer used, or \
         enlarge the file system of the daemon's data directory"
    )]
    DiskFull {
        /// What was being written.
        what: String,
    },
    /// The client closed its connection.
    #[error("the client closed the connection: nothing was stored")]
    Cancelled,
    /// The layer's tar cannot be reproduced.
    #[error(
        "layer {diff_id} cannot be exported: {reason}; pull or load the image again, here or where it is needed"
    )]
    NotReproducible {
        /// `sha256:<64 hex>`.
        diff_id: String,
        /// Why.
        reason: &'static str,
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
    /// A file of the store cannot be parsed.
    #[error(
        "image store file {} is damaged: {source}; restore it from a backup or load the images again into an empty store",
        path.display()
    )]
    DamagedStore {
        /// Which file.
        path: PathBuf,
        /// Where parsing stopped.
        #[source]
        source: serde_json::Error,
    },
}

/// The archive does not match its digests: it was damaged in transit.
pub(crate) const REMEDY_COPY: &str = "the file is damaged: save or copy the image again";
/// The file is not an image archive.
pub(crate) const REMEDY_SAVE: &str =
    "specify a file made by `docker save IMAGE -o FILE`, or an OCI image layout as a tar";
/// The archive is well-formed, but malicious or built incorrectly.
pub(crate) const REMEDY_BUILD: &str = "the image was built incorrectly or is malicious: do not use it, build it again from a source you trust";

impl ImageError {
    /// Whether this host's disk or kernel is at fault, and not the image.
    pub fn is_of_disk(&self) -> bool {
        matches!(self, Self::DiskFull { .. } | Self::Io { .. } | Self::DamagedStore { .. })
    }

    pub(crate) fn corrupt(
        what: impl Into<String>,
        reason: impl Into<String>,
        remedy: &'static str,
    ) -> Self {
        Self::Corrupt { what: what.into(), reason: reason.into(), remedy }
    }
}

shoal_common::io_context!(ImageError, |action, path, source| {
    if shoal_common::is_disk_full(&source) {
        ImageError::DiskFull { what: path.display().to_string() }
    } else {
        ImageError::Io { action, path, source }
    }
});

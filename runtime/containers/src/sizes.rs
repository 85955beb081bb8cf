//! Disk space of a container.

use shoal_common::boxed;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use shoal_images::Cancel;

use crate::error::RuntimeError;
use crate::runtime::{Runtime, blocking};
use crate::view::image_of;

/// Disk space of a container's root file system and log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sizes {
    /// Bytes of the files that the container has written.
    pub rw: i64,
    /// The same, and those of its image.
    pub root_fs: i64,
    /// Bytes of its log, with the rotated files.
    pub logs: i64,
}

impl Runtime {
    /// Disk space of a container, without volumes and other mounts.
    ///
    /// # Errors
    /// When the files cannot be read.
    #[boxed]
    pub async fn sizes(&self, reference: &str) -> Result<Sizes, RuntimeError> {
        let (shared, container) = (Arc::clone(&self.shared), self.shared.find(reference)?);
        let cancel = Cancel::default();
        let _cancel_on_drop = cancel.on_drop();
        blocking(move || {
            let image = image_of(&shared, &container)?.size;
            let written = shared.images.written(container.id(), &cancel)?;
            let bytes = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
            Ok(Sizes {
                rw: bytes(written),
                root_fs: bytes(written.saturating_add(image)),
                logs: bytes(log_size(&container.dirs.log(container.id()))),
            })
        })
        .await
    }
}

/// The names of rotated files begin with that of the log.
fn log_size(log: &Path) -> u64 {
    let beside = log.parent().into_iter().flat_map(fs::read_dir).flatten().flatten();
    let name = log.as_os_str().as_encoded_bytes();
    let own = beside.filter(|file| file.path().as_os_str().as_encoded_bytes().starts_with(name));
    own.filter_map(|file| Some(file.metadata().ok()?.len())).sum()
}

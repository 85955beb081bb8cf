//! What a container has changed in its root file system.

use shoal_common::boxed;
use std::sync::Arc;

use shoal_images::{Cancel, Change};

use crate::error::RuntimeError;
use crate::runtime::{Runtime, blocking};
use crate::view::image_of;

impl Runtime {
    /// The files of a container that differ from its image, each directory before its content.
    /// Files on volumes and other mounts are not included.
    ///
    /// # Errors
    /// When the files cannot be read.
    #[boxed]
    pub async fn changes(&self, reference: &str) -> Result<Vec<Change>, RuntimeError> {
        let (shared, container) = (Arc::clone(&self.shared), self.shared.find(reference)?);
        let cancel = Cancel::default();
        let _cancel_on_drop = cancel.on_drop();
        blocking(move || {
            let image = image_of(&shared, &container)?;
            Ok(shared.images.changes(&image, container.id(), &cancel)?)
        })
        .await
    }
}

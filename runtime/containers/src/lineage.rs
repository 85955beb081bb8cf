//! Passes what a container has written outside its mounts to the container that continues it.
//!
//! The files are moved, so one container of a lineage has them, and they are deleted with it.

use std::cmp::Reverse;
use std::sync::Arc;

use shoal_common::boxed;

use crate::error::RuntimeError;
use crate::runtime::{Container, Runtime, blocking};

impl Runtime {
    /// Gives a container that has never run the files of the last ended one of its lineage. Returns
    /// whether there were any.
    ///
    /// # Errors
    /// If the files cannot be moved. They then stay where they were.
    #[boxed]
    pub async fn inherit_files(&self, reference: &str) -> Result<bool, RuntimeError> {
        let heir = self.shared.find(reference)?;
        let Some(lineage) = heir.stored().spec.lineage.clone() else { return Ok(false) };
        let mut earlier = self.shared.table.all();
        earlier.retain(|other| {
            other.id() != heir.id() && other.stored().spec.lineage.as_ref() == Some(&lineage)
        });
        if earlier.iter().any(|other| other.running()) {
            return Ok(false);
        }
        // The newest comes first, because `docker cp` gives an older one an empty set of files.
        earlier.sort_by_key(|other| Reverse(other.stored().created));
        for other in earlier {
            if self.move_files(&other, heir.id()).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Keeps an ended container's files under a name of the image store, so that they outlast it.
    ///
    /// # Errors
    /// If the files cannot be moved.
    #[boxed]
    pub async fn set_files_aside(&self, reference: &str, name: &str) -> Result<bool, RuntimeError> {
        let container = self.shared.find(reference)?;
        self.move_files(&container, name).await
    }

    async fn move_files(&self, from: &Container, to: &str) -> Result<bool, RuntimeError> {
        let _busy = from.busy.lock().await;
        let _root = from.root.lock().await;
        if from.running() {
            return Err(RuntimeError::AlreadyRunning { id: from.id().to_owned() });
        }
        let shared = Arc::clone(&self.shared);
        let from = from.id().to_owned();
        let to = to.to_owned();
        blocking(move || Ok(shared.images.move_writes(&from, &to)?)).await
    }
}

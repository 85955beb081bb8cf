//! Gives a task's new container the files of the container that it continues.
use super::{RunnerContext, Stop, failed};
use shoal_common::spawn_blocking;
use shoal_containers::RuntimeError;
use shoal_model::AssignedTask;
use std::sync::Arc;

impl RunnerContext {
    /// Returns whether the container received any files. An error fails the task, which would otherwise
    /// start as if nothing had been written.
    pub(super) async fn take_files(
        &self,
        assigned: &AssignedTask,
        container: &str,
    ) -> Result<bool, Stop> {
        if !assigned.config().keeps_files {
            return Ok(false);
        }
        let store = Arc::clone(&self.images.store);
        let aside = name_aside(&assigned.task.id);
        let id = container.to_owned();
        let taken = async {
            let is_own = spawn_blocking(move || store.move_writes(&aside, &id)).await??;
            anyhow::Ok(is_own || self.runtime.inherit_files(container).await?)
        };
        let has_files = taken.await.map_err(not_kept)?;
        tracing::debug!(task = assigned.task.id, has_files, "looked for a container's files");
        Ok(has_files)
    }

    /// Call this before the task's container is replaced by another of the same task.
    pub(super) async fn set_files_aside(
        &self,
        assigned: &AssignedTask,
        container: Option<&str>,
    ) -> Result<(), Stop> {
        if let Some(id) = container
            && assigned.config().keeps_files
        {
            match self.runtime.set_files_aside(id, &name_aside(&assigned.task.id)).await {
                Ok(_) | Err(RuntimeError::NotFound { .. }) => {}
                Err(error) => return Err(not_kept(error.into())),
            }
        }
        Ok(())
    }

    /// Deletes what a removed task has set aside.
    pub(super) async fn discard_files_aside(&self, task: &str) {
        let store = Arc::clone(&self.images.store);
        let aside = name_aside(task);
        if let Ok(Err(error)) = spawn_blocking(move || store.release(&aside)).await {
            tracing::warn!(task, %error, "cannot delete the files of a task's earlier container");
        }
    }
}

fn name_aside(task: &str) -> String {
    format!("{task}.files")
}

fn not_kept(error: anyhow::Error) -> Stop {
    failed(format!("cannot keep the container's files: {error:#}"))
}

//! Loads the containers of an earlier daemon when the runtime is opened.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use crate::disk::{Dirs, read_json, remove_tree};
use crate::end::removed;
use crate::error::{IoContext, RuntimeError};
use crate::image_mounts;
use crate::info::ContainerState;
use crate::lifecycle::Recovered;
use crate::lost_files;
use crate::memory;
use crate::monitor;
use crate::runtime::{Shared, Stored};
use crate::volumes;

impl Shared {
    /// Adds the containers of an earlier daemon to the table, and deletes what remains of removed
    /// ones.
    pub(crate) fn find_containers(&self) -> Result<(), RuntimeError> {
        for name in names_in(&self.config.data_root)? {
            // An error in one container must not prevent the others from being loaded.
            if let Err(error) = self.find_container(&name) {
                tracing::error!(container = name, %error, "cannot load a container; ignoring it");
            }
        }
        for id in names_in(&self.config.exec_root)? {
            if !self.table.has(&id)
                && let Err(error) = self.sweep(&id)
            {
                tracing::warn!(
                    container = id, %error,
                    "cannot remove the remains of a removed container"
                );
            }
        }
        self.volumes.unmount_unused();
        Ok(())
    }

    /// Adds an existing container to the table, or completes its removal.
    fn find_container(&self, name: &str) -> Result<(), RuntimeError> {
        let directory = self.config.data_root.join(name);
        if let Some((id, volumes)) = removed(name) {
            self.images.release(id)?;
            if let Ok(Some(stored)) = read_json::<Stored>(&directory.join("container.json")) {
                image_mounts::release(&self.images, id, &stored.spec.mounts)?;
                if volumes {
                    volumes::release(&self.volumes, id, &stored.spec.mounts, true);
                }
            }
            return remove_tree(&directory);
        }
        let Some(stored) = read_json::<Stored>(&directory.join("container.json"))? else {
            // The daemon crashed after creating the directory and before writing the file. The
            // container never existed.
            return remove_tree(&directory);
        };
        let dirs = Dirs { data: directory, bundle: self.config.exec_root.join(name) };
        if let Err(error) = lost_files::restore(&dirs, name) {
            tracing::warn!(container = name, %error, "cannot restore a container's deleted files");
        }
        // What a temporary container got at its start.
        let stored = read_json(&dirs.container_in_memory()).ok().flatten().unwrap_or(stored);
        let container = self.container(stored);
        let recovered = monitor::recover(self, &container).unwrap_or_else(|error| {
            // The task that watches the container determines its state.
            tracing::error!(container = name, %error, "cannot determine whether a container runs");
            Recovered { state: ContainerState::Running, started: None, paused: false }
        });
        // An end that happened while no daemon was running is not published, and neither is a kill.
        container.life.send_modify(|life| {
            life.apply(recovered);
            life.oom_kills.count = self.cgroups.oom_kills(&container.cgroup);
        });
        volumes::adopt(&self.volumes, &container.dirs, &container.stored().spec);
        self.table.insert(Arc::new(container));
        Ok(())
    }

    /// Deletes the run-time directory of a container that no longer exists, unless its shim is
    /// still running.
    fn sweep(&self, id: &str) -> Result<(), RuntimeError> {
        let (data, bundle) = (self.config.data_root.join(id), self.config.exec_root.join(id));
        let dirs = Dirs { data, bundle };
        if dirs.try_lock()?.is_some() {
            memory::release(&dirs)?;
            volumes::detach(&self.volumes, &dirs, id)?;
            remove_tree(&dirs.bundle)?;
        }
        Ok(())
    }
}

fn names_in(directory: &Path) -> Result<Vec<String>, RuntimeError> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory).at("list", directory)? {
        names.push(entry.at("list", directory)?.file_name().to_string_lossy().into_owned());
    }
    Ok(names)
}

//! Volumes in use: mounted for containers, filled from their images, unmounted after the last
//! container.

use std::fs;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use crate::error::{IoContext, VolumeError};
use crate::first_copy::{Writers, fill};
use crate::local::{self, unmount_all};
use crate::record;
use crate::volume::{Mounts, Volume};
use crate::volumes::Volumes;

impl Volumes {
    /// Mounts a volume for a container that is about to start, and returns its path on this host.
    /// An empty volume first gets a copy of `content`: the image's files at the mount point.
    ///
    /// A container that has the volume at several paths calls this for each. The volume is mounted
    /// once for it, as it is unmounted once: plugins count these calls, or refuse a second one.
    ///
    /// # Errors
    /// When the volume cannot be mounted or filled. It is not mounted for the container then.
    pub fn mount(
        &self,
        name: &str,
        container: &str,
        content: Option<&OwnedFd>,
    ) -> Result<PathBuf, VolumeError> {
        let volume = self.known(name);
        let volume = volume.ok_or_else(|| VolumeError::NotFound { name: name.to_owned() })?;
        let mut state = volume.state.lock();
        if state.gone {
            return Err(volume.not_found());
        }
        self.forget_handover(name)?;
        state.count += 1;
        let mounted = state.mounted_for.get(container).cloned();
        let is_first = mounted.is_none();
        let path = match mounted {
            Some(path) => path,
            None if volume.is_local() => self.mount_local(&volume, &state)?,
            None => {
                let plugin = self.plugin(&volume.record.driver, true)?;
                let path = plugin.mount(name, container).map_err(volume.refused("mount"))?;
                volume.remote.lock().clone_from(&path);
                path
            }
        };
        state.mounted_for.insert(container.to_owned(), path.clone());
        record::remove_copy_mark(&self.directory(name));
        if let Err(e) = fill(&path, content, volume.writers()) {
            let _ = self.unmount_for(&volume, &mut state, container); // the first error is returned
            return Err(e);
        }
        if is_first {
            self.publish(&volume, "mount", Some(container));
        }
        Ok(path)
    }

    /// Copies the image's files into a part of a volume that [`pin`](crate::pin) has mounted at
    /// `part`, if it is an empty directory. Containers that start at the same time copy them once.
    ///
    /// # Errors
    /// When the kernel returns an error, or the volume's server does not answer.
    pub fn fill_part(&self, name: &str, part: &Path, content: &OwnedFd) -> Result<(), VolumeError> {
        let volume = self.known(name);
        let _state = volume.as_ref().map(|volume| volume.state.lock());
        let writers = volume.as_ref().map_or(Writers::AnyHost, |volume| volume.writers());
        fill(part, Some(content), writers)
    }

    fn mount_local(&self, volume: &Volume, state: &Mounts) -> Result<PathBuf, VolumeError> {
        let target = self.data(&volume.name);
        if volume.device().is_none() && !target.try_exists().at("look for", &target)? {
            let reason = format!(
                "the data of volume {} is gone; restore this directory from a backup, or create it \
                 to start without the data",
                volume.name
            );
            return Err(VolumeError::Mount { target, reason });
        }
        if let Some(device) = volume.device().filter(|_| state.mounted_for.is_empty()) {
            unmount_all(&target).at("unmount", &target)?; // left by a crash
            fs::create_dir_all(&target).at("create", &target)?;
            local::mount(&device, &target, &state.attempts)
                .map_err(|reason| VolumeError::Mount { target: target.clone(), reason })?;
        }
        Ok(target)
    }

    /// Ends a container's use of its mount of a volume. Idempotent.
    ///
    /// # Errors
    /// When the driver returns an error. The volume then counts as unmounted for the container, so
    /// another call does nothing.
    pub fn unmount(&self, name: &str, container: &str) -> Result<(), VolumeError> {
        let Some(volume) = self.known(name) else { return Ok(()) };
        let mut state = volume.state.lock();
        let mounted = state.mounted_for.contains_key(container);
        self.unmount_for(&volume, &mut state, container)?;
        if mounted {
            self.publish(&volume, "unmount", Some(container));
        }
        Ok(())
    }

    fn unmount_for(
        &self,
        volume: &Volume,
        state: &mut Mounts,
        container: &str,
    ) -> Result<(), VolumeError> {
        if state.mounted_for.remove(container).is_none() {
            return Ok(());
        }
        if !volume.is_local() {
            let plugin = self.plugin(&volume.record.driver, false)?;
            return plugin.unmount(&volume.name, container).map_err(volume.refused("unmount"));
        }
        let target = self.data(&volume.name);
        match volume.device().is_some() && state.mounted_for.is_empty() {
            true => unmount_all(&target).at("unmount", &target),
            false => Ok(()),
        }
    }

    /// Registers a mount at `path` that an earlier daemon made for a container.
    pub fn adopt(&self, name: &str, container: &str, path: &Path) {
        if let Some(volume) = self.known(name) {
            path.clone_into(&mut volume.remote.lock());
            volume.state.lock().mounted_for.insert(container.to_owned(), path.to_owned());
        }
    }

    /// Unmounts volumes that are mounted for no container. Call it after all mounts of an earlier
    /// daemon are registered by [`Volumes::adopt`].
    pub fn unmount_unused(&self) {
        let table = self.shared.table.lock().clone();
        for volume in table.values().filter(|volume| volume.device().is_some()) {
            let target = self.data(&volume.name);
            if volume.state.lock().mounted_for.is_empty()
                && let Err(error) = unmount_all(&target)
            {
                tracing::warn!(%error, "cannot unmount {}", target.display());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testserver::Gone;
    use crate::{NewVolume, PluginDirectories, VolumesConfig, copy, pin};

    #[test]
    fn a_volume_whose_directory_was_deleted_is_not_mounted_until_it_is_back() {
        let home = tempfile::tempdir().unwrap();
        let plugins = PluginDirectories::only(Vec::new());
        let volumes = Volumes::open(VolumesConfig { root: home.path().into(), plugins }).unwrap();
        volumes.create(NewVolume { name: "db".to_owned(), ..NewVolume::default() }).unwrap();
        fs::remove_dir(volumes.data("db")).unwrap();
        let error = volumes.mount("db", "task", None).unwrap_err().to_string();
        assert!(error.contains("the data of volume db is gone"), "{error}");
        fs::create_dir(volumes.data("db")).unwrap();
        volumes.mount("db", "task", None).unwrap();
    }

    #[test]
    fn containers_that_start_together_fill_a_part_of_a_volume_once() {
        let home = tempfile::tempdir().unwrap();
        let plugins = PluginDirectories::only(Vec::new());
        let root = home.path().join("volumes");
        let volumes = Volumes::open(VolumesConfig { root, plugins }).unwrap();
        volumes.create(NewVolume { name: "db".to_owned(), ..NewVolume::default() }).unwrap();
        let (image, part) = (home.path().join("image"), volumes.data("db").join("part"));
        fs::create_dir(&image).unwrap();
        fs::create_dir(&part).unwrap();
        (0..100).for_each(|n| fs::write(image.join(n.to_string()), "x").unwrap());
        let fill = || volumes.fill_part("db", &part, &copy::open(&image).unwrap());
        std::thread::scope(|scope| {
            let all: Vec<_> = (0..8).map(|_| scope.spawn(fill)).collect();
            all.into_iter().for_each(|one| one.join().unwrap().unwrap());
        });
        assert_eq!(fs::read_dir(&part).unwrap().count(), 100);
    }

    #[test]
    fn a_volume_whose_server_is_gone_does_not_block_a_start_for_ever() {
        let home = tempfile::tempdir().unwrap();
        let plugins = PluginDirectories::only(Vec::new());
        let volumes =
            Volumes::open(VolumesConfig { root: home.path().join("volumes"), plugins }).unwrap();
        let server = Gone::new().unwrap();
        let device = server.path().display().to_string();
        let options = [("type", "none"), ("o", "bind"), ("device", &device)];
        let options = options.map(|(k, v)| (k.to_owned(), v.to_owned())).into();
        let new = NewVolume { name: "far".to_owned(), options, ..NewVolume::default() };
        volumes.create(new).unwrap();
        let content = copy::open(home.path()).unwrap();
        let error = volumes.mount("far", "c1", Some(&content)).unwrap_err().to_string();
        assert!(error.contains("no response within"), "{error}");
        let error = pin("far", server.path(), "part", &home.path().join("pin")).unwrap_err();
        assert!(error.to_string().contains("no response within"), "{error}");
    }
}

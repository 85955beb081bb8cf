//! Tells a volume that containers have written from one that only has its image's files.

use std::fs;
use std::io;
use std::path::Path;
use std::time::SystemTime;

use crate::error::{IoContext, VolumeError};
use crate::volumes::Volumes;

impl Volumes {
    /// Whether a local volume has a file that was written since the volume was created. The first
    /// copy keeps the image's times, so its files do not count. Neither do empty directories, sockets
    /// or a change of owner, which servers make at each start.
    ///
    /// # Errors
    /// If the volume does not exist, or cannot be read.
    pub fn is_written(&self, name: &str) -> Result<bool, VolumeError> {
        let volume = self.known(name).ok_or_else(|| VolumeError::NotFound { name: name.into() })?;
        let content = self.data(name);
        has_file_since(&content, volume.record.created.into()).at("read", &content)
    }
}

fn has_file_since(root: &Path, since: SystemTime) -> io::Result<bool> {
    let mut open = vec![root.to_owned()];
    while let Some(directory) = open.pop() {
        // An unpacked file has an old time, but its directory shows its arrival.
        let has_changed = fs::symlink_metadata(&directory)?.modified()? > since;
        for entry in fs::read_dir(&directory)? {
            let entry = entry?;
            let metadata = entry.metadata()?;
            if metadata.is_dir() {
                open.push(entry.path());
            } else if metadata.is_file() && (has_changed || metadata.modified()? > since) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NewVolume, PluginDirectories, VolumesConfig, copy};
    use std::{fs::File, os::unix::fs::PermissionsExt as _, time::Duration};

    #[test]
    fn only_new_content_makes_a_volume_written() {
        let home = tempfile::tempdir().unwrap();
        let image = home.path().join("image");
        fs::create_dir_all(image.join("empty")).unwrap();
        fs::create_dir(image.join("conf")).unwrap();
        fs::write(image.join("conf/default"), "image").unwrap();
        let plugins = PluginDirectories::only(Vec::new());
        let config = VolumesConfig { root: home.path().join("volumes"), plugins };
        let volumes = Volumes::open(config).unwrap();
        type Edit = fn(&Path) -> io::Result<()>;
        let edits: [(&str, Edit, bool); 5] = [
            ("unused", |_| Ok(()), false),
            ("mode", |at| fs::set_permissions(at, fs::Permissions::from_mode(0o700)), false),
            ("directory", |at| fs::create_dir(at.join("empty/cache")), false),
            ("edited", |at| fs::write(at.join("conf/default"), "own"), true),
            ("old", |at| File::create(at.join("rows"))?.set_modified(SystemTime::UNIX_EPOCH), true),
        ];
        for (name, edit, is_written) in edits {
            volumes.create(NewVolume { name: name.to_owned(), ..NewVolume::default() }).unwrap();
            let content = volumes.mount(name, "task", Some(&copy::open(&image).unwrap())).unwrap();
            // The kernel dates files by a clock that lags by up to one tick.
            std::thread::sleep(Duration::from_millis(20));
            edit(&content).unwrap();
            assert_eq!(volumes.is_written(name).unwrap(), is_written, "{name}");
        }
    }
}

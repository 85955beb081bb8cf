//! Volumes on disk: `root/NAME/volume.json`, and `root/NAME/_data` for the local driver.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use chrono::{DateTime, Utc};
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use serde::{Deserialize, Serialize};
use shoal_common::{JsonFile, OnDamage, unmount_below};

use crate::error::{IoContext, VolumeError};
use crate::name::{anonymous_name, check_name, directory_of, name_of};
use crate::volumes::LOCAL;

/// The directory with a volume's content, as Docker names it.
pub(crate) const DATA: &str = "_data";
const RECORD: &str = "volume.json";
/// Docker's own record of a local volume with options. It is read, so that directories of Docker's
/// volumes can be copied here.
const DOCKERS_RECORD: &str = "opts.json";
/// The mark that earlier versions have left after a failed copy of an image's content.
const COPYING: &str = ".copying";
/// Prefixes for incomplete volumes. No volume's name starts with them.
pub(crate) const MAKING: &str = ".making-";
pub(crate) const REMOVING: &str = ".removing-";
/// Mode of the directory of all volumes. Accounts of the host must not enter it: they would own the
/// files of containers with their user id, and could start set-uid programs there (CVE-2021-41091).
/// Containers reach their volumes by bind mounts, and need no path through it.
const ROOT_MODE: u32 = 0o710;

/// Data of a volume besides its name.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) driver: String,
    /// They may contain passwords.
    #[serde(default)]
    pub(crate) options: BTreeMap<String, String>,
    #[serde(default)]
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) created: DateTime<Utc>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct DockersOptions {
    mount_type: String,
    mount_opts: String,
    mount_device: String,
}

/// Creates a volume completely, or not at all.
pub(crate) fn create(root: &Path, name: &str, record: &Record) -> Result<(), VolumeError> {
    let new = root.join(format!("{MAKING}{}", anonymous_name()));
    let made = write(&new, record).and_then(|()| {
        let to = root.join(directory_of(name));
        fs::rename(&new, &to).at("create the volume", &to)?;
        File::open(root).and_then(|d| d.sync_all()).at("sync", root)
    });
    if made.is_err() {
        let _ = shoal_common::remove_tree(&new); // the next start removes what is left
    }
    made
}

pub(crate) fn write(new: &Path, record: &Record) -> Result<(), VolumeError> {
    // The directory of all volumes may have been deleted under the daemon.
    if let Some(root) = new.parent() {
        DirBuilder::new().recursive(true).mode(ROOT_MODE).create(root).at("create", root)?;
    }
    // A container that has the directory of all volumes bound may pass through this one as any user.
    DirBuilder::new().mode(0o711).create(new).at("create", new)?;
    if record.driver == LOCAL {
        let data = new.join(DATA);
        fs::create_dir(&data).at("create", &data)?;
        fs::set_permissions(&data, fs::Permissions::from_mode(0o755))
            .at("set the mode of", &data)?;
    }
    write_file(new, record)
}

/// Brings back a volume's directory and record, if they were deleted, but not its content.
pub(crate) fn repair(volume: &Path, record: &Record) -> Result<(), VolumeError> {
    DirBuilder::new().recursive(true).mode(0o711).create(volume).at("create", volume)?;
    if volume.join(RECORD).exists() { Ok(()) } else { write_file(volume, record) }
}

fn write_file(new: &Path, record: &Record) -> Result<(), VolumeError> {
    let path = new.join(RECORD);
    let mut file =
        File::options().write(true).create_new(true).mode(0o600).open(&path).at("create", &path)?;
    let bytes = serde_json::to_vec(record).map_err(io::Error::other).at("write", &path)?;
    file.write_all(&bytes).and_then(|()| file.sync_all()).at("write", &path)?;
    File::open(new).and_then(|d| d.sync_all()).at("sync", new)
}

/// Loads all volumes, and removes the remains of incomplete ones.
pub(crate) fn load(root: &Path) -> Result<Vec<(String, Record)>, VolumeError> {
    fs::create_dir_all(root).at("create", root)?;
    fs::set_permissions(root, fs::Permissions::from_mode(ROOT_MODE)).at("set the mode of", root)?;
    let mut found = Vec::new();
    for entry in fs::read_dir(root).at("list", root)? {
        let entry = entry.at("list", root)?;
        let path = entry.path();
        let directory = entry.file_name().to_string_lossy().into_owned();
        if directory.starts_with(MAKING) || directory.starts_with(REMOVING) {
            if let Err(error) = remove_directory(&path) {
                tracing::warn!(%error, "cannot remove the remains of a volume");
            }
        } else if path.is_dir()
            && directory != crate::incoming::INCOMING
            && directory != crate::STANDBY_DIRECTORY
            && let Some(name) = name_of(&directory)
        {
            match read(&path) {
                Ok(Some(record)) if record.driver != LOCAL || check_name(&name).is_ok() => {
                    found.push((name, record));
                }
                Ok(_) => {}
                // One damaged file must not hide the other volumes.
                Err(error) => tracing::error!(%error, "cannot load a volume; ignoring it"),
            }
        }
    }
    Ok(found)
}

/// Reads a volume's record. A directory with `_data` but without a record is a local volume that an
/// operator copied there.
pub(crate) fn read(volume: &Path) -> Result<Option<Record>, VolumeError> {
    let path = volume.join(RECORD);
    if let Some(record) = JsonFile::new(&path, OnDamage::Fail).read().at("read", &path)? {
        return Ok(Some(record));
    }
    // A file system whose server is gone may be mounted there. With this flag the server is not asked.
    let cached = AtFlags::SYMLINK_NOFOLLOW | AtFlags::STATX_DONT_SYNC;
    let Ok(data) = statx(CWD, volume.join(DATA), cached, StatxFlags::MTIME) else {
        return Ok(None);
    };
    let path = volume.join(DOCKERS_RECORD);
    let dockers = JsonFile::new(&path, OnDamage::Ignore).read().at("read", &path)?;
    let dockers: DockersOptions = dockers.unwrap_or_default();
    let options =
        [("type", dockers.mount_type), ("o", dockers.mount_opts), ("device", dockers.mount_device)];
    let given = options.into_iter().filter(|(_, value)| !value.is_empty());
    let created = DateTime::from_timestamp(data.stx_mtime.tv_sec, data.stx_mtime.tv_nsec)
        .unwrap_or_else(Utc::now);
    Ok(Some(Record {
        driver: LOCAL.to_owned(),
        options: given.map(|(key, value)| (key.to_owned(), value)).collect(),
        labels: BTreeMap::new(),
        created,
    }))
}

/// Removes a volume with its content. If a crash interrupts this, the next [`load`] completes it.
pub(crate) fn delete(root: &Path, name: &str) -> Result<(), VolumeError> {
    let from = root.join(directory_of(name));
    let to = root.join(format!("{REMOVING}{}", anonymous_name()));
    match fs::rename(&from, &to) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other.at("remove the volume", &from)?,
    }
    // Otherwise a power cut would bring the volume back. A failing disk still gets its room.
    let synced = crate::incoming::sync_directory(root);
    remove_directory(&to).and(synced)
}

/// Deletes a volume's own content, but no files of other file systems that are mounted there.
fn remove_directory(volume: &Path) -> Result<(), VolumeError> {
    unmount_below(volume).at("unmount file systems in", volume)?;
    shoal_common::remove_tree(volume).at("delete", volume)
}

/// Removes the mark of an earlier version's failed copy. The volume's files stay: an operator may
/// have restored them since.
pub(crate) fn remove_copy_mark(volume: &Path) {
    if fs::remove_file(volume.join(COPYING)).is_ok() {
        tracing::warn!(
            directory = %volume.join(DATA).display(),
            "a copy of an image's files into this volume was interrupted; the volume is used as it \
             is, and gets the files again if you empty it"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(driver: &str) -> Record {
        let options = BTreeMap::from([("o".to_owned(), "password=x".to_owned())]);
        let (driver, labels) = (driver.to_owned(), BTreeMap::new());
        Record { driver, options, labels, created: Utc::now() }
    }

    #[test]
    fn what_was_made_is_found_and_remains_are_removed() {
        let home = tempfile::tempdir().unwrap();
        let root = home.path().join("volumes");
        assert_eq!(load(&root).unwrap(), []);
        create(&root, "db", &record(LOCAL)).unwrap();
        create(&root, "far", &record("sshfs")).unwrap();
        create(&root, "share/part", &record("glusterfs")).unwrap();
        assert!(!root.join("far").join(DATA).exists(), "its content is elsewhere");
        for part in [".making-1", ".removing-2"] {
            fs::create_dir_all(root.join(part).join(DATA)).unwrap();
        }
        let found = load(&root).unwrap();
        assert_eq!(found.len(), 3);
        assert_eq!(record_of(&found, "db").options["o"], "password=x");
        assert_eq!(record_of(&found, "far").driver, "sshfs");
        assert_eq!(record_of(&found, "share/part").driver, "glusterfs");
        assert_eq!(fs::read_dir(&root).unwrap().count(), 3);
        let mode = fs::metadata(root.join("db").join(RECORD)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "it may hold a password");
        delete(&root, "db").unwrap();
        delete(&root, "db").unwrap();
        delete(&root, "share/part").unwrap();
        assert_eq!(load(&root).unwrap().len(), 1);
    }

    #[test]
    fn a_volume_of_docker_whose_server_is_gone_is_loaded_without_the_server() {
        let (home, server) =
            (tempfile::tempdir().unwrap(), crate::testserver::Gone::new().unwrap());
        let (root, data) = (home.path().to_owned(), home.path().join("share").join(DATA));
        fs::create_dir_all(&data).unwrap();
        rustix::mount::mount_bind(server.path(), &data).unwrap();
        let found = crate::within(&root, std::time::Duration::from_secs(20), load);
        crate::local::unmount_all(&data).unwrap();
        assert_eq!(found.expect("it waits for the server").unwrap().len(), 1);
    }

    fn record_of(found: &[(String, Record)], name: &str) -> Record {
        found.iter().find(|(n, _)| n == name).unwrap().1.clone()
    }

    #[test]
    fn volumes_of_docker_are_taken_over_and_a_damaged_record_hides_no_other() {
        let home = tempfile::tempdir().unwrap();
        let root = home.path();
        fs::create_dir_all(root.join("old/_data")).unwrap();
        fs::create_dir_all(root.join("share/_data")).unwrap();
        let opts = r#"{"MountType":"nfs","MountOpts":"addr=10.0.0.1","MountDevice":":/srv","Quota":{"Size":0}}"#;
        fs::write(root.join("share/opts.json"), opts).unwrap();
        fs::create_dir(root.join("bad")).unwrap();
        fs::write(root.join("bad/volume.json"), "{").unwrap();
        fs::write(root.join("metadata.db"), "").unwrap();
        let found = load(root).unwrap();
        assert_eq!(found.len(), 2);
        assert_eq!(record_of(&found, "old").options, BTreeMap::new());
        assert_eq!(record_of(&found, "share").options["device"], ":/srv");
    }
}

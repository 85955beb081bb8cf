//! Tells a volume that was lost from one that is yet to be created.
//!
//! The node records which services have run with each volume. Services count by their ids, so one
//! that was removed and deployed again expects no data. The file is beside the directory of all
//! volumes, because that directory may be deleted too, or be a disk that is not mounted.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use shoal_common::{Durability, JsonFile, OnDamage, replace_file};

use crate::error::{IoContext, VolumeError};
use crate::volume::Volume;
use crate::volumes::Volumes;

/// Records of volumes that no longer exist. Beyond this the oldest are dropped.
const MAX_REMOVED: usize = 1_024;
/// Services in the record of one volume. Beyond this the oldest is dropped until its next start.
const MAX_SERVICES: usize = 256;

/// The records with their file.
pub(crate) struct Users {
    /// Never held while the disk works.
    records: Mutex<Records>,
    /// Held during a change.
    file: Mutex<PathBuf>,
}

/// By the name of the volume.
type Records = BTreeMap<String, Record>;

#[derive(Clone, PartialEq, Default, Serialize, Deserialize)]
struct Record {
    /// Higher for a record that got a service later.
    number: u64,
    /// The oldest first.
    users: Vec<User>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct User {
    service: String,
    /// The present volume is not the one with its data: a container has created it after the loss.
    has_substitute: bool,
}

impl Users {
    pub(crate) fn load(root: &Path) -> Result<Users, VolumeError> {
        let file = root.with_extension("users.json");
        let consequence = "a task whose volume was deleted may start with an empty one";
        let read = JsonFile::new(&file, OnDamage::SetAside { consequence }).read();
        let records: Records = read.at("read", &file)?.unwrap_or_default();
        Ok(Users { records: Mutex::new(records), file: Mutex::new(file) })
    }
}

impl Volumes {
    /// Records that the service has data in this volume, also through a power cut.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn note_service(&self, name: &str, service: &str) -> Result<(), VolumeError> {
        if self.user(name, service).is_some() {
            return Ok(());
        }
        self.edit_users(|records| {
            let last = records.values().map(|record| record.number).fold(0, u64::max);
            let record = records.entry(name.to_owned()).or_default();
            // Replicas start at the same time.
            if record.users.iter().any(|user| user.service == service) {
                return;
            }
            if record.users.len() >= MAX_SERVICES {
                record.users.remove(0);
            }
            record.number = last.saturating_add(1);
            record.users.push(User { service: service.to_owned(), has_substitute: false });
            self.drop_oldest_removed(records);
        })
    }

    /// Whether a container of this service would get the volume without the data that it had.
    pub fn is_lost(&self, name: &str, service: &str) -> bool {
        let Some(volume) = self.known(name) else { return self.user(name, service).is_some() };
        // A volume has no directory while it is being created or removed.
        let state = volume.state.lock();
        let user = self.user(name, service);
        if state.gone {
            return user.is_some();
        }
        self.is_deleted(&volume) || user.is_some_and(|user| user.has_substitute)
    }

    /// The volumes with this prefix that services have used and that are gone, in order.
    pub fn lost_with_prefix(&self, prefix: &str) -> Vec<String> {
        let records = self.shared.users.records.lock();
        let mut names =
            Vec::from_iter(records.keys().filter(|name| name.starts_with(prefix)).cloned());
        drop(records);
        names.retain(|name| self.with_content(name).is_none());
        names
    }

    /// Gives up a volume's lost data, so that all services may start without it. Deletes nothing.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn accept_loss(&self, name: &str) -> Result<(), VolumeError> {
        if self.known(name).is_some_and(|volume| self.is_deleted(&volume)) {
            let added = self.add(name, &self.temporary(name)?.directory);
            // Another task may have been faster.
            if self.with_content(name).is_none() {
                added?;
            }
        }
        if self.known(name).is_some() {
            self.set_substituted(name, false)
        } else {
            self.forget_services(name)
        }
    }

    /// Whether the directory with the volume's content was deleted behind the daemon's back.
    pub(crate) fn is_deleted(&self, volume: &Volume) -> bool {
        // An operator may have mounted a file server there, which this flag does not ask.
        let look =
            || statx(CWD, self.data(&volume.name), AtFlags::STATX_DONT_SYNC, StatxFlags::TYPE);
        volume.is_local() && volume.device().is_none() && matches!(look(), Err(Errno::NOENT))
    }

    pub(crate) fn set_substituted(&self, name: &str, value: bool) -> Result<(), VolumeError> {
        if !self.has_services(name) {
            return Ok(());
        }
        self.edit_users(|records| {
            let users = records.get_mut(name).into_iter().flat_map(|record| &mut record.users);
            users.for_each(|user| user.has_substitute = value);
        })
    }

    /// For a removed volume whose data no service needs on this node.
    pub(crate) fn note_unneeded(&self, name: &str) {
        if let Err(error) = self.forget_services(name) {
            tracing::warn!(name, %error, "a removed volume still counts as lost");
        }
    }

    fn forget_services(&self, name: &str) -> Result<(), VolumeError> {
        if !self.has_services(name) {
            return Ok(());
        }
        self.edit_users(|records| drop(records.remove(name)))
    }

    fn has_services(&self, name: &str) -> bool {
        self.shared.users.records.lock().contains_key(name)
    }

    fn user(&self, name: &str, service: &str) -> Option<User> {
        let records = self.shared.users.records.lock();
        records.get(name)?.users.iter().find(|user| user.service == service).cloned()
    }

    fn drop_oldest_removed(&self, records: &mut Records) {
        let mut removed =
            Vec::from_iter(records.keys().filter(|name| self.known(name).is_none()).cloned());
        removed.sort_by_key(|name| records[name].number);
        for name in removed.iter().rev().skip(MAX_REMOVED) {
            records.remove(name);
        }
    }

    fn edit_users(&self, edit: impl FnOnce(&mut Records)) -> Result<(), VolumeError> {
        let users = &self.shared.users;
        let guard = users.file.lock();
        let file = guard.as_path();
        let mut records = users.records.lock().clone();
        edit(&mut records);
        if records == *users.records.lock() {
            return Ok(());
        }
        let bytes = serde_json::to_vec(&records).at("write", file)?;
        replace_file(file, &bytes, Durability::PowerCut).at("write", file)?;
        *users.records.lock() = records;
        self.shared.changes.send_modify(|count| *count += 1);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NewVolume, PluginDirectories, Standing, VolumesConfig};
    use std::fs;

    fn open(home: &Path) -> Volumes {
        let plugins = PluginDirectories::only(Vec::new());
        Volumes::open(VolumesConfig { root: home.join("volumes"), plugins }).unwrap()
    }

    fn rows() -> NewVolume {
        let labels = [("stack".to_owned(), "shop".to_owned())].into();
        NewVolume { name: "rows".to_owned(), labels, ..NewVolume::default() }
    }

    /// The service `db` has used the volume `rows`.
    fn used(home: &Path) -> Volumes {
        let volumes = open(home);
        volumes.create(rows()).unwrap();
        volumes.note_service("rows", "db").unwrap();
        assert!(!volumes.is_lost("rows", "db"));
        volumes
    }

    fn restore(volumes: &Volumes) {
        let mut archive = volumes.temporary("rows").unwrap();
        fs::write(archive.data().join("row"), "").unwrap();
        volumes.install(&mut archive, None).unwrap();
        assert!(volumes.data("rows").join("row").exists());
    }

    #[test]
    fn a_removed_volume_is_lost_only_to_the_services_that_used_it() {
        let home = tempfile::tempdir().unwrap();
        used(home.path()).remove("rows", false).unwrap();
        fs::remove_dir_all(home.path().join("volumes")).unwrap();
        let volumes = open(home.path());
        assert!(volumes.is_lost("rows", "db"));
        assert!(!volumes.is_lost("rows", "deployed-again"));
        assert_eq!(volumes.lost_with_prefix("r"), ["rows"]);
        volumes.accept_loss("rows").unwrap();
        volumes.claim(rows(), "task").unwrap();
        assert!(!volumes.is_lost("rows", "db"));
    }

    #[test]
    fn an_empty_volume_that_another_container_has_created_does_not_end_the_loss() {
        let home = tempfile::tempdir().unwrap();
        let volumes = used(home.path());
        volumes.remove("rows", false).unwrap();
        volumes.claim(rows(), "nightly-backup").unwrap();
        assert!(volumes.is_lost("rows", "db"));
        restore(&volumes);
        assert!(!volumes.is_lost("rows", "db"));
    }

    #[test]
    fn a_deleted_directory_is_lost_until_it_is_restored_or_given_up() {
        let remedies: [fn(&Volumes); 2] = [restore, |volumes| volumes.accept_loss("rows").unwrap()];
        for path in ["volumes/rows/_data", "volumes/rows", "volumes"] {
            for remedy in remedies {
                let home = tempfile::tempdir().unwrap();
                let volumes = used(home.path());
                fs::remove_dir_all(home.path().join(path)).unwrap();
                assert!(volumes.is_lost("rows", "db") && volumes.held().is_empty(), "{path}");
                remedy(&volumes);
                assert!(!volumes.is_lost("rows", "db"), "{path}");
                assert_eq!(open(home.path()).held()[0].labels, rows().labels, "{path}");
            }
        }
    }

    #[test]
    fn a_pruned_volume_and_a_removed_old_copy_are_no_loss() {
        let home = tempfile::tempdir().unwrap();
        used(home.path()).prune(|_| true).unwrap();
        assert!(!open(home.path()).is_lost("rows", "db"));
        let volumes = used(home.path());
        volumes.set_mark("rows", Standing::Superseded, 2).unwrap();
        volumes.remove("rows", false).unwrap();
        assert!(!volumes.is_lost("rows", "db"));
    }
}

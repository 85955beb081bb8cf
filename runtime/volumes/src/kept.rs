//! Content that may be the newest copy of a volume: how it is set aside, spared and brought back.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::SystemTime;

use chrono::{DateTime, Utc};
use shoal_common::kept_volumes::{KeptName, Reason, TIME_FORMAT};

use crate::error::VolumeError;
use crate::incoming::refusal;
use crate::volumes::Volumes;

impl Volumes {
    /// Makes a standby's copy of this moment a volume of its own, and returns its name.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn keep_standby(
        &self,
        name: &str,
        moment: SystemTime,
        copy: &Path,
    ) -> Result<String, VolumeError> {
        let kept = kept_name(name, Reason::Standby, moment.into());
        self.add(&kept, copy).map(|()| kept)
    }

    /// Gives kept content its original name back. If a volume has that name, its content is kept in
    /// turn, under the returned name.
    ///
    /// # Errors
    /// If a container uses one of the two volumes, or the disk fails.
    pub fn reinstate(&self, kept: &str) -> Result<Option<String>, VolumeError> {
        let name = self.check_reinstatable(kept)?;
        let Some(volume) = self.with_content(name) else {
            return self.rename(kept, name).map(|()| None);
        };
        let state = volume.state.lock();
        if let Some(container) = state.mounted_for.keys().next() {
            return Err(crate::incoming::in_use(name, container));
        }
        self.forget_handover(name)?;
        // In this order no crash leaves the former content under the time of the kept one.
        let replaced = replaced_name(name);
        self.rename(kept, &replaced)?;
        self.exchange(name, &self.directory(&replaced))?;
        Ok(Some(replaced))
    }

    /// Checks that [`Volumes::reinstate`] could work now, and returns the original name.
    ///
    /// # Errors
    /// If this is not kept content, or a container uses one of the two volumes.
    pub fn check_reinstatable<'a>(&self, kept: &'a str) -> Result<&'a str, VolumeError> {
        let parsed = KeptName::parse(kept).ok_or_else(|| refusal(kept, "it is not a kept copy"))?;
        self.content(kept)?;
        self.check_unused(kept)?;
        self.check_replaceable(parsed.volume).map(|()| parsed.volume)
    }

    fn check_unused(&self, name: &str) -> Result<(), VolumeError> {
        let users = self.known(name).map(|volume| volume.containers.lock().clone());
        let containers = Vec::from_iter(users.unwrap_or_default());
        if containers.is_empty() {
            return Ok(());
        }
        Err(VolumeError::InUse { name: name.to_owned(), containers })
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), VolumeError> {
        let volume = self.known(from).ok_or_else(|| refusal(from, "it was removed meanwhile"))?;
        let mut state = volume.state.lock();
        self.check_unused(from)?;
        self.add(to, &self.directory(from))?;
        state.gone = true;
        self.shared.table.lock().remove(from);
        self.shared.changes.send_modify(|n| *n += 1);
        self.publish(&volume, "destroy", None);
        Ok(())
    }

    /// Sets the names of the volumes that have a standby or backups.
    pub fn set_protected(&self, names: &BTreeSet<String>) {
        self.shared.protected.lock().clone_from(names);
    }

    /// Sets the names of the volumes that have a standby on another node.
    pub fn set_with_standby(&self, names: BTreeSet<String>) {
        *self.shared.with_standby.lock() = names;
    }

    /// Whether another node may take over with its own copy of this volume.
    pub fn has_standby(&self, name: &str) -> bool {
        self.shared.with_standby.lock().contains(name)
    }

    /// Whether a prune leaves this volume. A node cannot tell whether a newer copy exists elsewhere.
    pub(crate) fn is_spared(&self, name: &str) -> bool {
        let mark = self.mark(name);
        mark.is_kept()
            || mark.superseded
            || KeptName::parse(name).is_some()
            || self.shared.protected.lock().contains(name)
    }
}

pub(crate) fn replaced_name(name: &str) -> String {
    kept_name(name, Reason::Replaced, Utc::now())
}

fn kept_name(volume: &str, reason: Reason, time: DateTime<Utc>) -> String {
    KeptName { volume, reason, time: &time.format(TIME_FORMAT).to_string() }.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NewVolume, PluginDirectories, Standing, VolumesConfig};
    use std::fs;

    const KEPT: &str = "db.standby-20270101-030000.000";

    /// Each volume has a file with its first name.
    fn open(root: &Path, names: &[&str]) -> Volumes {
        let plugins = PluginDirectories::only(Vec::new());
        let volumes = Volumes::open(VolumesConfig { root: root.to_owned(), plugins }).unwrap();
        for name in names {
            volumes.create(NewVolume { name: (*name).to_owned(), ..NewVolume::default() }).unwrap();
            fs::write(volumes.content(name).unwrap().join("row"), name).unwrap();
        }
        volumes
    }

    fn row(volumes: &Volumes, name: &str) -> String {
        fs::read_to_string(volumes.content(name).unwrap().join("row")).unwrap()
    }

    #[test]
    fn kept_content_gets_its_name_back_and_what_it_replaces_is_kept() {
        let home = tempfile::tempdir().unwrap();
        let volumes = open(home.path(), &["db", KEPT]);
        volumes.mount("db", "task", None).unwrap();
        assert!(volumes.reinstate(KEPT).is_err() && volumes.reinstate("db").is_err());
        volumes.unmount("db", "task").unwrap();
        let replaced = volumes.reinstate(KEPT).unwrap().unwrap();
        assert!(volumes.content(KEPT).is_err());

        let volumes = open(home.path(), &[]);
        assert_eq!(row(&volumes, "db"), KEPT);
        volumes.remove("db", false).unwrap();
        assert_eq!(volumes.reinstate(&replaced).unwrap(), None);
        assert_eq!(row(&volumes, "db"), "db");
    }

    #[test]
    fn a_prune_leaves_kept_old_and_protected_copies() {
        let home = tempfile::tempdir().unwrap();
        let volumes = open(home.path(), &["db", KEPT, "old", "db.standby-test"]);
        volumes.set_protected(&["db".to_owned()].into());
        volumes.set_mark("old", Standing::Superseded, 2).unwrap();
        assert_eq!(volumes.prune(|_| true).unwrap().removed, ["db.standby-test"]);
    }

    #[test]
    fn a_move_back_keeps_the_old_copy_if_another_was_chosen_since() {
        let home = tempfile::tempdir().unwrap();
        let volumes = open(home.path(), &["moved", "chosen"]);
        let arrive = |name: &str, generation: fn(u64) -> u64| {
            volumes.note_handover(name);
            let generation = generation(volumes.mark(name).copied.unwrap());
            let mut incoming = volumes.incoming(name, Default::default()).unwrap();
            volumes.install(&mut incoming, Some(generation)).unwrap()
        };
        assert_eq!(arrive("moved", |_| 2), None);
        assert_eq!(row(&volumes, &arrive("chosen", |handed| handed + 1).unwrap()), "chosen");
    }
}

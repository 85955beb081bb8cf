//! The numbers that order a volume's copies, whatever the clocks say.
//!
//! A volume's node numbers each sync and each backup, and keeps a higher number beside the content.
//! Content that is left behind therefore ranks above all copies that were made of it.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use chrono::Utc;
use serde::{Deserialize, Serialize};
use shoal_common::kept_volumes::KeptName;
use shoal_common::{Durability, JsonFile, OnDamage, replace_file};

use crate::error::{IoContext, VolumeError};
use crate::volumes::Volumes;

const FILE: &str = "sequence.json";
/// Leaves room for the number of the content from which the previous copy was made.
const STEP: i64 = 2;

/// The number of one directory's content.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Sequence {
    number: i64,
    /// The content has become current again, so it may be newer than copies with higher numbers.
    is_outdated: bool,
}

impl Sequence {
    fn read(directory: &Path) -> Result<Option<Sequence>, VolumeError> {
        let path = directory.join(FILE);
        JsonFile::new(&path, OnDamage::Ignore).read().at("read", &path)
    }

    fn write(self, directory: &Path) -> Result<(), VolumeError> {
        let path = directory.join(FILE);
        let bytes = serde_json::to_vec(&self).at("write", &path)?;
        replace_file(&path, &bytes, Durability::PowerCut).at("write", &path)
    }

    /// Removes the number before the content moves, so that no crash leaves it with other content.
    pub(crate) fn take(directory: &Path) -> Result<Option<Sequence>, VolumeError> {
        let taken = Sequence::read(directory)?;
        if taken.is_some() {
            fs::remove_file(directory.join(FILE)).at("delete a file in", directory)?;
        }
        Ok(taken)
    }

    /// A full disk must not fail a recovery that has already moved the content.
    pub(crate) fn put(taken: Option<Sequence>, directory: &Path) {
        if let Some(Err(error)) = taken.map(|sequence| sequence.write(directory)) {
            tracing::warn!(%error, "a copy has no sequence number, and is compared by its time");
        }
    }

    pub(crate) fn outdate(directory: &Path) -> Result<(), VolumeError> {
        let Some(sequence) = Sequence::read(directory)? else { return Ok(()) };
        Sequence { is_outdated: true, ..sequence }.write(directory)
    }
}

impl Volumes {
    /// Numbers a copy that was just made of these volumes: above their earlier copies, and above the
    /// highest number that the leader knows.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn next_sequence(&self, names: &[String], known: i64) -> Result<i64, VolumeError> {
        let _numbering = self.shared.numbering.lock();
        // The time only raises the number, which covers copies that a restored leader has forgotten.
        let mut last = Utc::now().timestamp_nanos_opt().map_or(known, |now| now.max(known));
        for name in names {
            last = Sequence::read(&self.directory(name))?.map_or(last, |own| own.number.max(last));
        }
        let number = last.saturating_add(STEP);
        let own = Sequence { number: number.saturating_add(1), is_outdated: false };
        names.iter().try_for_each(|name| own.write(&self.directory(name)))?;
        Ok(number)
    }

    /// Gives a standby's copy the number of its last sync, before it becomes a volume.
    pub fn number_standby(copy: &Path, number: Option<i64>) {
        Sequence::put(number.map(|number| Sequence { number, is_outdated: false }), copy);
    }

    /// The numbers of the old and kept copies, by name. Unlike a current copy's, they do not change.
    pub fn copy_sequences(&self) -> BTreeMap<String, i64> {
        let mut copies = Vec::from_iter(self.shared.table.lock().values().cloned());
        copies.retain(|copy| copy.mark.lock().superseded || KeptName::parse(&copy.name).is_some());
        let numbered = copies.iter().filter_map(|copy| {
            let read = Sequence::read(&self.directory(&copy.name));
            let read = read.inspect_err(|error| tracing::debug!(%error, "a copy has no number"));
            let sequence = read.ok()??;
            (!sequence.is_outdated).then(|| (copy.name.clone(), sequence.number))
        });
        numbered.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NewVolume, PluginDirectories, Standing, VolumesConfig};

    /// What a clock in the year 2200 has written.
    const FUTURE: i64 = 7_258_118_400_000_000_000;

    fn open(root: &Path) -> Volumes {
        let plugins = PluginDirectories::only(Vec::new());
        let volumes = Volumes::open(VolumesConfig { root: root.to_owned(), plugins }).unwrap();
        volumes.create(NewVolume { name: "db".to_owned(), ..NewVolume::default() }).unwrap();
        volumes
    }

    #[test]
    fn numbers_rise_after_a_clock_was_ahead_and_stay_with_replaced_content() {
        let home = tempfile::tempdir().unwrap();
        let backup = open(home.path()).next_sequence(&["db".to_owned()], FUTURE).unwrap();
        let volumes = open(home.path());
        let sync = volumes.next_sequence(&["db".to_owned()], 0).unwrap();
        assert!(FUTURE < backup && backup < sync);
        fs::write(volumes.data("db").join("row"), "").unwrap();
        let kept = volumes.install(&mut volumes.temporary("db").unwrap(), None).unwrap().unwrap();
        volumes.set_mark("db", Standing::Superseded, 2).unwrap();
        assert_eq!(volumes.copy_sequences(), BTreeMap::from([(kept, sync + 1)]));
    }

    #[test]
    fn an_old_copy_that_was_chosen_again_has_no_number_until_it_is_copied() {
        let home = tempfile::tempdir().unwrap();
        let volumes = open(home.path());
        let backup = volumes.next_sequence(&["db".to_owned()], FUTURE).unwrap();
        volumes.set_mark("db", Standing::Superseded, 2).unwrap();
        assert!(volumes.copy_sequences()["db"] > backup);
        volumes.set_mark("db", Standing::Current, 3).unwrap();
        volumes.set_mark("db", Standing::Superseded, 4).unwrap();
        assert!(volumes.copy_sequences().is_empty());
    }
}

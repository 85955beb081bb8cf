//! What a copy of a volume knows of its place among the copies on other nodes.
//!
//! The cluster's state can be turned back, and these files are not part of it. So the node accepts no
//! word of the managers that is older than what it has heard before.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};
use shoal_common::{Durability, JsonFile, OnDamage, chain, replace_file};

use crate::error::{IoContext, VolumeError};
use crate::incoming::{refusal, sync_directory};
use crate::sequence::Sequence;
use crate::volumes::Volumes;

const GENERATION: &str = "generation.json";
/// An empty file on both nodes of a move: the other has the same content, and no container has had it
/// since.
const COPIED: &str = "handed-over";
/// The generation of a copy that was neither moved nor chosen.
const FIRST: u64 = 1;

/// The mark of one copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Mark {
    /// It rises whenever another copy becomes the current one. 0: the managers have given none.
    pub generation: u64,
    /// Whether that generation is another node's, so that this copy is outdated.
    pub superseded: bool,
    /// When a move has read or written it, if no container has had it since: ms since the epoch.
    #[serde(skip)]
    pub copied: Option<u64>,
    /// What the present leader has said of it.
    #[serde(skip)]
    pub standing: Option<Standing>,
}

/// What the managers take a copy for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    /// Tasks use it.
    Current,
    /// Tasks use another one.
    Superseded,
    /// They cannot tell, and an operator has to choose.
    Disputed,
}

impl Mark {
    pub(crate) fn read(directory: &Path) -> Mark {
        let stored = JsonFile::new(directory.join(GENERATION), OnDamage::Fail).read();
        let stored = stored.map(Option::unwrap_or_default).unwrap_or_else(|error| {
            tracing::error!("{}; the copy counts as superseded", chain(&error));
            Mark { generation: FIRST, superseded: true, ..Mark::default() }
        });
        Mark { copied: time_of_copy(directory), ..stored }
    }

    pub(crate) fn write(self, directory: &Path) -> Result<(), VolumeError> {
        let path = directory.join(GENERATION);
        let bytes = serde_json::to_vec(&self).at("write", &path)?;
        replace_file(&path, &bytes, Durability::PowerCut).at("write", &path)
    }

    /// Whether the last that it has heard is that tasks use it.
    pub fn is_current(self) -> bool {
        self.generation > 0 && !self.superseded
    }

    /// Whether it has become the current copy by a move or a choice.
    pub fn has_moved(self) -> bool {
        self.is_current() && self.generation > FIRST
    }

    /// Whether it may have the newest data without the managers knowing, so that a prune leaves it.
    pub(crate) fn is_kept(self) -> bool {
        match self.standing {
            Some(standing) => standing == Standing::Disputed,
            None => self.has_moved(),
        }
    }

    /// The mark after a word of the managers. `None` if the copy knows better.
    fn after(self, standing: Standing, generation: u64) -> Option<Mark> {
        let heard = Mark { standing: Some(standing), ..self };
        let superseded = match standing {
            Standing::Disputed => return Some(heard),
            other => other == Standing::Superseded,
        };
        let is_same = (generation, superseded) == (self.generation, self.superseded);
        (is_same || generation > self.generation).then_some(Mark {
            generation,
            superseded,
            ..heard
        })
    }
}

impl Volumes {
    /// The mark of a volume; an empty one if there is no such volume.
    pub fn mark(&self, name: &str) -> Mark {
        self.known(name).map(|volume| *volume.mark.lock()).unwrap_or_default()
    }

    /// Records what the managers say of a volume, also through a power cut.
    ///
    /// # Errors
    /// If the copy knows of a later generation, or the disk fails.
    pub fn set_mark(
        &self,
        name: &str,
        standing: Standing,
        generation: u64,
    ) -> Result<(), VolumeError> {
        self.edit_mark(name, |mark, directory| {
            let newer = || refusal(name, "this node's copy is newer than the cluster's state");
            let mut next = mark.after(standing, generation).ok_or_else(newer)?;
            if next.generation > mark.generation {
                if standing == Standing::Current && next.copied.take().is_some() {
                    remove_note(directory)?;
                }
                if next.has_moved() {
                    Sequence::outdate(directory)?;
                }
                next.write(directory)?;
            }
            Ok(next)
        })
    }

    /// For new content, to which the former mark does not apply.
    pub(crate) fn replace_mark(&self, name: &str, mark: Mark) -> Result<(), VolumeError> {
        self.edit_mark(name, |_, directory| mark.write(directory).map(|()| mark))
    }

    /// Forgets what only the last leader has said: the next one may have an earlier state.
    pub fn forget_standings(&self) {
        self.shared.table.lock().values().for_each(|volume| volume.mark.lock().standing = None);
        self.shared.changes.send_modify(|n| *n += 1);
    }

    /// Notes that another node has the same content, so that a later move here may replace it. A
    /// note that is lost only leaves one copy more.
    pub fn note_handover(&self, name: &str) {
        let Some(volume) = self.known(name) else { return };
        let state = volume.state.lock();
        if state.mounted_for.is_empty() {
            drop(self.edit_mark(name, |mark, directory| {
                fs::File::create(directory.join(COPIED)).at("write into", directory)?;
                Ok(Mark { copied: time_of_copy(directory), ..mark })
            }));
        }
    }

    /// The content is about to change.
    pub(crate) fn forget_handover(&self, name: &str) -> Result<(), VolumeError> {
        self.edit_mark(name, |mut mark, directory| {
            if mark.copied.take().is_none() {
                return Ok(mark);
            }
            // The note is all that tells of a move by an earlier version. An operator who looks into
            // the copy with a container has not chosen it.
            if mark.standing == Some(Standing::Disputed) && mark.generation <= FIRST {
                (mark.generation, mark.superseded) = (FIRST, true);
                mark.write(directory)?;
            }
            remove_note(directory).map(|()| mark)
        })
    }

    fn edit_mark(
        &self,
        name: &str,
        edit: impl FnOnce(Mark, &Path) -> Result<Mark, VolumeError>,
    ) -> Result<(), VolumeError> {
        let Some(volume) = self.known(name) else { return Ok(()) };
        let _marking = volume.marking.lock();
        let before = *volume.mark.lock();
        let after = edit(before, &self.directory(name))?;
        if after != before {
            *volume.mark.lock() = after;
            self.shared.changes.send_modify(|n| *n += 1);
        }
        Ok(())
    }
}

fn time_of_copy(directory: &Path) -> Option<u64> {
    let time = fs::metadata(directory.join(COPIED)).and_then(|note| note.modified()).ok()?;
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis().try_into().ok()
}

fn remove_note(directory: &Path) -> Result<(), VolumeError> {
    let note = directory.join(COPIED);
    match fs::remove_file(&note) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error).at("delete", &note),
        _ => sync_directory(directory),
    }
}

#[cfg(test)]
mod tests {
    use super::{Standing::*, *};
    use crate::{NewVolume, PluginDirectories, VolumesConfig};

    fn open(root: &Path) -> Volumes {
        let plugins = PluginDirectories::only(Vec::new());
        let volumes = Volumes::open(VolumesConfig { root: root.to_owned(), plugins }).unwrap();
        volumes.create(NewVolume { name: "db".to_owned(), ..NewVolume::default() }).unwrap();
        volumes
    }

    #[test]
    fn only_a_later_generation_makes_a_superseded_copy_current() {
        let home = tempfile::tempdir().unwrap();
        open(home.path()).set_mark("db", Superseded, 2).unwrap();
        let volumes = open(home.path());
        volumes.mount("db", "look", None).unwrap();
        assert!((0..=2).all(|earlier| volumes.set_mark("db", Current, earlier).is_err()));
        volumes.set_mark("db", Current, 3).unwrap();
        assert!((0..=3).all(|earlier| volumes.set_mark("db", Superseded, earlier).is_err()));
        assert!(open(home.path()).mark("db").is_current());
        fs::write(home.path().join("db").join(GENERATION), "{").unwrap();
        assert!(open(home.path()).mark("db").superseded);
    }

    #[test]
    fn a_prune_takes_a_moved_copy_only_if_the_present_leader_knows_of_it() {
        let home = tempfile::tempdir().unwrap();
        let volumes = open(home.path());
        let pruned = || volumes.prune(|_| true).unwrap().removed.len();
        volumes.set_mark("db", Disputed, 1).unwrap();
        assert_eq!(pruned(), 0);
        volumes.set_mark("db", Current, 2).unwrap();
        volumes.forget_standings();
        assert_eq!(pruned(), 0);
        volumes.set_mark("db", Current, 2).unwrap();
        assert_eq!(pruned(), 1);
    }

    #[test]
    fn a_move_replaces_no_newer_copy_and_its_own_is_not_current_yet() {
        let home = tempfile::tempdir().unwrap();
        let volumes = open(home.path());
        let arrive = |name, generation| {
            let mut incoming = volumes.incoming(name, Default::default()).unwrap();
            volumes.install(&mut incoming, Some(generation))
        };
        volumes.set_mark("db", Current, 2).unwrap();
        assert!(arrive("db", 1).is_err() && arrive("db", 2).is_err());
        for name in ["db", "new"] {
            arrive(name, 3).unwrap();
            assert!(volumes.mark(name).superseded && open(home.path()).mark(name).superseded);
        }
    }

    #[test]
    fn a_look_into_a_disputed_copy_of_an_earlier_version_does_not_choose_it() {
        let home = tempfile::tempdir().unwrap();
        open(home.path()).note_handover("db");
        let volumes = open(home.path());
        volumes.set_mark("db", Disputed, 1).unwrap();
        volumes.mount("db", "look", None).unwrap();
        assert!(open(home.path()).mark("db").superseded);
    }
}

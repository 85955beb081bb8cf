//! Copies all parts of a task's data as they are at one moment.
use super::{BackupError, Frozen, host_path::HostPath};
use crate::writers::writers;
use shoal_containers::{ContainerInfo, Runtime};
use shoal_mirror::{Digests, Pass, Receiver, Sender, check_room, disk_usage};
use shoal_model::{
    backups::{Captured, Place},
    data::anonymous_name,
};
use shoal_volumes::{Incoming, Usage, VolumeError};
use std::{io, path::Path, sync::Arc};

/// One part of a set.
pub struct Capture {
    /// What the leader is told.
    pub report: Captured,
    /// The copy, unless the report has an error.
    pub copy: Option<Incoming>,
}

/// What is copied.
#[derive(Clone)]
pub(super) enum Original {
    Volume(String),
    HostPath(Arc<HostPath>),
}

impl Original {
    pub(super) fn writers(&self, runtime: &Runtime) -> Vec<ContainerInfo> {
        match self {
            Original::Volume(name) => writers(runtime, name),
            Original::HostPath(path) => path.writers(runtime),
        }
    }

    pub(super) fn usage(&self, runtime: &Runtime) -> Option<Usage> {
        match self {
            Original::Volume(name) => runtime.volumes().usage(name),
            Original::HostPath(_) => None,
        }
    }
}

/// A copy that follows its original until the writers are frozen.
pub(super) struct Draft {
    pub(super) original: Original,
    pub(super) copy: Incoming,
    /// A single file has none.
    mirror: Option<Mirror>,
}

struct Mirror {
    sender: Sender,
    receiver: Receiver,
}

impl Draft {
    /// Makes the first pass.
    pub(super) fn begin(runtime: &Runtime, place: &Place) -> Result<Draft, BackupError> {
        let copy = runtime.volumes().temporary("backup")?;
        let original = find(runtime, place, &copy.data())?;
        let source = match &original {
            Original::Volume(name) => runtime.volumes().content(name)?,
            Original::HostPath(path) => path.pinned(),
        };
        let size = match &original {
            Original::Volume(_) => disk_usage(&source)?,
            Original::HostPath(path) => path.size()?,
        };
        check_room(&copy.data(), size)?;
        let mut draft = Draft { original, copy, mirror: None };
        if source.is_dir() {
            let digests = Digests::for_size(size);
            let receiver = Receiver::new(&draft.copy.data(), digests.clone())?;
            draft.mirror = Some(Mirror { sender: Sender::new(&source, digests), receiver });
        }
        draft.pass(Pass::Live)?;
        Ok(draft)
    }

    pub(super) fn is_single_file(&self) -> bool {
        self.mirror.is_none()
    }

    fn pass(&mut self, pass: Pass) -> io::Result<()> {
        match (&mut self.mirror, &self.original) {
            (Some(Mirror { sender, receiver }), _) => {
                sender.pass(pass, &mut |batch| receiver.apply(&batch).map(drop))
            }
            (None, Original::HostPath(path)) if pass == Pass::Last => {
                path.copy_to(&self.copy.data())
            }
            (None, _) => Ok(()),
        }
    }

    /// Makes the copies exact, while the writers of all of them are frozen.
    pub(super) fn finish(runtime: &Runtime, all: &mut [&mut Draft]) -> Result<(), BackupError> {
        // This catches up with what was written during the long first passes.
        all.iter_mut().try_for_each(|draft| draft.pass(Pass::Live))?;
        let frozen = all.iter().map(|draft| Frozen::new(runtime, draft.original.clone()));
        let frozen = frozen.collect::<Result<Vec<_>, _>>()?;
        all.iter_mut().try_for_each(|draft| draft.pass(Pass::Last))?;
        frozen.iter().try_for_each(Frozen::check)
    }

    fn into_capture(
        self,
        runtime: &Runtime,
        sequence: Option<i64>,
    ) -> Result<Capture, BackupError> {
        let outside = match &self.original {
            Original::Volume(_) => Vec::new(),
            Original::HostPath(path) => path.outside(runtime),
        };
        let size = disk_usage(&self.copy.data())?;
        Ok(Capture {
            report: Captured {
                is_empty: size == 0,
                outside,
                sequence,
                size,
                ..Captured::default()
            },
            copy: Some(self.copy),
        })
    }
}

fn find(runtime: &Runtime, place: &Place, copy: &Path) -> Result<Original, BackupError> {
    Ok(match place {
        Place::Volume(name) => Original::Volume(name.clone()),
        Place::HostPath { path, .. } => {
            Original::HostPath(Arc::new(HostPath::open(Path::new(path), copy)?))
        }
        Place::Anonymous { container: None, prefix, target } => {
            Original::Volume(anonymous_name(prefix, Path::new(target)))
        }
        Place::Anonymous { container: Some(id), target, .. } => {
            let mut mounts = runtime.inspect(id)?.mounts.into_iter();
            let mount = mounts.find(|mount| mount.destination == Path::new(target));
            Original::Volume(mount.ok_or(BackupError::Disturbed)?.name)
        }
    })
}

/// A host path may be far larger than the volumes' disk, an unused anonymous volume may have been
/// pruned, and a volume with a device can never be copied. None must prevent the backup of the database beside it.
fn fails_alone(place: &Place, error: &BackupError) -> bool {
    matches!(place, Place::HostPath { .. } | Place::Anonymous { container: None, .. })
        || matches!(error, BackupError::Volume(VolumeError::Invalid { .. }))
}

/// Copies the parts to the volumes' disk, in their order. The set gets a sequence number above
/// `known`. Blocks.
///
/// # Errors
/// If a volume cannot be copied, or the copies are not of one moment.
pub fn capture(
    runtime: &Runtime,
    places: &[Place],
    known: i64,
) -> Result<Vec<Capture>, BackupError> {
    let mut drafts = Vec::new();
    for place in places {
        match Draft::begin(runtime, place) {
            Err(error) if !fails_alone(place, &error) => return Err(error),
            draft => drafts.push(draft),
        }
    }
    Draft::finish(runtime, &mut Vec::from_iter(drafts.iter_mut().flatten()))?;
    let names = Vec::from_iter(drafts.iter().flatten().filter_map(|draft| match &draft.original {
        Original::Volume(name) => Some(name.clone()),
        Original::HostPath(_) => None,
    }));
    let sequence = runtime.volumes().next_sequence(&names, known)?;
    let captures = drafts.into_iter().map(|draft| match draft {
        Ok(draft) => draft.into_capture(runtime, Some(sequence)),
        Err(error) => {
            tracing::debug!(%error, "leaving a part out of a backup");
            let report = Captured { error: Some(error.to_string()), ..Captured::default() };
            Ok(Capture { report, copy: None })
        }
    });
    captures.collect()
}

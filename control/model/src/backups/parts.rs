//! The parts of a task's data, and what the leader and a node exchange to save and restore them.
use serde::{Deserialize, Serialize};
use std::fmt;

/// The number of anonymous volumes that a node reports for a container.
pub const MAX_ANONYMOUS_VOLUMES: usize = 32;
/// A longer path of an anonymous volume is cut to this many characters, and is not backed up.
pub const MAX_ANONYMOUS_PATH: usize = 200;

/// What a series saves. Its text is the part of the series' name before the `@`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Part<'a> {
    /// `NAME`: a named volume.
    Volume(&'a str),
    /// `/PATH`: the source of a bind mount.
    HostPath(&'a str),
    /// `SERVICE.SLOT:/PATH`: an anonymous volume, whose own name changes with its task or service.
    Anonymous {
        /// Name of the service.
        service: &'a str,
        /// Slot of the task.
        slot: u64,
        /// Path in the container.
        target: &'a str,
    },
}

impl<'a> Part<'a> {
    /// The part of a series, or the part with this text if that has no `@`.
    pub fn of(series: &'a str) -> Part<'a> {
        let (name, _) = super::volume_and_service(series);
        if crate::data::DataId::parse(name).host_path().is_some() {
            return Part::HostPath(name);
        }
        let anonymous = name.split_once(':').and_then(|(task, target)| {
            let (service, slot) = task.rsplit_once('.')?;
            Some(Part::Anonymous { service, slot: slot.parse().ok()?, target })
        });
        anonymous.unwrap_or(Part::Volume(name))
    }

    /// Whether it is a named volume.
    pub fn is_volume(self) -> bool {
        matches!(self, Part::Volume(_))
    }
}

impl fmt::Display for Part<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Part::Volume(name) | Part::HostPath(name) => f.write_str(name),
            Part::Anonymous { service, slot, target } => write!(f, "{service}.{slot}:{target}"),
        }
    }
}

/// Where a node finds a part.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all_fields = "PascalCase")]
pub enum Place {
    /// A named volume.
    Volume(String),
    /// A directory or file of the host.
    HostPath {
        /// The source of the bind mount.
        path: String,
        /// The path that keeps the task on its node: the same one, or a parent.
        kept: Option<String>,
    },
    /// An anonymous volume.
    Anonymous {
        /// The running container that has it. Without one, the slot's kept volume is meant.
        container: Option<String>,
        /// See [`crate::data::AnonymousOwner::slot_prefix`].
        prefix: String,
        /// Path in the container.
        target: String,
    },
}

/// A node's result for one part of a set that it was asked to copy.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Captured {
    /// Why there is no copy.
    pub error: Option<String>,
    /// Whether no file has any content.
    pub is_empty: bool,
    /// Bind mounts below the part that symbolic links lead out of it.
    pub outside: Vec<String>,
    /// The set's [sequence number](super::SEQUENCE). `None` from 0.5.0.
    pub sequence: Option<i64>,
    /// Disk space of the copy, bytes.
    pub size: u64,
    /// Whether the node keeps the set through an outage. Only 0.7.0 leaders read it.
    pub is_resumable: bool,
}

/// A node's result for one part that it has restored.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Installed {
    /// The volume with the former content, if there was any.
    pub replaced: Option<String>,
    /// The name that the node reports among its volumes from now on.
    pub reported: Option<String>,
}

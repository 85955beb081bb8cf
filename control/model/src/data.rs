//! The identity of stored data, and what the cluster can do with each kind.
//!
//! An id is stored and sent as one name, from which its kind can be read:
//!
//! | kind | name |
//! |---|---|
//! | named volume | `shop_db` |
//! | host path | `/srv/shop/data` |
//! | kept anonymous volume | `anonymous.OWNER.SLOT.DIGEST`, or `anonymous.OWNER.all` for all of an owner's |
//! | writable project files | `shop_project-path.data` |
mod anonymous;
mod conversion;
mod naming;
pub mod project_files;
mod rules;
mod storage;
#[cfg(test)]
mod tests;

pub use anonymous::{
    AnonymousOwner, FORMER_OWNERS, FormerOwner, LAST_SLOTS, SlotNodes, anonymous_name,
};
pub use conversion::{CONVERSIONS, Conversion, ConversionStep, ConvertRequest, Converted};
pub use naming::Naming;
pub use rules::{CopyPlace, Danger, DangerKind, Deletion, DeletionRequest, Kept};
pub use storage::StorageKind;

use crate::{
    binds,
    docker::{Mount, MountType},
};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::{borrow::Borrow, cmp::Ordering, fmt};

/// The id of a node.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeId(pub String);

/// A piece of stored data. Ids compare and sort as their names. Create them with [`DataId::parse`]
/// or [`DataId::of_mount`], so that the variant matches the name.
#[derive(Clone, Debug)]
pub enum DataId {
    /// A named volume.
    Volume(String),
    /// A directory or file of a host.
    HostPath(String),
    /// An anonymous volume that passes from task to task, or all of one [`AnonymousOwner`].
    Anonymous(String),
    /// The volume for a writable path of a project that is not on a node.
    ProjectFiles(String),
}

/// What the cluster can do with a kind of data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Abilities {
    /// Shoal can copy it to another node: for a move, a standby, or from an archive.
    pub can_be_copied: bool,
    /// Its copies have generations, so nodes can tell an old copy from the current one.
    pub has_generations: bool,
    /// Its name means the same data on every node. Unrelated services often use one host path, such
    /// as `/data`, on different nodes.
    pub has_cluster_wide_name: bool,
    /// Shoal creates and removes it, so nodes report every copy, and a task can start with an empty one.
    pub is_managed: bool,
}

impl Abilities {
    const OF_VOLUMES: Abilities = Abilities {
        can_be_copied: true,
        has_generations: true,
        has_cluster_wide_name: true,
        is_managed: true,
    };
    const OF_HOST_PATHS: Abilities = Abilities {
        can_be_copied: false,
        has_generations: false,
        has_cluster_wide_name: false,
        is_managed: false,
    };
}

impl DataId {
    /// The id with this name. Any name of no other kind is a volume's.
    pub fn parse(name: &str) -> DataId {
        DataId::from(name.to_owned())
    }

    /// The data that a mount names, with templates unexpanded. `None` for a tmpfs or an image, and
    /// for an anonymous volume, whose id comes from its [`AnonymousOwner`].
    pub fn of_mount(mount: &Mount) -> Option<DataId> {
        let source = mount.source.as_deref().filter(|source| !source.is_empty())?;
        match mount.typ {
            Some(MountType::BIND) if source.starts_with('/') => {
                Some(DataId::HostPath(shoal_common::clean_path(source)))
            }
            // Earlier versions stored a mount without a type as a volume.
            Some(MountType::VOLUME) | None => Some(DataId::parse(source)),
            Some(_) => None,
        }
    }

    /// Its name.
    pub fn as_str(&self) -> &str {
        match self {
            DataId::Volume(name)
            | DataId::HostPath(name)
            | DataId::Anonymous(name)
            | DataId::ProjectFiles(name) => name,
        }
    }

    /// Whether its name has a template that is not expanded.
    pub fn is_template(&self) -> bool {
        self.as_str().contains("{{")
    }

    /// The path, if it is a host path.
    pub fn host_path(&self) -> Option<&str> {
        match self {
            DataId::HostPath(path) => Some(path),
            _ => None,
        }
    }

    /// Whether the other is the same data, or a part of it.
    pub fn contains(&self, other: &DataId) -> bool {
        match (self, other) {
            (DataId::HostPath(outer), DataId::HostPath(inner)) => binds::is_within(inner, outer),
            (DataId::Anonymous(_), DataId::Anonymous(_)) if self != other => {
                AnonymousOwner::of_data(other).is_some_and(|owner| owner.all() == *self)
            }
            _ => self == other,
        }
    }

    /// Whether a write to one can change the other, if both are on one node.
    pub fn overlaps(&self, other: &DataId) -> bool {
        self.contains(other) || other.contains(self)
    }

    /// What the cluster can do with it.
    pub fn abilities(&self) -> Abilities {
        match self {
            DataId::Volume(_) | DataId::ProjectFiles(_) | DataId::Anonymous(_) => {
                Abilities::OF_VOLUMES
            }
            DataId::HostPath(_) => Abilities::OF_HOST_PATHS,
        }
    }

    /// The directory in it that containers mount. A project's volume keeps its records beside that.
    pub fn content_directory(&self) -> &'static str {
        if matches!(self, DataId::ProjectFiles(_)) { "content" } else { "" }
    }

    /// Its name as one word of a shell command.
    pub fn quoted(&self) -> String {
        let name = self.as_str();
        if name.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c)) {
            name.to_owned()
        } else {
            format!("'{}'", name.replace('\'', r"'\''"))
        }
    }

    /// The command that copies it into a volume, and gives that volume to its services.
    pub fn convert_command(&self, volume: &str) -> String {
        format!("shoal volume convert {} {volume}", self.quoted())
    }
}

impl From<String> for DataId {
    fn from(name: String) -> DataId {
        if name.starts_with('/') {
            DataId::HostPath(name)
        } else if anonymous::owner_in(&name).is_some() {
            DataId::Anonymous(name)
        } else if project_files::is_name(&name) {
            DataId::ProjectFiles(name)
        } else {
            DataId::Volume(name)
        }
    }
}

impl From<DataId> for String {
    fn from(data: DataId) -> String {
        data.as_str().to_owned()
    }
}

/// Nodes and stored records list data by name.
impl std::ops::Deref for DataId {
    type Target = str;

    fn deref(&self) -> &str {
        self.as_str()
    }
}

impl Borrow<str> for DataId {
    fn borrow(&self) -> &str {
        self.as_str()
    }
}

impl PartialEq for DataId {
    fn eq(&self, other: &DataId) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for DataId {}

impl PartialOrd for DataId {
    fn partial_cmp(&self, other: &DataId) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for DataId {
    fn cmp(&self, other: &DataId) -> Ordering {
        self.as_str().cmp(other.as_str())
    }
}

impl fmt::Display for DataId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl Serialize for DataId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for DataId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<DataId, D::Error> {
        String::deserialize(deserializer).map(DataId::from)
    }
}

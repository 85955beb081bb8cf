//! Which node has the current copy of a local volume.
use crate::{data::DataId, objects::Node};
use serde::{Deserialize, Serialize};
pub use shoal_labels::DISPOSABLE as DISPOSABLE_LABEL;

/// Maximum number of volumes in a node's description. With the longest names they have 1 MiB, and
/// the managers accept 2.9 MiB for a change of a node.
pub const MAX_REPORTED_VOLUMES: usize = 4_096;

/// Says that a node has the current copy of a volume that a service writes. Lists of claims are
/// sorted, and have one for each volume and service.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct VolumeClaim {
    /// Name of the volume.
    pub volume: String,
    /// Name of the service, so that the claim outlasts its removal. Empty if an operator chose the
    /// copy before any service used it.
    pub service: String,
    /// Version of the state when it was made. Of two claims the newer one counts.
    pub since: u64,
    /// Whether the node has had the volume. Before that it is expected to make an empty one.
    pub seen: bool,
    /// Host name of the node, once that was removed from the cluster.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub removed_node: String,
    /// It rises with each move or choice, and the copies keep it on their disks. 0 before the first.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub generation: u64,
}

/// What a node reports of its copy of a volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CopyMark {
    /// The highest generation that it was told; 0 for none.
    #[serde(skip_serializing_if = "is_zero")]
    pub generation: u64,
    /// Whether that generation is another node's.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub superseded: bool,
    /// When a move has read or written it, if no container has had it since: ms since the epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copied: Option<u64>,
    /// What it was told in the node's present session.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub standing: Option<CopyStanding>,
}

/// What the managers take a copy for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CopyStanding {
    /// Tasks use it.
    Current,
    /// Tasks use another one.
    Superseded,
    /// They cannot tell, and an operator has to choose.
    Disputed,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl VolumeClaim {
    /// What is claimed.
    pub fn data(&self) -> DataId {
        DataId::parse(&self.volume)
    }

    /// The claims on one volume in a sorted list.
    pub fn on<'a>(claims: &'a [VolumeClaim], volume: &str) -> &'a [VolumeClaim] {
        let rest = &claims[claims.partition_point(|claim| claim.volume.as_str() < volume)..];
        &rest[..rest.partition_point(|claim| claim.volume == volume)]
    }
}

impl Node {
    /// Whether the node has a volume of this name whose content is there alone, and is to be kept.
    pub fn has_volume(&self, name: &str) -> bool {
        let lists = |names: &[String]| names.binary_search_by(|n| n.as_str().cmp(name)).is_ok();
        self.description
            .as_ref()
            .is_some_and(|d| lists(&d.volumes) && !lists(&d.disposable_volumes))
    }

    /// Whether its copies have marks. A description that was stored before 0.4.0 has none.
    pub fn knows_marks(&self) -> bool {
        self.description.as_ref().is_some_and(|said| said.volume_marks.is_some())
    }

    /// The mark of its copy of a volume; an empty one if it reports none.
    pub fn mark_of(&self, name: &str) -> CopyMark {
        let mark = self.description.as_ref().and_then(|said| {
            let at = said.volumes.binary_search_by(|n| n.as_str().cmp(name)).ok()?;
            said.volume_marks.as_ref()?.get(at)
        });
        mark.copied().unwrap_or_default()
    }

    /// The lost volumes for which a task waits on this node.
    pub fn volumes_awaited_by(&self, task: &str) -> &[String] {
        let awaited = self.description.as_ref().and_then(|said| said.awaited_volumes.get(task));
        awaited.map_or(&[], Vec::as_slice)
    }

    /// Whether the node has volumes that it does not report.
    pub fn has_unreported_volumes(&self) -> bool {
        self.description.as_ref().is_some_and(|d| d.volumes.len() >= MAX_REPORTED_VOLUMES)
    }
}

/// The current copy of a volume, as the API shows it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct CurrentVolume {
    /// Name of the volume.
    pub name: String,
    /// Host name of its node.
    pub node: String,
    /// Id of the node; empty if that was removed.
    #[serde(rename = "NodeID")]
    pub node_id: String,
    /// The existing services that write it.
    pub services: Vec<String>,
    /// Host names of the nodes with a volume of this name that is not current.
    pub old_copies: Vec<String>,
}

/// One node's copy of a named local volume, as the API shows it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct VolumeCopy {
    /// Name of the volume.
    pub name: String,
    /// Host name of the node.
    pub node: String,
    /// Id of the node.
    #[serde(rename = "NodeID")]
    pub node_id: String,
    /// `current`, `old`, `disputed`, or `local` if each node has one of its own.
    pub state: String,
    /// The services that use this copy.
    pub services: Vec<String>,
    /// Whether the volume has a standby or backups, also from a removed service.
    pub protected: bool,
    /// Host name of the node that it is moving to.
    pub moving_to: Option<String>,
    /// Bytes of its files, if the node was asked and has answered.
    pub size: Option<u64>,
    /// When its content was made on the node, moved there or restored: RFC 3339, known like the size.
    pub created_at: Option<String>,
    /// The latest time of modification among its files, which moves and backups keep.
    pub written_at: Option<String>,
}

//! The planner's view of the files on the client's machine.
use crate::NodeId;
use shoal_files::{MergeSummary, PathKind, PathReport};
use shoal_model::binds::FilesImage;
use std::error::Error;

/// The files on the client's machine.
pub trait Project {
    /// What is at a path.
    fn kind(&self, path: &str) -> PathKind;

    /// Reads a path for sending; a missing one is an empty directory. No link may lead out of
    /// `boundary`.
    fn pack(&mut self, path: &str, boundary: &str) -> Result<Packed, Box<dyn Error>>;

    /// Describes a path as a node would.
    fn report(&self, path: &str) -> PathReport {
        PathReport { kind: self.kind(path), ..PathReport::default() }
    }

    /// How a path differs from the cluster's version of it.
    fn compare(&mut self, _comparison: &Comparison) -> Result<MergeSummary, NotCompared> {
        Err(NotCompared::Unreachable("the cluster was not asked".to_owned()))
    }

    /// Whether Git ignores some of the files that a packed path lacks, and none that it has.
    fn is_fresh_checkout(&self, _path: &str, _lacking: &[String]) -> bool {
        false
    }
}

/// Files that are ready to be sent.
#[derive(Clone, Debug)]
pub struct Packed {
    /// Their image.
    pub image: FilesImage,
    /// Their number and size, in words.
    pub amount: String,
    /// Whether the cluster lacks them.
    pub is_new: bool,
}

/// A local path, and what it is compared with.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Comparison {
    /// The path on the client's machine.
    pub source: String,
    /// The cluster's version.
    pub counterpart: Counterpart,
}

/// Where the cluster has its version of a project path.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Counterpart {
    /// In this volume on this node.
    Volume(String, NodeId),
    /// At this path of this node.
    HostPath(String, NodeId),
    /// In a read-only image.
    Image(FilesImage),
}

/// Why a comparison has no result.
#[derive(Clone, Debug, thiserror::Error)]
pub enum NotCompared {
    /// The node is down or does not respond.
    #[error("{0}")]
    Unreachable(String),
    /// Any other error.
    #[error("{0}")]
    Failed(String),
}

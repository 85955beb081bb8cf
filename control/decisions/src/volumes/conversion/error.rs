//! Why a conversion is rejected.
use shoal_model::RecordError;

/// Why a step of a conversion is not possible. Nodes are named by their host names.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ConvertError {
    /// The target is the source, or is not a named volume.
    #[error("specify another name for the volume")]
    Name,
    /// The source belongs to the operating system.
    #[error("it is a system path")]
    SystemPath,
    /// No claim, task or report shows where this host path is.
    #[error("no service has used that path: check it, or specify its node with --node")]
    UnknownPath,
    /// The node that was asked for, or every node, lacks the current copy.
    #[error("no current copy of it was found: see `shoal volume ls --cluster`")]
    NoCopy,
    /// These nodes have data with the source's name.
    #[error("it is on {0}: choose one with --node")]
    SeveralNodes(String),
    /// The source stands for these anonymous volumes.
    #[error("specify one of these volumes: {0}")]
    SeveralVolumes(String),
    /// No task of this service shows where the anonymous volume is mounted.
    #[error("no task of {0} shows where it is mounted: start the service first")]
    UnknownTarget(String),
    /// This node has the source, and cannot copy it now.
    #[error("it is on {0}, which is not ready")]
    NotReady(String),
    /// A move would change the current copy.
    #[error("it is being moved: wait until the move ends")]
    Moving,
    /// The cluster cannot tell which copy of the source is current.
    #[error("{0}")]
    Disputed(String),
    /// This command has not finished with the same data.
    #[error("another conversion is not finished: repeat `{0}` first")]
    Unfinished(String),
    /// This service has a task with the target.
    #[error(
        "{0} already uses that volume: choose another name, or run `shoal service scale {0}=0` first"
    )]
    VolumeInUse(String),
    /// This node has the target's current copy.
    #[error("{0} already has that volume: choose another name, or remove the volume there")]
    VolumeElsewhere(String),
    /// This service would get empty volumes on other nodes.
    #[error("tasks of {0} on other nodes would get empty volumes: run it with one replica first")]
    Spread(String),
    /// This service's mount stands for other data, too.
    #[error("{0} mounts it through a template: remove the service first")]
    Template(String),
    /// The copy may lack a task's writes.
    #[error("a task has used it during the copy: try again")]
    Disturbed,
    /// The stored conversion is not this attempt.
    #[error("another request has taken the conversion over")]
    Superseded,
    /// This node has no room for another claim.
    #[error("{0} has too many volumes")]
    Full(String),
    /// The conversion cannot be read or stored.
    #[error(transparent)]
    Record(#[from] RecordError),
}

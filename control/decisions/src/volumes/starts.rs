//! Whether a node may start a task on its volumes now.
//!
//! The managers cannot see to that. They wait only a limited time for a predecessor, and not for
//! tasks that they have given up or removed. And their state may have been turned back.
use super::mounts::mounts_volumes;
use shoal_model::{
    AssignedTask,
    bugs::{self, Bug},
    data::DataId,
};
use std::fmt;

/// The container of a task that is to stop, which runs or is being started.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Leaver {
    /// Name of the container.
    pub name: String,
    /// If not, its start is under way, and cannot be called off.
    pub runs: bool,
    /// The data that it mounts for writing.
    pub volumes: Vec<DataId>,
}

impl Leaver {
    /// Whether it can change this data.
    pub fn writes(&self, data: &DataId) -> bool {
        self.volumes.iter().any(|written| written.overlaps(data))
    }

    /// Whether a task that writes this data has to wait for it, although the task owns none of it.
    /// Services that still exist may share data on purpose, but never an anonymous volume.
    pub fn precedes(&self, written: &[DataId], is_service_removed: bool) -> bool {
        let mut shared = written.iter().filter(|data| self.writes(data));
        shared.any(|data| is_service_removed || matches!(data, DataId::Anonymous(_)))
    }
}

/// Why a task does not start yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Obstacle<'a> {
    /// Only its service tells which volumes are its own. The order to stop follows.
    ServiceRemoved,
    /// This container has one of its own volumes.
    Writer(&'a Leaver),
    /// Another node has a later generation of this volume.
    Superseded(&'a str),
    /// The standby of this volume may be taking over.
    Lease(&'a str),
}

/// What the task has to wait for. After each wait all has to be checked again.
pub fn obstacle<'a>(
    assigned: &'a AssignedTask,
    leavers: &'a [Leaver],
    is_superseded: impl Fn(&str) -> bool,
) -> Option<Obstacle<'a>> {
    if assigned.service_removed
        && mounts_volumes(&assigned.task.spec)
        && !bugs::active(Bug::StartWithoutService)
    {
        return Some(Obstacle::ServiceRemoved);
    }
    let own = &assigned.own_volumes;
    let writer = leavers.iter().find(|other| {
        let bug = if other.runs { Bug::StartBesideWriter } else { Bug::OverlookStartingWriter };
        own.iter().any(|name| other.writes(&DataId::parse(name))) && !bugs::active(bug)
    });
    let superseded = own.iter().find(|name| is_superseded(name) && !bugs::active(Bug::IgnoreMarks));
    writer.map(Obstacle::Writer).or(superseded.map(|name| Obstacle::Superseded(name)))
}

impl fmt::Display for Obstacle<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::ServiceRemoved => f.write_str("its service is removed"),
            Obstacle::Writer(other) => {
                write!(f, "waiting until {} has left its volume", other.name)
            }
            Obstacle::Lease(name) => {
                write!(f, "waiting until the leader or the standby grants a lease on {name}")
            }
            Obstacle::Superseded(name) => write!(
                f,
                "waiting until this node's copy of {name} is the current one; the leader has to \
                 reach the node's control port to say so"
            ),
        }
    }
}

//! Local volumes, in the seeds that have them.
//!
//! | module | content |
//! |---|---|
//! | `disks` | the copies on each host, and the start of tasks on them |
//! | `transfers` | what nodes do on the leader's calls |
//! | `leader` | the loop around the real course of each move, and around the marks |
//! | `operator` | moves, choices, prunes, and backups of the cluster's state |
mod disks;
mod leader;
mod operator;
mod transfers;

pub(crate) use disks::{Marks, VolumeCopy, describe, volume_of};
pub(crate) use leader::Movers;

use crate::{invariants::Lineage, world::World};
use shoal_decisions::course::Outcome;
use std::collections::BTreeMap;
use transfers::Call;

/// The volumes. Each belongs to the service of its name.
pub(crate) const NAMES: [&str; 2] = ["rows", "mail"];

/// A host, and one of [`NAMES`].
pub(crate) type Place = (usize, &'static str);

/// What the hosts have of volumes, and the truth about them.
#[derive(Default)]
pub(crate) struct Volumes {
    pub(crate) copies: BTreeMap<Place, VolumeCopy>,
    /// Of the volumes that have had a claim.
    pub(crate) lineages: BTreeMap<&'static str, Lineage>,
    /// The transfer that each target has accepted last.
    turns: BTreeMap<Place, u64>,
    /// Index of the last entry in the operator's backup.
    backup: Option<u64>,
    pub(crate) was_restored: bool,
}

pub(crate) enum VolumeEvent {
    Operator,
    /// The leader looks for moves and due marks.
    Look {
        m: usize,
        leadership: u64,
    },
    Call {
        host: usize,
        call: Call,
    },
    /// The leader learns what has become of a mover's call.
    Answer {
        m: usize,
        mover: u64,
        outcome: Outcome,
    },
}

impl VolumeEvent {
    pub(crate) fn host(&self) -> Option<usize> {
        match self {
            VolumeEvent::Operator => None,
            VolumeEvent::Look { m: host, .. }
            | VolumeEvent::Answer { m: host, .. }
            | VolumeEvent::Call { host, .. } => Some(*host),
        }
    }
}

fn name_of(volume: &str) -> &'static str {
    NAMES.into_iter().find(|name| *name == volume).expect("users make no other volumes")
}

impl World {
    pub(crate) fn handle_volume_event(&mut self, event: VolumeEvent) {
        match event {
            VolumeEvent::Operator => self.operate_volumes(),
            VolumeEvent::Look { m, leadership } => self.look_at_volumes(m, leadership),
            VolumeEvent::Call { host, call } => self.handle_call(host, call),
            VolumeEvent::Answer { m, mover, outcome } => self.mover_answered(m, mover, outcome),
        }
    }

    pub(crate) fn host_of_node(&self, node: &str) -> usize {
        let host = self.agents.iter().position(|agent| agent.node_id == node);
        host.expect("hosts with volumes stay the same nodes")
    }
}

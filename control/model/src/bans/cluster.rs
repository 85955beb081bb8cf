//! The bans in the cluster's state, and what a node lacks of them.
use super::{BanChange, BanList};
use crate::{ClientPrefix, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// Clients in the remembered changes. A node that is further behind gets all bans.
const MAX_RECENT: usize = 65_536;

/// The bans of a cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub struct ClusterBans {
    list: BanList,
    /// Time of the last change, which names this state of the list. A number would be used again
    /// after a backup is restored.
    stamp: Timestamp,
    /// The clients of the last changes, each with the stamp before its change. Not stored.
    recent: VecDeque<(Timestamp, ClientPrefix)>,
}

/// What brings a node's copy of the bans up to date.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BanUpdate {
    /// Whether the changes replace all that the node has.
    pub whole: bool,
    /// The changes.
    pub changes: Vec<BanChange>,
    /// The stamp of the list afterwards.
    pub stamp: Timestamp,
}

impl ClusterBans {
    /// The stamp of a node that has got no list yet.
    pub const UNKNOWN: Timestamp = Timestamp(-1);

    /// The bans.
    pub fn list(&self) -> &BanList {
        &self.list
    }

    /// Names the present list. It grows with each change.
    pub fn stamp(&self) -> Timestamp {
        self.stamp
    }

    /// Whether there never was a ban.
    pub fn is_unused(&self) -> bool {
        self.stamp == Timestamp::default()
    }

    /// Makes a change, and forgets the bans that have ended. Nodes do the latter by themselves.
    pub fn apply(&mut self, change: &BanChange, now: Timestamp) {
        while self.list.pop_ended(now).is_some() {}
        self.list.apply(change);
        self.recent.extend(change.clients.iter().map(|client| (self.stamp, *client)));
        self.stamp = now.max(Timestamp(self.stamp.0.saturating_add(1)));
        while self.recent.len() > MAX_RECENT {
            // A part of a change is of no use.
            let oldest = self.recent[0].0;
            self.recent.drain(..self.recent.partition_point(|(before, _)| *before == oldest));
        }
    }

    /// What a node lacks whose copy has this stamp. `None` if it lacks nothing.
    pub fn since(&self, known: Timestamp) -> Option<BanUpdate> {
        if known == self.stamp {
            return None;
        }
        let first = self.recent.partition_point(|(before, _)| *before < known);
        let whole = self.recent.get(first).is_none_or(|(before, _)| *before != known);
        let changes = match whole {
            true => self.list.changes(self.list.clients()),
            false => self.list.changes(self.recent.range(first..).map(|(_, client)| *client)),
        };
        Some(BanUpdate { whole, changes, stamp: self.stamp })
    }
}

impl PartialEq for ClusterBans {
    fn eq(&self, other: &ClusterBans) -> bool {
        self.stamp == other.stamp && self.list == other.list
    }
}

#[derive(Serialize, Deserialize)]
struct Stored {
    stamp: Timestamp,
    bans: Vec<BanChange>,
}

impl From<ClusterBans> for Stored {
    fn from(ClusterBans { list, stamp, .. }: ClusterBans) -> Stored {
        Stored { stamp, bans: list.changes(list.clients()) }
    }
}

impl From<Stored> for ClusterBans {
    fn from(Stored { stamp, bans }: Stored) -> ClusterBans {
        let mut list = BanList::default();
        bans.iter().for_each(|change| list.apply(change));
        ClusterBans { list, stamp, recent: VecDeque::new() }
    }
}

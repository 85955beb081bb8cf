//! Standby copies of volumes: what the managers store, and what they exchange with the nodes.
mod labels;

pub use labels::PolicyError;

use crate::{AssignedTask, RecordKind, Timestamp};
use serde::{Deserialize, Serialize};
use shoal_common::transfers::Transferred;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

/// The pairs, by their ids.
pub const PAIRS: RecordKind<Pair> = RecordKind::new("standby-pairs");

/// The pairs that only lease shared storage, by their writers' ids.
pub const STORAGE_LEASES: RecordKind<Pair> = RecordKind::new("storage-leases");

/// Another writer, standby or set of volumes gets another id, so that no round reaches a copy that was
/// made of other data.
pub type PairId = i64;

/// The volumes of a task, the node that writes them, and the node that keeps their copy.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Pair {
    /// Its id.
    pub id: PairId,
    /// Name of the service whose labels ask for it.
    pub service: String,
    /// Names of the volumes, in order.
    pub volumes: Vec<String>,
    /// Id of the node with the current copies.
    pub writer: String,
    /// Id of the other node.
    pub standby: String,
    /// The service's settings.
    pub policy: Policy,
    /// Since when the writer needs a lease. Only a round with the same value proves that it knows so.
    pub lease: Option<Timestamp>,
    /// Set while the standby takes over, and for a day afterwards.
    pub takeover: Option<Takeover>,
    /// Set if the data is on shared storage. The standby then keeps no copy and only grants leases,
    /// and `volumes` has the [names of slots](crate::Task::slot_lease).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared: Option<SharedStorage>,
}

/// What only a pair for shared storage has.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct SharedStorage {
    /// The slots whose need for a lease the writer has saved. Only their tasks are sure to stop.
    pub confirmed: BTreeSet<String>,
}

/// What the labels of a service ask for.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Policy {
    /// Time between two rounds.
    pub interval: Duration,
    /// Longest freeze of the writers in a round.
    pub pause: Duration,
    /// Age of the oldest copy that takes over by itself.
    pub takeover: Option<Duration>,
}

/// A takeover. Nobody grants the writer a lease meanwhile.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Takeover {
    /// It also tells two attempts apart.
    pub began: Timestamp,
    /// Whether an operator has asked for it.
    pub by_hand: bool,
    /// How far it is.
    pub step: Step,
}

/// The steps of a takeover. The writer's return cancels all but the last.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Step {
    /// The standby waits until all leases have ended.
    Fencing,
    /// It turns its copies into volumes, which count as superseded by these generations.
    Installing(BTreeMap<String, u64>),
    /// The claims are the standby's.
    Done {
        /// When they have passed.
        at: Timestamp,
        /// The moment that its copy was of.
        copied: Timestamp,
    },
}

/// A node's part in a pair.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Duty {
    /// The pair.
    pub pair: Pair,
    /// Control address of its other node.
    pub peer: Option<SocketAddr>,
}

/// What a node keeps on its disk.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Duties {
    /// The pairs whose writer it is.
    pub writes: BTreeMap<PairId, Duty>,
    /// The pairs whose standby it is.
    pub keeps: BTreeMap<PairId, Duty>,
    /// The volumes that are written only under a lease.
    pub leased: BTreeSet<String>,
    /// The volumes whose standby has taken over, until their copies here are marked as superseded.
    pub replaced: BTreeSet<String>,
    /// The volumes with a standby or backups, which `volume prune` leaves.
    pub protected: BTreeSet<String>,
    /// For a writer, the highest [sequence number](crate::backups::SEQUENCE) that the leader knows.
    /// `None` from 0.5.0.
    pub sequence: Option<i64>,
}

impl Duties {
    /// The volumes that another node may be writing with its own copy, unless a manager says otherwise.
    pub fn with_standby(&self) -> BTreeSet<String> {
        let copied = self.writes.values().filter(|duty| duty.pair.shared.is_none());
        let written = copied.flat_map(|duty| &duty.pair.volumes);
        written.chain(&self.replaced).cloned().collect()
    }
}

/// The leader's response to a node's last [`Report`], made after it has confirmed its quorum.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Directions {
    /// That report's ticket. The node ignores directions with any other, since they may be late.
    pub ticket: Option<u64>,
    /// Its duties from now on.
    pub duties: Duties,
    /// The volumes whose leases are renewed, from the time of that report.
    pub granted: BTreeSet<String>,
    /// Copies to delete.
    pub discard: Vec<PairId>,
    /// Copies that may be the last ones of their data, and become ordinary volumes.
    pub retire: Vec<PairId>,
    /// Tasks whose images a takeover would need.
    pub tasks: Vec<AssignedTask>,
    /// The volumes to list in [`Report::contents`].
    pub inquired: BTreeSet<String>,
}

/// A node's response to [`Directions`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// A random number.
    pub ticket: u64,
    /// As in its [`Duties`].
    pub leased: BTreeSet<String>,
    /// As in [`Duties::with_standby`].
    pub with_standby: BTreeSet<String>,
    /// Its standby copies, also those of former pairs.
    pub copies: BTreeMap<PairId, StandbyCopy>,
    /// Its pairs for shared storage, each with the same as [`StandbyCopy::fenced`].
    pub shared: BTreeMap<PairId, Option<Timestamp>>,
    /// Why it cannot follow its directions.
    pub error: String,
    /// What it has of each inquired volume.
    pub contents: BTreeMap<String, Option<ContentId>>,
    /// When its daemon started.
    pub started: Timestamp,
    /// The long rounds that it is sending as a writer.
    pub sending: BTreeMap<PairId, Transferred>,
}

/// Identifies the directory with a volume's files. Writes keep it. A restore, a move and a new volume of
/// the same name have another one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ContentId {
    /// The directory's inode number.
    pub inode: u64,
    /// When it was created, since inode numbers are reused.
    pub created: Timestamp,
    /// The last round that the writer has sent, for the first volume of a pair. It goes back if the
    /// writer's disk is rolled back to a snapshot.
    pub sent: Option<Timestamp>,
}

impl ContentId {
    /// Whether both lists name the same directories.
    pub fn are_same(one: &[ContentId], other: &[ContentId]) -> bool {
        let directory = |id: &ContentId| ContentId { sent: None, ..*id };
        one.iter().map(directory).eq(other.iter().map(directory))
    }
}

/// The state of a standby copy.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StandbyCopy {
    /// The last complete round.
    pub round: Option<Round>,
    /// The beginning of the takeover since which all leases have ended.
    pub fenced: Option<Timestamp>,
    /// Whether it has become the node's volumes.
    pub installed: bool,
    /// Why the last round has failed, or the installation.
    pub error: String,
}

/// A complete round.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Round {
    /// It has all that was written before this time.
    pub time: Timestamp,
    /// As in its [`Pair`].
    pub writer: String,
    /// As in its [`Pair`].
    pub volumes: Vec<String>,
    /// The [`Pair::lease`] that all containers with the volumes were subject to.
    pub lease: Option<Timestamp>,
    /// How long they were frozen.
    pub pause: Duration,
    /// Bytes sent.
    pub bytes: u64,
    /// What was copied, for each volume. Empty if one of the two nodes had 0.4.0.
    pub contents: Vec<ContentId>,
    /// Disk space of each volume, bytes. Empty in the same case.
    pub sizes: Vec<u64>,
    /// Its [sequence number](crate::backups::SEQUENCE). `None` if one of the two nodes or the leader
    /// had 0.5.0.
    pub sequence: Option<i64>,
}

/// A user's call. The response is the JSON of all [`StandbyStatus`].
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StandbyCall {
    /// Changes nothing.
    List,
    /// Begins the takeover of this volume.
    TakeOver(String),
    /// Responds with the [`CopyList`](crate::copies::CopyList) of this volume, or of all, instead.
    Copies(Option<String>),
    /// Ends the protection that this volume has kept from a former service.
    Unprotect(String),
}

/// A pair, as the API shows it.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct StandbyStatus {
    /// Id of the pair.
    #[serde(rename = "ID")]
    pub id: String,
    /// Names of the volumes.
    pub volumes: Vec<String>,
    /// Host name of the writer; empty if it was removed.
    pub node: String,
    /// Host name of the standby.
    pub standby: String,
    /// `copying`, `writer-away`, `fencing`, `installing` or `taken-over`.
    pub state: String,
    /// The moment that the copy is of. `None` before the first round, and while the standby is away.
    #[serde(rename = "CopiedNano")]
    pub copied: Option<Timestamp>,
    /// Seconds since then.
    pub age: Option<u64>,
    /// Since when the writer is down.
    #[serde(rename = "DownSinceNano")]
    pub down_since: Option<Timestamp>,
    /// Whether the writer stops by itself before a takeover.
    pub leased: bool,
    /// Seconds for which the last round has frozen the containers.
    pub pause: f64,
    /// Bytes that it has sent.
    pub bytes: u64,
    /// The progress of a long round that is being sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transfer: Option<Transferred>,
    /// Why the last round has failed, or the installation.
    pub error: String,
}

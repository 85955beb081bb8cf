//! Scheduled backups of volumes and of the cluster's state.
mod labels;
mod parts;

pub use labels::{BackupLabelError, BackupPolicy, InvalidRetention, Rule, retention, times};
pub use parts::{Captured, Installed, MAX_ANONYMOUS_PATH, MAX_ANONYMOUS_VOLUMES, Part, Place};

use crate::{Content, RecordKind, Timestamp};
use serde::{Deserialize, Serialize};
use shoal_common::transfers::Transferred;
use std::collections::{BTreeMap, BTreeSet};

/// One record with an empty key, while backups are enabled.
pub const SETTINGS: RecordKind<Settings> = RecordKind::new("backup-settings");
/// The history of each series, by its name: `VOLUME@SERVICE`, or [`STATE`].
pub const HISTORIES: RecordKind<History> = RecordKind::new("backup-histories");
/// One record with an empty key: the images that are saved with the state.
pub const IMAGES: RecordKind<Images> = RecordKind::new("backup-images");
/// One record with an empty key: the highest sequence number of a snapshot. These numbers order all
/// copies of a volume: each sync and each backup gets a higher one than the copies before it.
pub const SEQUENCE: RecordKind<i64> = RecordKind::new("backup-sequence");

/// The names of images, by id.
pub type Images = BTreeMap<String, BTreeSet<String>>;

/// The series of an image is this, followed by its id.
pub const IMAGE_PREFIX: &str = "@image-";
/// The series of the cluster's state.
pub const STATE: &str = "@state";

/// A repository of restic. No response and no log has any of this.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Repository {
    /// As for restic's `--repo`.
    pub location: Content,
    /// The content of its password file.
    pub password: Content,
    /// Lines `NAME=VALUE` for its environment.
    pub environment: Content,
}

/// The settings of the cluster.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Settings {
    /// Where the backups go.
    pub repository: Repository,
    /// The schedule of the state.
    pub state: String,
    /// The retention of series without one of their own. Empty: nothing is deleted.
    pub keep: String,
    /// Set by a restore of the state, so that a trial cluster leaves the repository as it is.
    pub paused: bool,
}

/// A change of the [`Settings`]. What it leaves out stays as it is.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Enable {
    /// As in [`Settings`].
    pub repository: Option<Repository>,
    /// As in [`Settings`].
    pub state: Option<String>,
    /// As in [`Settings`].
    pub keep: Option<String>,
}

/// What has been done for a series.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct History {
    /// Its backups.
    pub backup: Attempts,
    /// The tests of its restore.
    pub test: Attempts,
    /// The removal of its old snapshots.
    pub forget: Attempts,
    /// The removal of unused data from the repository. Only the state's series has it.
    pub prune: Attempts,
    /// Set when the volume has started empty, so that empty backups push out no good ones.
    pub held: bool,
    /// What the last backup holds.
    pub saved: Saved,
    /// Set while the backups are suspiciously small: the size before that, or 0 if they have always
    /// been empty.
    pub shrunk_from: Option<u64>,
    /// The latest date of a snapshot that was in the future when a later backup began.
    #[serde(rename = "MisdatedNano", skip_serializing_if = "Option::is_none")]
    pub misdated: Option<Timestamp>,
    /// The names that the series had under earlier services, the oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub former: Vec<FormerSeries>,
}

/// An earlier name of a series.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct FormerSeries {
    /// The name.
    pub name: String,
    /// The [order](Snapshot::order) of its last snapshot. An unrelated service may reuse the name.
    pub until: i64,
}

/// What a backup holds.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Saved {
    /// Bytes of its archive; 0 if unknown.
    pub size: u64,
    /// Whether no file has any content.
    pub is_empty: bool,
    /// Id of the node that it came from; empty once a new host has replaced that node.
    #[serde(rename = "NodeID")]
    pub node: String,
    /// What it lacks.
    pub gaps: Vec<Gap>,
    /// For the state: the services with backups that had 0 replicas.
    pub stopped: Vec<String>,
    /// For a volume: as in its [`Snapshot`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sequence: Option<i64>,
}

/// Something that a backup lacks.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Gap {
    /// What is missing, and why.
    pub what: String,
    /// What to do before the next backup.
    pub remedy: String,
}

/// The last attempts at one kind of work.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Attempts {
    /// When the last successful one began.
    #[serde(rename = "SucceededNano")]
    pub succeeded: Option<Timestamp>,
    /// Number of failures since then.
    pub failures: u32,
    /// When the last of those ended.
    #[serde(rename = "FailedNano")]
    pub failed: Option<Timestamp>,
    /// Its cause.
    pub error: String,
    /// What to do about that.
    pub remedy: String,
}

/// A user's call. The response is JSON.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupCall {
    /// Responds with a [`BackupOverview`], like the next two.
    List,
    /// Turns backups on, changes their settings, or ends their pause.
    Enable(Enable),
    /// Turns them off, and forgets the repository.
    Disable,
    /// Responds with the [`Snapshot`]s of a volume or a series.
    Snapshots(String),
    /// Begins a job, and responds with its [`JobStatus`].
    Begin(Job),
    /// Responds with the [`JobStatus`] of this id.
    Job(String),
}

/// What a user asks for now.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "Action", rename_all = "lowercase", rename_all_fields = "PascalCase")]
pub enum Job {
    /// A backup.
    Run {
        /// A volume or a series.
        name: String,
    },
    /// A test of the restore.
    Test {
        /// A volume or a series.
        name: String,
    },
    /// Accepts the size of the last backup as normal.
    Accept {
        /// A volume or a series.
        name: String,
    },
    /// A restore.
    Restore(RestoreRequest),
}

/// A restore of a volume.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RestoreRequest {
    /// A volume or a series.
    pub name: String,
    /// The beginning of a snapshot's id. `None`: the newest.
    pub snapshot: Option<String>,
    /// The node. `None`: that of the current copy, else one that suits the service.
    pub node: Option<String>,
    /// The name of another volume that gets the content.
    #[serde(rename = "As")]
    pub rename: Option<String>,
    /// Leaves out the named volumes of the set, which were recovered from newer copies.
    pub without_volumes: bool,
}

/// How far a job is.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct JobStatus {
    /// Its id. Only the leader that has begun it knows it.
    #[serde(rename = "ID")]
    pub id: String,
    /// Bytes so far.
    pub done: u64,
    /// Bytes in all; 0 if unknown.
    pub total: u64,
    /// What it has done, once it has succeeded.
    pub result: Option<String>,
    /// Why it has failed.
    pub error: Option<String>,
}

/// The backups, as the API shows them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct BackupOverview {
    /// The volumes by name, and then the state. Empty unless backups are enabled.
    pub series: Vec<SeriesStatus>,
    /// What the backups lack.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// One series.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SeriesStatus {
    /// Its name.
    pub name: String,
    /// When its next backup is due, unless backups rest.
    #[serde(rename = "NextNano")]
    pub next: Option<Timestamp>,
    /// Whether no ready node has the current copy of its volume.
    pub lost: bool,
    /// Series with the same value are saved together.
    pub set: String,
    /// What has been done.
    pub history: History,
    /// The progress of a backup that is running.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transfer: Option<Transferred>,
}

/// A snapshot in the repository.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Snapshot {
    /// restic's id.
    #[serde(rename = "ID")]
    pub id: String,
    /// Name of its series.
    pub series: String,
    /// Id of the cluster that has made it.
    pub cluster: String,
    /// When it was begun.
    #[serde(rename = "TimeNano")]
    pub time: Timestamp,
    /// Bytes of its archive.
    pub size: u64,
    /// Its place among its cluster's snapshots: its time, or just after its predecessor's place if the
    /// clock has gone back. Versions up to 0.5.0 wrote none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sequence: Option<i64>,
    /// Its series in the repository, if its service was renamed since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub saved_as: Option<String>,
}

impl Snapshot {
    /// Its series in the repository.
    pub fn stored_series(&self) -> &str {
        self.saved_as.as_deref().unwrap_or(&self.series)
    }

    /// Whether a user means its present or its former series by this name.
    pub fn is_named(&self, name: &str) -> bool {
        is_named(&self.series, name) || is_named(self.stored_series(), name)
    }

    /// Greater for a snapshot that was made later.
    pub fn order(&self) -> i64 {
        self.sequence.unwrap_or(self.time.0)
    }
}

/// A snapshot with its tags.
#[derive(Clone, Debug, Default)]
pub struct Stored {
    /// The snapshot.
    pub snapshot: Snapshot,
    /// The number of snapshots in its set. They have the same cluster, service and time.
    pub set_size: usize,
    /// For the state: the ids of the images that it needs.
    pub images: Vec<String>,
}

/// Whether a user means this series by this name.
pub fn is_named(series: &str, name: &str) -> bool {
    series == name || !name.is_empty() && volume_and_service(series).0 == name
}

/// The parts of a series' name. The volume of the state's is empty.
pub fn volume_and_service(series: &str) -> (&str, &str) {
    series.rsplit_once('@').unwrap_or((series, ""))
}

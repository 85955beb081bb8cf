//! Public information about containers, and their exit status.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};

use crate::health::{Health, HealthCheck};
use crate::oom::OomKills;
use crate::spec::ContainerSpec;

/// An output stream of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stream {
    /// Standard output; for a terminal, all output.
    Stdout,
    /// Standard error.
    Stderr,
}

/// Exit status of a container. Also the content of its `exit.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitStatus {
    /// Exit code: 128 + signal if a signal ended the container, 125–127 if it never started, 255 if
    /// it ended after its shim.
    pub code: i32,
    /// The signal that ended it.
    pub signal: Option<i32>,
    /// Whether the kernel's OOM killer ended a process of the container.
    pub oom: bool,
    /// How many it ended. 0 from shims of earlier versions.
    #[serde(default)]
    pub oom_kills: u64,
    /// Why the container did not start, or how its shim was lost.
    pub error: Option<String>,
    /// When the container ended.
    pub finished_at: DateTime<Utc>,
}

/// A container's lifecycle: `Created → Running → Exited`, and `Exited → Running` when it is started
/// again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ContainerState {
    /// Never started.
    Created,
    /// Its first process runs.
    Running,
    /// Its first process has ended, or could not be started. See [`ContainerInfo::has_never_run`].
    Exited(ExitStatus),
}

/// A mount of a container, as `inspect` shows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MountPoint {
    /// `bind`, `volume`, `image` or `tmpfs`.
    pub kind: &'static str,
    /// Name of the volume, or the image as specified; empty for other mounts.
    pub name: String,
    /// Path on the host; empty if the mount has none.
    pub source: PathBuf,
    /// Path in the container.
    pub destination: PathBuf,
    /// Driver of the volume; empty for other mounts.
    pub driver: String,
    /// Docker's mode flags, such as `z`.
    pub mode: &'static str,
    /// Whether the mount is writable.
    pub read_write: bool,
    /// Docker's name for a bind's propagation; empty for other mounts.
    pub propagation: &'static str,
}

impl MountPoint {
    pub(crate) fn at(target: &Path, read_only: bool) -> MountPoint {
        let destination = target.to_owned();
        MountPoint { destination, read_write: !read_only, ..MountPoint::default() }
    }
}

/// Information about a container at one moment.
#[derive(Debug, Clone)]
pub struct ContainerInfo {
    /// 64 hex digits.
    pub id: String,
    /// Without a leading slash.
    pub name: String,
    /// Id of its image, `sha256:…`.
    pub image_id: String,
    /// The image as specified.
    pub image: String,
    /// The resolved entry point and command.
    pub command: Vec<String>,
    /// When the container was created.
    pub created: DateTime<Utc>,
    /// Its lifecycle state.
    pub state: ContainerState,
    /// Whether it is running and its processes are suspended.
    pub paused: bool,
    /// Processes that the kernel has killed for lack of memory while the container went on.
    pub oom_kills: OomKills,
    /// Whether it has ended and will be started again after a delay.
    pub restarting: bool,
    /// Process id of its first process on the host, while it runs.
    pub pid: Option<i32>,
    /// When it was last started.
    pub started_at: Option<DateTime<Utc>>,
    /// When it last ended. While it runs, this is the end of the run before.
    pub finished_at: Option<DateTime<Utc>>,
    /// Labels as specified.
    pub labels: BTreeMap<String, String>,
    /// Directory of the files `hosts`, `hostname` and `resolv.conf` that are mounted in `/etc`.
    pub directory: PathBuf,
    /// Path of its json-file log; empty with another log driver.
    pub log_path: PathBuf,
    /// Its health check, if it has one.
    pub health_check: Option<HealthCheck>,
    /// Its health from the first start on, if it has a health check. As in Docker, the status is
    /// unhealthy while no probes run: when the container has ended or is paused.
    pub health: Option<Health>,
    /// Its mounts, including the volumes that the image declares.
    pub mounts: Vec<MountPoint>,
    /// The specification as given.
    pub spec: ContainerSpec,
}

impl ContainerInfo {
    /// Whether its program was never executed: it was not started, or no start has succeeded.
    pub fn has_never_run(&self) -> bool {
        self.state != ContainerState::Running && self.started_at.is_none()
    }
}

/// Content of `started.json`, written by the shim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Started {
    pub(crate) pid: i32,
    pub(crate) started_at: DateTime<Utc>,
    /// When the run before it ended.
    #[serde(default)]
    pub(crate) last_end: Option<DateTime<Utc>>,
}

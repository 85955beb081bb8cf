//! What the daemon says of itself and its host.
use parking_lot::RwLock;
use shoal_model::{GenericResource, Plugin};
use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

/// Settings that can change while the daemon runs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DaemonSettings {
    /// Labels of the daemon (`--label`).
    pub labels: BTreeMap<String, String>,
    /// Whether the daemon logs at debug level.
    pub debug: bool,
}

/// The daemon's description of itself and its host, collected once at start.
#[derive(Clone, Debug)]
pub struct DaemonInfo {
    /// Id of this daemon, the same after restarts.
    pub id: String,
    /// Host name.
    pub hostname: String,
    /// `uname -r`.
    pub kernel_version: String,
    /// Name of the distribution.
    pub operating_system: String,
    /// Version of the distribution; empty when it has none.
    pub os_version: String,
    /// Machine architecture, as `uname` names it (`x86_64`).
    pub architecture: String,
    /// Number of CPUs.
    pub cpus: i64,
    /// Memory, bytes.
    pub memory_bytes: i64,
    /// Whether the host has IPv6, so that ports are also published on its IPv6 addresses.
    pub has_ipv6: bool,
    /// State directory, as clients see it. It may be a link at Docker's path.
    pub data_root: PathBuf,
    /// The same directory, as the runtime names it.
    pub own_data_root: PathBuf,
    /// Run-time directory.
    pub exec_root: PathBuf,
    /// Settings, which clones share.
    pub settings: Arc<RwLock<DaemonSettings>>,
    /// Drivers of this daemon.
    pub plugins: Vec<Plugin>,
    /// Generic resources of the daemon (`--node-generic-resource`).
    pub generic_resources: Vec<GenericResource>,
    /// What is dangerous about the daemon's settings, and what its host lacks, for `docker info`.
    pub warnings: Vec<String>,
    /// Whether it has a TCP socket whose clients need a certificate or a token.
    pub verifies_clients: bool,
    /// Version of this program, with its commit.
    pub version: String,
    /// Commit that it was built from; empty if unknown.
    pub git_commit: String,
}

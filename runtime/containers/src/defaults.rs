//! The node's defaults for containers whose specifications leave something open.

use shoal_options::{LogConfig, Ulimit};

use crate::error::RuntimeError;
use crate::runtime::Runtime;
use crate::spec::{ContainerSpec, Seccomp};

/// Defaults that the user of the daemon has set.
#[derive(Debug, Clone, Default)]
pub struct ContainerDefaults {
    /// Log driver and its options (`--log-driver`, `--log-opt`).
    pub log: LogConfig,
    /// Limits of processes (`--default-ulimit`).
    pub ulimits: Vec<Ulimit>,
    /// Whether an init process runs in containers (`--init`).
    pub init: bool,
    /// What replaces the settings in the host's `resolv.conf`.
    pub dns: DnsDefaults,
    /// Whether new containers see the host's cgroups (`--default-cgroupns-mode`).
    pub host_cgroupns: bool,
    /// Whether others may join the IPC namespace of a new container (`--default-ipc-mode`).
    pub shareable_ipc: bool,
    /// Size of `/dev/shm` of new containers in bytes (`--default-shm-size`).
    pub shm_size: Option<i64>,
    /// Whether programs in new containers cannot gain privileges (`--no-new-privileges`).
    pub no_new_privileges: bool,
    /// What [`Seccomp::Default`] stands for at each start (`--seccomp-profile`).
    pub seccomp: Seccomp,
    /// The privileges and devices that tasks may have (`--allow-tasks`). Not interpreted here.
    pub allowed_to_tasks: Vec<String>,
    /// The name of that profile for `docker info`. `None`: the built-in one.
    pub seccomp_name: Option<String>,
}

/// Settings of `resolv.conf` for containers without their own. An empty list leaves the host's.
#[derive(Debug, Clone, Default)]
pub struct DnsDefaults {
    /// Addresses of name servers (`--dns`).
    pub servers: Vec<String>,
    /// Search domains (`--dns-search`).
    pub search: Vec<String>,
    /// Options of the resolver (`--dns-opt`).
    pub options: Vec<String>,
}

impl Runtime {
    /// The node's defaults.
    pub fn defaults(&self) -> &ContainerDefaults {
        &self.shared.config.defaults
    }
}

impl ContainerDefaults {
    /// Completes a specification. [`Runtime::create`] does this, too; a second time changes
    /// nothing.
    ///
    /// # Errors
    /// If the options of the log driver contradict its default options.
    pub fn apply(&self, spec: &mut ContainerSpec) -> Result<(), RuntimeError> {
        let log = std::mem::take(&mut spec.log).with_defaults(&self.log);
        spec.log = log.map_err(|reason| RuntimeError::Invalid { field: "log driver", reason })?;
        for limit in &self.ulimits {
            if spec.ulimits.iter().all(|given| given.name != limit.name) {
                spec.ulimits.push(limit.clone());
            }
        }
        Ok(())
    }
}

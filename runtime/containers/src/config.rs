//! Configuration of a runtime.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use shoal_volumes::{PluginDirectories, VolumesConfig};

use crate::defaults::ContainerDefaults;

/// Default of [`RuntimeConfig::kill_timeout`] (Docker's value).
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// Paths, commands and limits of a runtime.
#[derive(Debug, Clone)]
pub struct RuntimeConfig {
    /// Persistent state, one directory per container.
    pub data_root: PathBuf,
    /// Run-time state, one directory per container. It may be on a tmpfs.
    pub exec_root: PathBuf,
    /// Parent cgroup of all containers, in each hierarchy: `shoal` or `shoal/node1`.
    pub cgroup_parent: String,
    /// Command that calls [`shim_main`](crate::shim_main). Its program is named by a path, and is
    /// executed through a read-only mount.
    pub shim_command: Vec<OsString>,
    /// Command that calls [`exec_main`](crate::exec_main). A shim runs it, so `/proc/self/exe` is
    /// the program on that mount.
    pub exec_command: Vec<OsString>,
    /// Default limit of open files for a container's processes. `None`: the limit of this process.
    pub open_files: Option<u64>,
    /// How long a killed container may take to end. Processes that are blocked in the kernel take
    /// longer.
    pub kill_timeout: Duration,
    /// Configuration of volumes.
    pub volumes: VolumesConfig,
    /// Directories with files of the Container Device Interface. Later ones take precedence.
    pub cdi_directories: Vec<PathBuf>,
    /// Defaults for specifications.
    pub defaults: ContainerDefaults,
    /// Which logs outlive their containers.
    pub kept_logs: Option<crate::KeptLogs>,
}

impl RuntimeConfig {
    /// Uses the current program as shim and exec helper (sub-commands `shim` and `shim-exec`), a
    /// `volumes` directory beside `data_root`, and Docker's plugin directories.
    pub fn new(data_root: PathBuf, exec_root: PathBuf, cgroup_parent: String) -> Self {
        let own = |sub: &str| vec!["/proc/self/exe".into(), sub.into()];
        let (shim_command, exec_command) = (own("shim"), own("shim-exec"));
        let root = data_root.with_file_name("volumes");
        let volumes = VolumesConfig { root, plugins: PluginDirectories::default() };
        let open_files = None;
        Self {
            data_root,
            exec_root,
            cgroup_parent,
            shim_command,
            exec_command,
            open_files,
            kill_timeout: KILL_TIMEOUT,
            volumes,
            cdi_directories: Vec::new(),
            defaults: ContainerDefaults::default(),
            kept_logs: None,
        }
    }
}

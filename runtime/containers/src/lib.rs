//! Runs containers on one node: one shim process per container, exec, logs.
//!
//! Daemon and shim share only files and a socket, so that containers keep running when the daemon
//! restarts:
//!
//! - **[`Runtime`]** (async, in the daemon) writes a bundle, starts the shim, and monitors it over
//!   its control socket. One tokio task per running container monitors its shim. A second task runs
//!   the health check, if there is one, and each attached client has a task. One task for
//!   all containers looks for processes that the kernel has killed for lack of memory, and one for
//!   changes of the host's resolvers. Containers keep running when the `Runtime` is dropped.
//! - **The shim** (`shim_main`, a separate process) creates the container with libcontainer, owns
//!   its stdio and log, serves exec, and records the exit status. It is single-threaded until the
//!   container runs.
//! - **The exec helper** (`exec_main`) is a new single-threaded process per exec.
//!
//! A container's persistent files are in `data_root/<id>/`: `container.json`, `started.json`,
//! `exit.json`, its log, `hosts`, `resolv.conf`, `hostname`. Its run-time files are in
//! `exec_root/<id>/`: the bundle, `shim.sock`, `lock`, and, in memory, its secrets and configs. A
//! shim holds `lock` as long as it runs. The lock, not a process id, shows whether the shim is
//! alive.

mod app_armor;
mod archive;
mod attach;
mod cdi;
mod cgroup;
mod changes;
mod config;
mod controllers;
mod defaults;
mod device_filter;
mod devices;
mod disk;
mod disk_limits;
mod end;
mod error;
mod events;
mod exec;
mod existing;
mod failed_start;
mod files;
mod health;
mod hidden_paths;
mod hold;
mod image_mounts;
mod info;
mod isolate;
mod late_binds;
mod leases;
mod lifecycle;
mod limits;
mod lineage;
mod lock;
mod logfile;
mod logs;
mod lost_files;
mod lost_shim;
mod memory;
mod monitor;
mod mount;
mod mount_targets;
mod namespaces;
mod network_files;
mod oci;
mod oom;
mod pause;
mod privileges;
mod probe;
mod process;
mod propagation;
mod rename;
mod resolvers;
mod restart;
mod runtime;
mod sealed;
mod seccomp;
mod shim;
mod signal;
mod sizes;
mod spec;
mod start;
mod stats;
mod table;
mod top;
mod transfer;
mod update;
mod user;
mod view;
mod volumes;
mod wait;
mod wire;
mod workdir;

pub use app_armor::{app_armor_fallback, app_armor_profile, load_app_armor};
pub use archive::{ExtractOptions, PathStat};
pub use attach::{AttachInput, AttachOptions, Attachment};
pub use cdi::DeviceRequest;
pub use cgroup::{
    kill_and_remove as kill_cgroup, remove_parent as remove_cgroup_parent,
    v2_root as cgroup_v2_root,
};
pub use config::RuntimeConfig;
pub use controllers::Controller;
pub use defaults::{ContainerDefaults, DnsDefaults};
pub use disk_limits::{DiskLimit, DiskMeasure};
pub use error::{FailedStep, RuntimeError};
pub use events::ContainerEvent;
pub use exec::{ExecInput, ExecSession};
pub use files::{FileContent, FileSpec};
pub use health::{Health, HealthCheck, HealthSpec, HealthStatus, ProbeResult};
pub use hidden_paths::{READ_ONLY_PATHS, masked_paths};
pub use hold::Held;
pub use info::{ContainerInfo, ContainerState, ExitStatus, MountPoint, Stream};
pub use leases::{Leases, uptime};
pub use logs::{EndedLog, KeptLogs, LogEntry, LogOptions};
pub use mount::{BindOptions, DriverOptions, ImageMount, Mount, VolumeMount};
pub use oci::hosts as hosts_file;
pub use oom::OomKills;
pub use privileges::enforces_selinux;
pub use propagation::Propagation;
pub use resolvers::HostResolvers;
pub use runtime::{Resolved, Runtime};
pub use shim::{exec_main, has_journal, shim_main};
pub use shoal_images::{Change, ChangeKind, ExtractError};
pub use shoal_options::{LogConfig, LogDriver, Ulimit, parse_signal};
pub use sizes::Sizes;
pub use spec::{
    AttachedAddress, AttachedNetwork, ContainerSpec, Device, ExecSpec, HOST_NETNS, Namespace,
    Replaced, Seccomp, TerminalSize, new_id,
};
pub use stats::{CpuStats, IoCount, MemoryStats, NetworkStats, Stats};
pub use top::Top;
pub use transfer::ByteStream;
pub use volumes::add_image_volumes;
pub use wait::WaitCondition;

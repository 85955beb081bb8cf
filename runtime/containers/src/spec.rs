//! Specifications of containers and execs.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_options::{LogConfig, Ulimit, encode_seccomp};

use crate::disk_limits::DiskLimit;
use crate::files::FileSpec;
use crate::health::HealthSpec;
use crate::mount::Mount;

/// The host's network namespace, in which the daemon and its shims run, for
/// [`ContainerSpec::netns`].
pub const HOST_NETNS: &str = "/proc/self/ns/net";

/// A container to create. `Default` gives Docker's defaults; id, name and image must be set.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerSpec {
    /// 64 hex digits; see [`new_id`].
    pub id: String,
    /// Unique on the node, without a leading slash.
    pub name: String,
    /// Name or id of an image in the store. `create` resolves it once.
    pub image: String,
    /// Replaces the image's `ENTRYPOINT` and drops the image's `CMD`.
    pub entrypoint: Option<Vec<String>>,
    /// Replaces the image's `CMD`.
    pub command: Option<Vec<String>>,
    /// `KEY=value`; overrides the image's variables.
    pub env: Vec<String>,
    /// `KEY=value` for linked containers; overridden by the image's variables.
    pub link_env: Vec<String>,
    /// Absolute path; default: the image's, else `/`.
    pub working_dir: Option<String>,
    /// `user`, `uid`, `user:group`, …; default: the image's, else root.
    pub user: Option<String>,
    /// Supplementary groups, by name or number.
    pub groups: Vec<String>,
    /// Host name; default: the short id.
    pub hostname: Option<String>,
    /// Free-form; not interpreted here.
    pub labels: BTreeMap<String, String>,
    /// Network namespace to join (a bind-mounted namespace file). Default: a new one without
    /// interfaces.
    pub netns: Option<PathBuf>,
    /// Networks in that namespace, by name. Stored for `inspect`, not interpreted here.
    pub networks: BTreeMap<String, AttachedNetwork>,
    /// Content of `/etc/resolv.conf`; default: the image's file.
    pub resolv_conf: Option<String>,
    /// Entries in `/etc/hosts` besides `localhost`, or besides those of the host's file in its
    /// network namespace.
    pub hosts: Vec<(IpAddr, String)>,
    /// Additional mounts.
    pub mounts: Vec<Mount>,
    /// Secrets and configs, kept in memory and mounted over all other mounts.
    pub files: Vec<FileSpec>,
    /// Whether the root file system is read-only.
    pub read_only: bool,
    /// Allocate a terminal. Its output is then a single stream.
    pub tty: bool,
    /// Size of the terminal when the first process starts; default: 0 × 0.
    pub terminal_size: Option<TerminalSize>,
    /// Keep standard input open, so that reads block. Otherwise reads return end of file.
    pub open_stdin: bool,
    /// `SIGTERM`, `TERM` or a number; default: the image's, else SIGTERM.
    pub stop_signal: Option<String>,
    /// Default time that `stop` waits before it sends SIGKILL.
    pub stop_grace: Duration,
    /// Additional capabilities: `NET_ADMIN`, `CAP_NET_ADMIN` or `ALL`.
    pub cap_add: Vec<String>,
    /// Removed capabilities. `ALL` removes all that `cap_add` does not name.
    pub cap_drop: Vec<String>,
    /// Prevents programs from gaining privileges, for example by set-user-ID.
    pub no_new_privileges: bool,
    /// The seccomp profile.
    pub seccomp: Seccomp,
    /// Do not use the host's AppArmor profile for containers.
    pub no_app_armor: bool,
    /// Run an init process as first process, which reaps orphaned processes. `None`: as the node's
    /// defaults say at each start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub init: Option<bool>,
    /// Resource limits of its processes.
    pub ulimits: Vec<Ulimit>,
    /// Kernel parameters of its namespaces.
    pub sysctls: BTreeMap<String, String>,
    /// Memory limit in bytes.
    pub memory: Option<i64>,
    /// Swap limit in bytes, in addition to memory; −1: unlimited. Default: the same as memory
    /// (Docker's value).
    pub swap: Option<i64>,
    /// Swappiness, 0 to 100; only with cgroup version 1.
    pub swappiness: Option<u64>,
    /// CPU limit in 10⁻⁹ CPUs.
    pub nano_cpus: Option<i64>,
    /// Limit of processes and threads.
    pub pids: Option<i64>,
    /// OOM score adjustment, −1000 to 1000; `None`: 0, whatever the daemon has. Raised if this host
    /// does not allow such a low value.
    pub oom_score_adj: Option<i32>,
    /// Log driver and its options.
    pub log: LogConfig,
    /// Health check; overrides the image's.
    pub health: Option<HealthSpec>,
    /// Close standard input when the first client that was attached to it has closed its side.
    pub stdin_once: bool,
    /// All capabilities and devices, and no restrictions on `/proc` and `/sys`.
    pub privileged: bool,
    /// Devices of the host.
    pub devices: Vec<Device>,
    /// Devices by their names in the Container Device Interface, and GPUs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub device_requests: Vec<crate::DeviceRequest>,
    /// Additional rules of the device control: `c 42:* rmw`.
    pub device_rules: Vec<String>,
    /// The process ids that it sees.
    pub pid: Namespace,
    /// The System V IPC objects, POSIX message queues and `/dev/shm` that it sees.
    pub ipc: Namespace,
    /// Whether it has no `/dev/shm`.
    pub no_shared_memory: bool,
    /// Whether it uses the host's host name and domain name.
    pub host_uts: bool,
    /// Whether it sees the host's whole cgroup hierarchy.
    pub host_cgroupns: bool,
    /// Whether it may create cgroups below its own and set their limits.
    pub writable_cgroups: bool,
    /// Domain name (NIS).
    pub domainname: Option<String>,
    /// Size of `/dev/shm` in bytes. Default: 64 MiB (Docker's value).
    pub shm_size: Option<i64>,
    /// Paths that are hidden from it. Default: Docker's list.
    pub masked_paths: Option<Vec<String>>,
    /// Paths that it may only read. Default: Docker's list.
    pub read_only_paths: Option<Vec<String>>,
    /// Path of the cgroup in which it gets its own. Default: that of the runtime.
    pub cgroup_parent: Option<String>,
    /// Share of the CPU time under load, relative to 1024.
    pub cpu_shares: Option<i64>,
    /// CPU time in µs for each period; overridden by `nano_cpus`.
    pub cpu_quota: Option<i64>,
    /// Period of the CPU quota in µs.
    pub cpu_period: Option<i64>,
    /// CPUs on which it may run: `0-2,4`.
    pub cpuset_cpus: Option<String>,
    /// Memory nodes that it may use: `0,1`.
    pub cpuset_mems: Option<String>,
    /// Memory in bytes below which the kernel reclaims none of it.
    pub memory_reservation: Option<i64>,
    /// Weight of its disk I/O, 10 to 1000.
    pub blkio_weight: Option<u16>,
    /// Limits of its I/O on single disks.
    pub disk_limits: Vec<DiskLimit>,
    /// Whether it is removed after its end. Then neither the files that it writes nor its exit
    /// status survive a power cut.
    pub temporary: bool,
    /// When its service starts another container in its place.
    pub replaced: Replaced,
    /// The name of a [lease](crate::Leases) that it obeys besides those on its volumes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub storage_lease: Option<String>,
    /// Containers with the same value [continue each other's files](crate::Runtime::inherit_files).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lineage: Option<String>,
    /// The request of the client that created it, as Docker's API shows it. `None` for containers
    /// of tasks. Not interpreted here.
    pub request: Option<serde_json::Value>,
}

impl Default for ContainerSpec {
    fn default() -> Self {
        Self {
            id: String::new(),
            name: String::new(),
            image: String::new(),
            entrypoint: None,
            command: None,
            env: Vec::new(),
            link_env: Vec::new(),
            working_dir: None,
            user: None,
            groups: Vec::new(),
            hostname: None,
            labels: BTreeMap::new(),
            netns: None,
            networks: BTreeMap::new(),
            resolv_conf: None,
            hosts: Vec::new(),
            mounts: Vec::new(),
            files: Vec::new(),
            read_only: false,
            tty: false,
            terminal_size: None,
            open_stdin: false,
            stop_signal: None,
            // Docker's default (`--stop-timeout`).
            stop_grace: Duration::from_secs(10),
            cap_add: Vec::new(),
            cap_drop: Vec::new(),
            no_new_privileges: false,
            seccomp: Seccomp::Default,
            no_app_armor: false,
            init: None,
            ulimits: Vec::new(),
            sysctls: BTreeMap::new(),
            memory: None,
            swap: None,
            swappiness: None,
            nano_cpus: None,
            pids: None,
            oom_score_adj: None,
            log: LogConfig::default(),
            health: None,
            stdin_once: false,
            privileged: false,
            devices: Vec::new(),
            device_requests: Vec::new(),
            device_rules: Vec::new(),
            pid: Namespace::Own,
            ipc: Namespace::Own,
            no_shared_memory: false,
            host_uts: false,
            host_cgroupns: false,
            writable_cgroups: false,
            domainname: None,
            shm_size: None,
            masked_paths: None,
            read_only_paths: None,
            cgroup_parent: None,
            cpu_shares: None,
            cpu_quota: None,
            cpu_period: None,
            cpuset_cpus: None,
            cpuset_mems: None,
            memory_reservation: None,
            blkio_weight: None,
            disk_limits: Vec::new(),
            temporary: false,
            replaced: Replaced::Never,
            storage_lease: None,
            lineage: None,
            request: None,
        }
    }
}

/// When a service starts another container in the place of one that has ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Replaced {
    /// Never, or not in all cases. Also for containers that belong to no service.
    #[default]
    Never,
    /// If its exit code is not 0.
    AfterFailure,
    /// Always.
    Always,
}

/// Which namespace a container uses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Namespace {
    /// One of its own.
    #[default]
    Own,
    /// The host's.
    Host,
    /// That of another container, by id. It must be running when this one starts.
    Container(String),
}

/// A device of the host in a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// Path on the host: a device, or a directory with devices.
    pub host: PathBuf,
    /// Path in the container.
    pub container: PathBuf,
    /// `r`, `w` and `m` (create with `mknod`), in any combination.
    pub access: String,
}

/// A container's attachment to a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttachedNetwork {
    /// The network's id.
    pub id: String,
    /// One address per address family of the network.
    pub addresses: Vec<AttachedAddress>,
    /// Additional DNS names of the container in this network.
    pub aliases: Vec<String>,
}

/// An address of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttachedAddress {
    /// The address itself.
    pub address: IpAddr,
    /// Prefix length of the subnet.
    pub prefix: u8,
    /// Gateway of the subnet.
    pub gateway: IpAddr,
}

/// The seccomp profile of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Seccomp {
    /// The node's default, which is the built-in profile unless the daemon was given another.
    #[default]
    Default,
    /// Docker's default profile.
    Builtin,
    /// No filter.
    Unconfined,
    /// A profile in Docker's format, base64-encoded.
    Profile(String),
}

impl Seccomp {
    /// Checks a profile in Docker's format. Its conditions for capabilities and kernels are
    /// evaluated at each start.
    ///
    /// # Errors
    /// Why the profile is not valid.
    pub fn parse(profile: &[u8]) -> Result<Seccomp, String> {
        encode_seccomp(profile).map(Seccomp::Profile)
    }
}

/// An additional process for a running container.
#[derive(Debug, Clone, Default)]
pub struct ExecSpec {
    /// Program and arguments.
    pub cmd: Vec<String>,
    /// `KEY=value`; overrides the container's variables.
    pub env: Vec<String>,
    /// As in [`ContainerSpec::user`]; default: the container's.
    pub user: Option<String>,
    /// Absolute path; default: the container's.
    pub working_dir: Option<String>,
    /// Allocate a terminal. Its output is then a single stream.
    pub tty: bool,
    /// Size of the terminal when the process starts; default: 0 × 0.
    pub terminal_size: Option<TerminalSize>,
    /// Provide standard input. Otherwise reads return end of file.
    pub stdin: bool,
    /// All capabilities, and no seccomp filter.
    pub privileged: bool,
}

/// A terminal's size in characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TerminalSize {
    /// Height.
    pub rows: u16,
    /// Width.
    pub columns: u16,
}

/// Creates a random container id of 64 hex digits.
pub fn new_id() -> String {
    hex::encode(rand::random::<[u8; 32]>())
}

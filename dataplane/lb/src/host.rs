//! Checks the requirements on the host by trying them, and names a remedy for each missing one.
use crate::{filter, kernel, trial};
use aya::{
    programs::{ProgramType, SchedClassifier, TcAttachType},
    sys::{BpfHelper, is_helper_supported},
};
use shoal_common::Mounts;
use std::{fmt, fs, io, path::PathBuf};

/// Oldest kernel Shoal is tested with.
const TESTED_SINCE: &str = "6.1";
/// Oldest kernel with tcx.
const TCX_SINCE: &str = "6.6";
/// Required capabilities, each with its bits, name and purpose. One of the bits
/// (`include/uapi/linux/capability.h`) is enough. The name is that of the narrowest capability.
const CAPABILITIES: [(u64, &str, &str); 3] = [
    (1 << 12, "CAP_NET_ADMIN", "to make links and attach programs to them"),
    (1 << SYS_ADMIN, "CAP_SYS_ADMIN", "to make namespaces and mounts"),
    (1 << 39 | 1 << SYS_ADMIN, "CAP_BPF", "to load programs"),
];
/// The capability that includes many others.
const SYS_ADMIN: u32 = 21;

/// A missing requirement.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Problem {
    /// The missing requirement.
    pub what: String,
    /// Remedy.
    pub remedy: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.what, self.remedy)
    }
}

/// Results of the checks on the host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HostProbe {
    /// Effective capabilities, as a bit mask.
    pub capabilities: u64,
    /// Release of the kernel, for messages.
    pub release: String,
    /// Whether the kernel refuses this process all eBPF programs.
    pub is_bpf_forbidden: bool,
    /// Whether this process is in a user namespace, where its capabilities do not count for eBPF.
    pub is_in_user_namespace: bool,
    /// Whether sockets tell their network namespace; `None` when that is unknown. This reveals an old
    /// kernel even if no program can be loaded.
    pub netns_cookie: Option<bool>,
    /// Whether socket programs can choose the error of a call that they refuse, the newest feature
    /// that every architecture needs; `None` when that is unknown.
    pub set_retval: Option<bool>,
    /// Whether cgroups can have programs; `None` when that is unknown.
    pub cgroup_programs: Option<bool>,
    /// Whether a program can have both functions and tail calls; `None` when that is unknown.
    pub tail_calls: Option<bool>,
    /// Whether there is tcx; `None` when that is unknown.
    pub tcx: Option<bool>,
    /// Whether an interface can have a clsact qdisc; `None` when that is unknown, or was not tried
    /// because there is tcx.
    pub clsact: Option<bool>,
    /// Whether the kernel knows the BPF file system.
    pub bpffs: bool,
    /// Where a cgroup v2 file system is mounted.
    pub cgroup2: Option<PathBuf>,
    /// Whether a cgroup v1 file system is mounted.
    pub has_cgroup1: bool,
}

/// How programs are attached to interfaces.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hook {
    /// By links, which are pinned (Linux 6.6).
    Tcx,
    /// By filters of a clsact qdisc, which belong to the interface.
    Clsact,
}

impl HostProbe {
    /// How programs are attached to interfaces of this host. Links are used unless the kernel is
    /// known to lack them.
    pub fn hook(&self) -> Hook {
        if self.tcx == Some(false) { Hook::Clsact } else { Hook::Tcx }
    }
}

/// The missing requirements of this host.
pub fn check_host() -> Vec<Problem> {
    problems(&probe_host())
}

/// The missing requirements that a probe shows. Pure.
pub fn problems(probe: &HostProbe) -> Vec<Problem> {
    let mut found = Vec::new();
    for (bits, name, purpose) in CAPABILITIES {
        if probe.capabilities & bits == 0 {
            found.push(Problem {
                what: format!("missing capability {name}, needed {purpose}"),
                remedy: format!("run as root, or give the process {name}"),
            });
        }
    }
    let mut add = |what: &str, remedy: &str| {
        found.push(Problem { what: what.to_owned(), remedy: remedy.to_owned() });
    };
    let release = &probe.release;
    let is_capable = CAPABILITIES.iter().all(|(bits, ..)| probe.capabilities & bits != 0);
    if probe.is_bpf_forbidden && probe.is_in_user_namespace {
        add(
            "root may not load eBPF programs here, in a user namespace such as in an unprivileged \
             LXC container",
            "run Shoal in a virtual machine, or on the host itself",
        );
    } else if probe.netns_cookie == Some(false) {
        add(
            &format!("the socket option SO_NETNS_COOKIE needs Linux 5.14, this is {release}"),
            &format!("boot a kernel of at least {TESTED_SINCE}"),
        );
    } else if probe.set_retval == Some(false) && probe.cgroup_programs == Some(true) {
        add(
            &format!("socket programs cannot call bpf_set_retval in Linux {release}"),
            &format!(
                "boot a kernel of at least {TESTED_SINCE} (Ubuntu 22.04 has one in \
                 linux-generic-hwe-22.04)"
            ),
        );
    } else if probe.is_bpf_forbidden && is_capable {
        add(
            "a seccomp filter or a security module forbids this process to load eBPF programs",
            "allow it the system call bpf; in a container, run Shoal in a virtual machine instead",
        );
    }
    if probe.cgroup_programs == Some(false) {
        add(
            "this kernel has no eBPF programs for cgroups",
            "boot a kernel built with CONFIG_CGROUP_BPF, as distributions' are",
        );
    }
    if probe.tail_calls == Some(false) {
        add(
            &format!(
                "eBPF programs with both functions and tail calls need the kernel's JIT compiler, \
                 and on arm64 Linux 6.0, this is {release}"
            ),
            &format!(
                "set net.core.bpf_jit_enable=1, or boot a kernel of at least {TESTED_SINCE} (Ubuntu \
                 22.04 has one in linux-generic-hwe-22.04)"
            ),
        );
    }
    if probe.tcx == Some(false) && probe.clsact == Some(false) {
        found.push(Problem {
            what: format!(
                "tcx needs Linux {TCX_SINCE}, this is {}, and the clsact qdisc, the fallback, is \
                 missing as well",
                probe.release
            ),
            remedy: format!(
                "load the module (modprobe sch_ingress), or boot a kernel of at least {TCX_SINCE}, \
                 or one built with CONFIG_NET_SCH_INGRESS and CONFIG_NET_CLS_BPF, as distributions' \
                 are"
            ),
        });
    }
    if !probe.bpffs {
        found.push(Problem {
            what: "this kernel has no BPF file system".into(),
            remedy: "boot a kernel built with CONFIG_BPF_SYSCALL, as distributions' are".into(),
        });
    }
    if probe.cgroup2.is_none() {
        found.push(Problem {
            what: "no cgroup v2 file system is mounted".into(),
            remedy: cgroup_remedy(probe.has_cgroup1).into(),
        });
    }
    found
}

/// With version 1, `/sys/fs/cgroup` is a tmpfs that must stay visible, and systemd makes it
/// read-only. Otherwise it is part of sysfs, where no directory can be created.
fn cgroup_remedy(has_cgroup1: bool) -> &'static str {
    if has_cgroup1 {
        "mount one: `mount -o remount,rw /sys/fs/cgroup && mkdir -p /sys/fs/cgroup/unified && \
         mount -t cgroup2 none /sys/fs/cgroup/unified`"
    } else {
        "mount one: `mount -t cgroup2 none /sys/fs/cgroup`; with OpenRC, `rc-update add cgroups` \
         mounts it at every boot"
    }
}

/// Checks the host.
pub fn probe_host() -> HostProbe {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let status = read("/proc/thread-self/status");
    let capabilities = status
        .lines()
        .find_map(|line| line.strip_prefix("CapEff:"))
        .and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok())
        .unwrap_or(0);
    let tcx = probe_tcx();
    // Tried in an empty network namespace. The kernel loads the module if necessary.
    let clsact = (tcx == Some(false))
        .then(|| kernel::in_empty_namespace(|| filter::probe("lo")).flatten())
        .flatten();
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    let tail_calls = trial::tail_call_with_function();
    HostProbe {
        capabilities,
        is_bpf_forbidden: tail_calls
            .as_ref()
            .is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied),
        is_in_user_namespace: is_user_namespace(&read("/proc/self/uid_map")),
        netns_cookie: trial::netns_cookie().ok(),
        set_retval: has_socket_helper(BpfHelper::BPF_FUNC_set_retval),
        cgroup_programs: has_socket_helper(BpfHelper::BPF_FUNC_map_lookup_elem),
        tail_calls: tail_calls.ok(),
        tcx,
        clsact,
        release,
        bpffs: read("/proc/filesystems").lines().any(|line| line.ends_with("\tbpf")),
        cgroup2: cgroup_root(),
        has_cgroup1: Mounts::read()
            .is_ok_and(|mounts| mounts.iter().any(|mount| mount.file_system == "cgroup")),
    }
}

fn has_socket_helper(helper: BpfHelper) -> Option<bool> {
    is_helper_supported(ProgramType::CgroupSockAddr, helper).ok()
}

/// The host's own namespace maps all ids to themselves (user_namespaces(7)). A kernel without user
/// namespaces has no such map.
fn is_user_namespace(uid_map: &str) -> bool {
    !uid_map.is_empty() && !uid_map.split_whitespace().eq(["0", "0", "4294967295"])
}

/// Queries the programs on the loopback interface, which every namespace has.
fn probe_tcx() -> Option<bool> {
    match SchedClassifier::query_tcx(c"lo", TcAttachType::Ingress) {
        Ok(_) => Some(true),
        Err(aya::programs::ProgramError::SyscallError(e)) => match e.io_error.raw_os_error() {
            // The kernel does not know the attach type.
            Some(libc::EINVAL) => Some(false),
            _ => None,
        },
        Err(_) => None,
    }
}

/// Where a cgroup v2 file system is mounted.
pub fn cgroup_root() -> Option<PathBuf> {
    let mounts = Mounts::read().inspect_err(|error| tracing::error!(%error, "cannot list mounts"));
    cgroup2_of(&mounts.ok()?)
}

/// Finds the last cgroup v2 mount in the table, since later mounts cover earlier ones.
fn cgroup2_of(mounts: &Mounts) -> Option<PathBuf> {
    mounts.iter().rfind(|mount| mount.file_system == "cgroup2").map(|mount| mount.point.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn able() -> HostProbe {
        HostProbe {
            capabilities: u64::MAX,
            release: "6.18.0".into(),
            is_bpf_forbidden: false,
            is_in_user_namespace: false,
            netns_cookie: Some(true),
            set_retval: Some(true),
            cgroup_programs: Some(true),
            tail_calls: Some(true),
            tcx: Some(true),
            clsact: None,
            bpffs: true,
            cgroup2: Some("/sys/fs/cgroup".into()),
            has_cgroup1: false,
        }
    }

    fn messages(probe: &HostProbe) -> Vec<String> {
        problems(probe).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_host_with_everything_has_no_problem() {
        assert_eq!(messages(&able()), Vec::<String>::new());
    }

    #[test]
    fn each_missing_capability_is_named() {
        for (bits, names) in [
            (1 << 12, vec!["CAP_NET_ADMIN"]),
            (1 << 21, vec!["CAP_SYS_ADMIN"]),
            (1 << 21 | 1 << 39, vec!["CAP_SYS_ADMIN", "CAP_BPF"]),
            (1 << 39, vec![]),
        ] {
            let messages = messages(&HostProbe { capabilities: !bits, ..able() });
            assert_eq!(messages.len(), names.len(), "{messages:?}");
            for (message, name) in messages.iter().zip(names) {
                assert!(
                    message.starts_with(&format!("missing capability {name}, needed ")),
                    "{message}"
                );
            }
        }
    }

    #[test]
    fn an_old_kernel_is_refused_with_the_feature_and_the_version() {
        let release = "5.10.0-30-amd64".into();
        let probe = HostProbe { netns_cookie: Some(false), release, ..able() };
        assert_eq!(
            messages(&probe),
            [
                "the socket option SO_NETNS_COOKIE needs Linux 5.14, this is 5.10.0-30-amd64: boot a \
              kernel of at least 6.1"
            ]
        );
        let release = "5.15.0-91-generic".into();
        let ubuntu = messages(&HostProbe { set_retval: Some(false), release, ..able() });
        assert!(ubuntu.len() == 1 && ubuntu[0].contains("Linux 5.15.0-91-generic"), "{ubuntu:?}");
        let arm = messages(&HostProbe { tail_calls: Some(false), ..able() });
        assert!(arm.len() == 1 && arm[0].contains("linux-generic-hwe-22.04"), "{arm:?}");
        let unknown = HostProbe { netns_cookie: None, tail_calls: None, tcx: None, ..able() };
        assert_eq!(messages(&unknown), Vec::<String>::new());
    }

    #[test]
    fn where_ebpf_is_forbidden_the_cause_is_named() {
        let forbidden = HostProbe { is_bpf_forbidden: true, ..able() };
        for (probe, cause) in [
            (HostProbe { is_in_user_namespace: true, ..forbidden.clone() }, "unprivileged LXC"),
            (HostProbe { capabilities: !(1 << 12), ..forbidden.clone() }, "CAP_NET_ADMIN"),
            (forbidden, "a seccomp filter"),
        ] {
            let messages = messages(&probe);
            assert!(messages.len() == 1 && messages[0].contains(cause), "{messages:?}");
        }
        assert!(is_user_namespace("         0     100000      65536\n"));
        assert!(!is_user_namespace("         0          0 4294967295\n") && !is_user_namespace(""));
    }

    #[test]
    fn clsact_is_used_without_tcx_and_a_kernel_with_neither_is_refused() {
        let probe = HostProbe {
            tcx: Some(false),
            clsact: Some(true),
            release: "6.1.0-37-amd64".into(),
            ..able()
        };
        assert_eq!((messages(&probe), probe.hook()), (vec![], Hook::Clsact));
        assert_eq!(able().hook(), Hook::Tcx);
        let messages = messages(&HostProbe { clsact: Some(false), ..probe });
        assert_eq!(messages.len(), 1, "{messages:?}");
        assert!(
            messages[0].starts_with("tcx needs Linux 6.6, this is 6.1.0-37-amd64, "),
            "{messages:?}"
        );
        assert!(messages[0].contains("modprobe sch_ingress"), "{messages:?}");
    }

    #[test]
    fn missing_file_systems_are_reported_with_their_remedy() {
        let probe = HostProbe { bpffs: false, cgroup2: None, ..able() };
        let messages = messages(&probe);
        assert_eq!(messages.len(), 2);
        assert!(messages[0].contains("BPF file system"), "{messages:?}");
        assert!(messages[1].contains("mount -t cgroup2"), "{messages:?}");
    }

    #[test]
    fn the_cgroup_v2_mount_is_found_beside_version_1() {
        let table = "30 24 0:26 / /sys/fs/cgroup ro - tmpfs tmpfs ro\n\
                     31 30 0:27 / /sys/fs/cgroup/unified rw shared:9 - cgroup2 cgroup2 rw\n\
                     32 30 0:28 / /sys/fs/cgroup/memory rw shared:10 - cgroup cgroup rw,memory\n";
        assert_eq!(cgroup2_of(&Mounts::parse(table)), Some("/sys/fs/cgroup/unified".into()));
        assert_eq!(cgroup2_of(&Mounts::parse("30 24 0:26 / / rw - ext4 /dev/vda rw\n")), None);
    }

    #[test]
    fn the_cgroup_remedy_works_with_and_without_version_1() {
        for (has_cgroup1, setup, point) in [
            (false, "true", "/sys/fs/cgroup"),
            (true, "mount -t tmpfs -o ro none /sys/fs/cgroup", "/sys/fs/cgroup/unified"),
        ] {
            let found = problems(&HostProbe { cgroup2: None, has_cgroup1, ..able() });
            let remedy = found[0].remedy.split('`').nth(1).unwrap();
            let script = format!(
                "mount -t sysfs none /sys && {setup} && {remedy} && test -e {point}/cgroup.procs"
            );
            // Outside a cgroup namespace, the mount would reset the host's cgroup options.
            let mut command = std::process::Command::new("unshare");
            command.args(["--mount", "--net", "--cgroup", "sh", "-c"]).arg(&script);
            assert!(command.status().unwrap().success(), "{script}");
        }
    }
}

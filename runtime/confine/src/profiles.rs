//! What each confined part keeps.
//!
//! A call is listed in all forms that glibc, the standard library or rustix use for it on x86_64 and
//! arm64. A name that an architecture lacks has no effect there.

use crate::calls::{
    Argument::{self, Has, Is, IsOwnProcess, Lacks},
    Rule::{self, Any, Fails, If},
};
use libc::{AF_INET, AF_INET6, AF_NETLINK, AF_UNIX};
use rustix::thread::CapabilitySet as Set;

/// Capabilities and system calls.
#[derive(Debug)]
pub struct Profile {
    pub(crate) capabilities: &'static [Set],
    pub(crate) calls: &'static [&'static [Rule]],
}

/// The HTTP proxy. Its only files are its logs, and long bodies in its root directory.
pub const PROXY: Profile = Profile {
    capabilities: &[],
    calls: &[
        BASIC,
        SERVER,
        &[
            If("openat unlinkat", &[BELOW_DESCRIPTOR]),
            Any("fstat newfstatat statx fstatfs ftruncate"),
        ],
    ],
};

/// The keeper, which makes sockets in the namespaces of the proxy's callers.
pub const KEEPER: Profile = Profile {
    capabilities: &[Set::SYS_ADMIN],
    calls: &[BASIC, &[ENTER_NETWORK, IPV4, IPV6, Any("recvmsg sendmsg")]],
};

/// `shoal net`. It has loaded its BPF programs and opened its unix sockets before the calls are limited.
pub const NET: Profile = Profile {
    capabilities: &[
        Set::NET_ADMIN,
        // For port 53, and for the probes beside the kernel's WireGuard.
        Set::NET_BIND_SERVICE,
        Set::NET_RAW,
        // For the namespaces of containers. It includes the capabilities for BPF.
        Set::SYS_ADMIN,
        // The node's directories may be below one of another user.
        Set::DAC_OVERRIDE,
    ],
    calls: &[
        BASIC,
        SERVER,
        &[
            ENTER_NETWORK,
            Any("open openat fstat stat lstat newfstatat statx fstatfs access faccessat"),
            Any("rename renameat renameat2 unlink unlinkat"),
            // To replace a lock that a cleaner has deleted.
            Any("flock"),
            // To limit the size of its log.
            Any("ftruncate"),
            Any("timerfd_create timerfd_settime recvmmsg sendmmsg uname"),
            If("socket", &[Is(0, AF_NETLINK), Is(2, libc::NETLINK_ROUTE)]),
            // For a handover. Unlike a pair for datagrams, it can reach no other socket.
            If("socketpair", &[Is(0, AF_UNIX), Has(1, libc::SOCK_SEQPACKET)]),
            // glibc before 2.34 asks for an interface's index on another family only after this error.
            Fails("socket", &[Is(0, AF_UNIX)], libc::EAFNOSUPPORT),
            If("ioctl", &[Is(1, libc::SIOCGIFINDEX as i32)]),
            If("bpf", &[Is(0, BPF_MAP_LOOKUP_ELEM)]),
            If("bpf", &[Is(0, BPF_MAP_UPDATE_ELEM)]),
            If("bpf", &[Is(0, BPF_MAP_DELETE_ELEM)]),
            If("bpf", &[Is(0, BPF_MAP_LOOKUP_BATCH)]),
            If("bpf", &[Is(0, BPF_LINK_CREATE)]),
        ],
    ],
};

/// A thread that creates the files of a tar, with any owner, mode and extended attribute.
pub const UNPACKER: Profile = Profile {
    capabilities: &[
        Set::CHOWN,
        Set::DAC_OVERRIDE,
        Set::FOWNER,
        Set::FSETID,
        Set::MKNOD,
        // For the attributes `security.*` and `trusted.*`.
        Set::SETFCAP,
        Set::MAC_ADMIN,
        Set::SYS_ADMIN,
        // The owners are not the host's users, whose quotas must not apply.
        Set::SYS_RESOURCE,
    ],
    calls: &[
        BASIC,
        &[
            // So glibc cannot take a file of the tar for one of the host's `/proc` or `/lib`.
            If("openat openat2", &[BELOW_DESCRIPTOR]),
            Any("fstat newfstatat statx fstatfs getdents64 ftruncate chdir fchdir"),
            Any("mkdirat mknodat linkat symlinkat unlinkat utimensat"),
            Any("fchmod fchmodat fchown fchownat fsetxattr lsetxattr fremovexattr"),
            AWAIT_DECOMPRESSOR,
        ],
    ],
};

/// A thread that decompresses a stream, and needs no file.
pub const DECODER: Profile = Profile { capabilities: &[], calls: &[BASIC, &[AWAIT_DECOMPRESSOR]] };

/// A thread that starts the host's `bzip2` or `xz` as `nobody`, and that program, which has no
/// capabilities then.
pub const DECOMPRESSOR: Profile = Profile {
    capabilities: &[Set::SETUID, Set::SETGID],
    calls: &[
        BASIC,
        &[
            If("clone", &[Lacks(0, libc::CLONE_NEWUSER)]),
            If("socketpair", &[Is(0, AF_UNIX), Has(1, libc::SOCK_SEQPACKET)]),
            Any("pipe pipe2 recvfrom dup2 dup3 setgroups setgid setuid execve"),
            Any("getuid geteuid getgid getegid arch_prctl set_tid_address prlimit64 uname sysinfo"),
            Any("open openat fstat stat newfstatat statx access faccessat readlink readlinkat"),
            Any("poll ppoll"),
            If("mmap mprotect", &[Has(2, libc::PROT_EXEC)]),
            AWAIT_DECOMPRESSOR,
        ],
    ],
};

/// Memory, time, locks, signals, and descriptors that are open already.
const BASIC: &[Rule] = &[
    If("mmap mprotect", &[Lacks(2, libc::PROT_EXEC)]),
    Any("brk munmap mremap madvise getrandom"),
    Any("clock_gettime clock_getres gettimeofday time nanosleep clock_nanosleep restart_syscall"),
    Any("futex sched_yield sched_getaffinity set_robust_list rseq getpid gettid exit exit_group"),
    // tokio's handler of signals writes to a socket, on any thread.
    Any("rt_sigaction rt_sigprocmask rt_sigreturn sigaltstack sendto"),
    If("tgkill", &[IsOwnProcess(0)]),
    Any("read readv pread64 write writev lseek close"),
    // Another command would send signals to any process.
    If("fcntl", &[Is(1, libc::F_DUPFD_CLOEXEC)]),
    If("fcntl", &[Is(1, libc::F_GETFD)]),
    If("fcntl", &[Is(1, libc::F_SETFD)]),
    If("fcntl", &[Is(1, libc::F_GETFL)]),
    If("fcntl", &[Is(1, libc::F_SETFL)]),
];

/// Threads, tokio, TCP and UDP.
const SERVER: &[Rule] = &[
    // A filter cannot read the flags of `clone3`. Without that call glibc uses this one.
    If("clone", &[Has(0, libc::CLONE_THREAD)]),
    If("prctl", &[Is(0, libc::PR_SET_NAME)]),
    Any("epoll_create1 epoll_ctl epoll_wait epoll_pwait eventfd2 poll ppoll"),
    IPV4,
    IPV6,
    Any("bind listen accept4 connect shutdown recvfrom recvmsg sendmsg"),
    Any("getsockname getpeername getsockopt setsockopt"),
    If("ioctl", &[Is(1, libc::FIONBIO as i32)]),
];

const IPV4: Rule = If("socket", &[Is(0, AF_INET)]);
const IPV6: Rule = If("socket", &[Is(0, AF_INET6)]);
const ENTER_NETWORK: Rule = If("setns", &[Is(1, libc::CLONE_NEWNET)]);
const AWAIT_DECOMPRESSOR: Rule = Any("wait4 waitid");
/// The first argument is not `AT_FDCWD`, which is negative.
const BELOW_DESCRIPTOR: Argument = Lacks(0, i32::MIN);

// Commands of bpf(2), from `include/uapi/linux/bpf.h`.
const BPF_MAP_LOOKUP_ELEM: i32 = 1;
const BPF_MAP_UPDATE_ELEM: i32 = 2;
const BPF_MAP_DELETE_ELEM: i32 = 3;
const BPF_MAP_LOOKUP_BATCH: i32 = 24;
const BPF_LINK_CREATE: i32 = 28;

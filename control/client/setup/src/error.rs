//! Errors. Each message says what is wrong and how to fix it.
use std::{io, path::PathBuf};

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum SetupError {
    #[error("invalid host {url:?}: {reason}")]
    Url { url: String, reason: String },
    #[error("--managers must be between 1 and the number of hosts ({0})")]
    Managers(usize),
    #[error("several hosts cannot share the address {0:?}: specify an interface, such as eth1")]
    SharedAddress(String),
    #[error("cannot read {path:?}: {reason}")]
    Read { path: PathBuf, reason: io::Error },
    #[error(
        "no package at {0:?}: expected shoal_VERSION_ARCH.deb, shoal_VERSION_ARCH.tar.xz or \
         shoal-VERSION-1.ARCH.rpm"
    )]
    NotAPackage(PathBuf),
    #[error("{}No host was changed.", lines(.0))]
    Rejected(Vec<HostError>),
    #[error("{}Stopped. Fix the problem, then run the same command again to continue.", lines(.0))]
    Stopped(Vec<HostError>),
    #[error(
        "The upgrade is incomplete. These nodes were not named and still run an old version: {0}. \
         Run the command again with their ssh:// addresses added."
    )]
    Incomplete(String),
}

fn lines(errors: &[HostError]) -> String {
    let lines: Vec<String> = errors.iter().map(ToString::to_string).collect();
    lines.join("\n") + "\n"
}

/// A problem and the host that has it.
#[derive(Debug, thiserror::Error)]
#[error("{host}: {problem}")]
pub struct HostError {
    host: String,
    problem: Problem,
}

/// What is wrong with one host.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Problem {
    #[error("cannot run ssh ({0}). Install the OpenSSH client on this machine.")]
    NoSsh(String),
    #[error("cannot connect ({0}). Check the address, and that the host is up and runs sshd.")]
    Unreachable(String),
    #[error(
        "the host key has changed. If you reinstalled the host, remove the old key with \
         `ssh-keygen -R HOST` and log in once with ssh. Otherwise someone may be intercepting \
         the connection."
    )]
    HostKeyChanged,
    #[error("the host key is unknown. Log in once with ssh to verify and accept it.")]
    HostKeyUnknown,
    #[error(
        "the login was rejected ({0}). Check the user name, install your key with `ssh-copy-id`, \
         and load it with `ssh-add`."
    )]
    LoginRejected(String),
    #[error(
        "cannot become root ({0}). Connect as root, or install sudo and add the user to the \
         `sudo` or `wheel` group."
    )]
    NoRoot(String),
    #[error(
        "this user cannot run commands. The host says: {0}\nConnect as a user that has a shell \
         and sudo, with ssh://USER@HOST."
    )]
    CommandsRejected(String),
    #[error(
        "sudo needs a password. Enter it on a terminal, connect as root, or add \
         `USER ALL=(ALL) NOPASSWD: ALL` with `visudo`."
    )]
    NoPassword,
    #[error("sudo rejected the password. Check it with `sudo -v` on the host.")]
    WrongPassword,
    #[error(
        "lost the connection ({0}). Check the network. An installation that has started finishes \
         on the host."
    )]
    ConnectionLost(String),
    #[error("timed out: {0}. Check `shoal status` and `journalctl -u shoal`, or raise --timeout.")]
    Timeout(String),
    #[error("this is the same host as {0}. Name each host once.")]
    NamedTwice(String),
    #[error("{0:?} is not supported. Use 64-bit Linux on amd64 or arm64.")]
    Platform(String),
    #[error("kernel {0:?} is too old. Install Linux 6.1 or newer and reboot.")]
    Kernel(String),
    #[error("systemd is not running. Install Shoal and run `shoal daemon` manually on this host.")]
    NoSystemd,
    #[error(
        "the disk is too full: {path} has {free_mib} MiB free and needs {needed_mib} MiB. \
         Free some space."
    )]
    DiskFull { path: String, free_mib: u64, needed_mib: u64 },
    #[error(
        "found no package for this host, which needs {0}. Build one with `cargo xtask package` \
         and pass it with --package."
    )]
    NoPackage(String),
    #[error("interface {0:?} has no address. Choose an interface from `ip address`.")]
    NoInterface(String),
    #[error(
        "cannot choose among several addresses ({0}). Pass --advertise-addr with an interface \
         that has one address. To pass an IP address, set up this host alone, then add the others \
         with `shoal node add`."
    )]
    AmbiguousAddress(String),
    #[error(
        "the firewall blocks the cluster's ports. Add --open-firewall, or run `{0}` on the host."
    )]
    Firewall(String),
    #[error(
        "cannot reach {peer} at {addresses}. Open that port in every firewall on the path, or \
         choose another network with --advertise-addr."
    )]
    PeerUnreachable { peer: String, addresses: String },
    #[error(
        "this host is in another cluster. Omit it, or run `shoal swarm leave` on it first. To \
         extend an existing cluster, use `shoal node add`."
    )]
    OtherCluster,
    #[error("this host is not in a cluster. Omit it, or add it with `shoal node add`.")]
    NotAMember,
    #[error("cannot read the cluster's state. Select a working manager with -H. Cause: {0}")]
    NoManager(String),
    #[error("this manager is locked. Run `shoal swarm unlock` on it.")]
    Locked,
    #[error(
        "the daemon is not responding ({0}). Run `systemctl start shoal` on the host, and check \
         `journalctl -u shoal`."
    )]
    DaemonDown(String),
    #[error("{0}")]
    Api(String),
    #[error("{0}. Choose an interface with --advertise-addr.")]
    NoAdvertiseAddress(String),
    #[error("the host check failed. Fix these problems, or add --ignore-findings:\n{0}")]
    Findings(String),
    #[error(
        "{package} would be a downgrade from {installed}. Pass a newer package with --package."
    )]
    Downgrade { installed: String, package: String },
    #[error(
        "version {own} cannot share a cluster with {other}. Only successive releases work \
         together, so upgrade one release at a time."
    )]
    Incompatible { own: String, other: String },
    #[error(
        "`shoal` is version {0:?} after the installation. Check the package, and remove any \
         manually installed binary."
    )]
    WrongVersion(String),
    #[error(
        "restarting this manager would lose the quorum. Recover or demote the unreachable \
         managers first: {0}."
    )]
    Quorum(String),
    #[error("cannot {action}:\n{output}")]
    Failed { action: &'static str, output: String },
}

impl Problem {
    pub(crate) fn on(self, host: &str) -> HostError {
        HostError { host: host.to_owned(), problem: self }
    }

    /// Ends a command before its first change.
    pub(crate) fn reject(self, host: &str) -> SetupError {
        SetupError::Rejected(vec![self.on(host)])
    }

    /// Ends a command that may have changed hosts.
    pub(crate) fn stop(self, host: &str) -> SetupError {
        SetupError::Stopped(vec![self.on(host)])
    }

    /// Whether `--ignore-findings` overrides it, because the check can be wrong.
    pub(crate) fn is_ignorable(&self) -> bool {
        matches!(self, Problem::Kernel(_) | Problem::Firewall(_) | Problem::AmbiguousAddress(_))
    }
}

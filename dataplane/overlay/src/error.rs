//! Errors, as the operator reads them.

use ipnetwork::IpNetwork;
use std::{io, path::PathBuf};

/// Starting the engine or changing its peers failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OverlayError {
    /// The device name is not valid.
    #[error("device name {0:?} is not valid: use 1 to 15 letters, digits, '-', '_' or '.'")]
    DeviceName(String),
    /// The MTU is out of range.
    #[error("MTU {0} is not valid for the overlay: use 1280 to 65000")]
    Mtu(u32),
    /// The number of workers is out of range.
    #[error("{0} worker threads are not possible: use 1 to {max}", max = shoal_maps::MAX_WORKERS)]
    Workers(usize),
    /// There is no TUN driver.
    #[error("cannot open /dev/net/tun: load the kernel module with `modprobe tun`")]
    NoTun(#[source] io::Error),
    /// There is no WireGuard in the kernel.
    #[error(
        "this kernel has no WireGuard: load its module with `modprobe wireguard`, or use \
         --overlay-engine userspace"
    )]
    NoKernel,
    /// Any other refusal by the kernel's WireGuard.
    #[error("the kernel's WireGuard device {device}: cannot {step}: {reason}")]
    Kernel {
        /// Name of the device.
        device: String,
        /// The action that failed.
        step: &'static str,
        /// The kernel's reason.
        reason: String,
    },
    /// The process may not create the device.
    #[error("cannot create the device {0}: the process needs CAP_NET_ADMIN")]
    NotPermitted(String, #[source] io::Error),
    /// The device name is taken.
    #[error(
        "device {0} is in use or of another kind: is another overlay engine running? \
         See `ip -d link show {0}`"
    )]
    DeviceBusy(String, #[source] io::Error),
    /// Any other refusal by the TUN driver.
    #[error("cannot set up the device {device}: {step} failed")]
    Device {
        /// Name of the device.
        device: String,
        /// The system call that failed.
        step: &'static str,
        /// The kernel's reason.
        #[source]
        source: io::Error,
    },
    /// The port is taken.
    #[error("UDP port {0} is in use: stop its owner (`ss -ulpn`) or choose another port")]
    PortInUse(u16, #[source] io::Error),
    /// Any other failure with the socket.
    #[error("cannot set up the UDP socket on port {port}: {step} failed")]
    Socket {
        /// The requested port.
        port: u16,
        /// The system call that failed.
        step: &'static str,
        /// The kernel's reason.
        #[source]
        source: io::Error,
    },
    /// A thread, or its event descriptor, could not be created.
    #[error("cannot start the thread of the device {0}")]
    Thread(String, #[source] io::Error),
    /// Another engine could not replace this one.
    #[error("the overlay engine of {0} cannot be replaced while it runs")]
    HandOver(String, #[source] io::Error),
    /// The same peer twice.
    #[error("peer {0} is listed twice")]
    DuplicatePeer(String),
    /// A peer has this node's own key.
    #[error("peer {0} has this node's own public key")]
    OwnKey(String),
    /// An address would belong to two peers.
    #[error(
        "allowed IPs {first_net} of peer {first} and {second_net} of peer {second} overlap: an \
         address can belong to one peer only"
    )]
    Overlap {
        /// One peer.
        first: String,
        /// Its allowed IPs.
        first_net: IpNetwork,
        /// The other peer.
        second: String,
        /// Its allowed IPs.
        second_net: IpNetwork,
    },
    /// There are more than the engine supports.
    #[error("{count} {what} are too many: the overlay engine supports at most {limit}")]
    TooMany {
        /// What there is too much of.
        what: &'static str,
        /// The given number.
        count: usize,
        /// The limit.
        limit: usize,
    },
    /// One of the engine's threads has ended.
    #[error("the engine of {0} has stopped after an internal error: see the log, then restart it")]
    Stopped(String),
}

/// Loading or making the node's key failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// An operation on the file failed.
    #[error("cannot {action} the WireGuard key file {}", path.display())]
    File {
        /// The action that failed.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The reason.
        #[source]
        source: io::Error,
    },
    /// Other users can read the key.
    #[error(
        "the WireGuard key file {} has mode {mode:o}, so others can read it: `chmod 600` it, or \
         delete it to get a new key",
        path.display()
    )]
    Exposed {
        /// The file.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// The content is not a key.
    #[error(
        "{what} is not a WireGuard key: it must be 44 characters of base64 for 32 bytes, as \
         `wg genkey` prints"
    )]
    Format {
        /// The file, or the text.
        what: String,
    },
}

//! Errors, each with the object that it concerns.
use crate::host::AdvertiseError;
use std::{io, net::IpAddr, path::PathBuf};

/// An operation on links or namespaces failed. The cause is in `source()`.
#[derive(Debug, thiserror::Error)]
pub enum LinksError {
    /// An operation on the file of a network namespace failed.
    #[error("cannot {action} network namespace {path}")]
    NetNs {
        /// The failed action: create, open, enter, remove, list, identify.
        action: &'static str,
        /// Its file.
        path: PathBuf,
        /// Cause.
        source: io::Error,
    },
    /// A network namespace is gone.
    #[error("no network namespace at {path}: it was removed, or the host was restarted")]
    NoNetNs {
        /// Its file.
        path: PathBuf,
    },
    /// The netlink socket could not be opened.
    #[error("cannot open a netlink socket")]
    Socket(#[source] io::Error),
    /// The kernel has refused a request to nftables.
    #[error("cannot add Shoal's rules to nftables")]
    Firewall(#[source] io::Error),
    /// The kernel was built without `CONFIG_INET_DIAG_DESTROY`.
    #[error("this kernel cannot destroy sockets (CONFIG_INET_DIAG_DESTROY)")]
    NoDestroy,
    /// The kernel's socket diagnosis failed.
    #[error("cannot list or destroy sockets")]
    Sockets {
        /// Cause.
        source: io::Error,
    },
    /// A netlink request failed.
    #[error("cannot {action} {object}")]
    Netlink {
        /// The failed action.
        action: &'static str,
        /// Its object: link, address or route.
        object: String,
        /// The kernel's answer.
        source: rtnetlink::Error,
    },
    /// A neighbour advertisement could not be sent.
    #[error("cannot announce {address}")]
    Announce {
        /// The container's address.
        address: std::net::Ipv6Addr,
        /// Cause.
        source: io::Error,
    },
    /// The container has a default route of its own making. The first words are Docker's.
    #[error(
        "failed to set gateway: file exists: the container has set a default route itself, so it \
         cannot get one through {0}"
    )]
    OwnDefaultRoute(IpAddr),
    /// There is no such link.
    #[error("no link named {0}")]
    NoLink(String),
    /// No link has this address.
    #[error(
        "no network interface of this host has the address {0}: advertise an address of this host"
    )]
    NoSuchAddress(IpAddr),
    /// The host has no link but the loopback device.
    #[error(
        "this host has no network interface except the loopback device: add one, for instance with \
         \"ip link add net0 type dummy\""
    )]
    OnlyLoopback,
    /// A kernel setting could not be written.
    #[error("cannot set {key} to {value}")]
    Sysctl {
        /// Its path below `/proc/sys`.
        key: String,
        /// The value.
        value: String,
        /// Cause.
        source: io::Error,
    },
    /// A specification contradicts itself.
    #[error("cannot set up {ifname}: {reason}")]
    Spec {
        /// The host's end.
        ifname: String,
        /// Why.
        reason: String,
    },
    /// There is no single address to advertise.
    #[error(transparent)]
    Advertise(#[from] AdvertiseError),
}

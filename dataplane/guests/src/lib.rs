//! Guests: machines outside the cluster that are on one of its networks, by plain WireGuard.
//!
//! On its node a guest has a network namespace like a container's, so that VIPs, names and policies are
//! those of any container. A TUN device there carries its packets. Guests have a port and keys of their
//! own, and never meet the tunnel between the nodes.
//!
//! Tokio tasks: one for a [`Gateway`], and one for each [`Visit`], with those of its DNS queries. They
//! end with these values. [`Connection::run`] runs in its caller's task.

mod client;
mod gateway;
mod invitation;
mod key;
mod names;
mod resolver;
mod tun;
mod tunnel;

pub use client::Connection;
pub use gateway::{Gateway, Place, Visit};
pub use invitation::Invitation;
pub use key::Key;

/// MTU of a guest's device, bytes. It fits every overlay, and mobile links.
const MTU: u32 = 1_280;

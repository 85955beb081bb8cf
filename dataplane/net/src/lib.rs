//! The `shoal net` process. It runs the WireGuard engine and answers DNS, separate from the daemon,
//! so that traffic and name resolution continue while the daemon restarts.
//!
//! The daemon starts it and sends it a [`NetTable`] over a unix socket ([`NetClient`]), and after
//! that only differences. The process saves its table on disk, and uses it after a restart of its
//! own.
//!
//! [`run`] accepts control connections, checks the engine and hands over. It starts these tokio tasks:
//!
//! - one for each control connection, which ends with the connection;
//! - one that answers `wg show`.
//!
//! The engine (`shoal-overlay`) and the name servers (`shoal-dns`) have threads of their own, and
//! one thread reads `/etc/resolv.conf` after that has been replaced.

mod change;
mod cipher;
mod client;
mod containers;
mod engine;
mod handover;
mod process;
mod protocol;
mod resolvers;
mod status_update;
mod streams;
mod wireguard;

pub use cipher::CipherChoice;
pub use client::{NetClient, NetClientError};
pub use engine::EngineChoice;
pub use process::{LOCK_FILE, NetArguments, NetError, run};
pub use protocol::{NetEndpoint, NetPeer, NetStatus, NetTable, PeerPaths, PeerReport};
pub use resolvers::host_resolvers;
pub use shoal_dns::{DomainResolver, LOOKUP_BOUNDS, LookupCounts, ServiceLookups};
pub use shoal_overlay::{DropReason, Offload, PathKind};
pub use status_update::StatusUpdate;

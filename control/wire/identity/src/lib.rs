//! Provides the cluster's root CA, node certificates, join tokens and mutual TLS. Every gRPC client
//! and server between nodes uses it. It must not allow a method that its table of callers does not
//! list.
//!
//! A cluster has one root certificate, or two during a rotation. A join token carries the root's
//! digest, so that a new node trusts only this root from its first connection on. A node's
//! certificate names the node (CN), its role (OU, `swarm-worker` or `swarm-manager`) and the
//! cluster (O). Host names are not checked. [`authorize`] decides what a caller may do, by one
//! table for all methods.
//!
//! Private keys and tokens are overwritten when dropped and never appear in `Debug`.
//!
//! Tokio tasks: [`serve`] has one for each handshake, each connection and each call. On a manager one
//! more serves Raft's connections, on Raft's runtime. A client's channel has tasks that end when its
//! last clone is dropped.

mod adaptive_semaphore;
mod authority;
mod base36;
mod certificate;
mod cross;
mod der;
mod error;
mod external;
pub mod id;
mod keys;
mod lock;
mod peer;
mod roles;
mod slowdown;
mod storage;
mod tls;
mod token;
mod transport;
mod trust;

pub use adaptive_semaphore::{AdaptivePermit, AdaptiveSemaphore};
pub use authority::{NODE_VALIDITY, RootCa};
pub use certificate::{NodeCertificate, NodeKey, ReportedCertificate, RootCertificate};
pub use error::IdentityError;
pub use external::{ExternalCa, ExternalError, ExternalUrl};
pub use lock::KeyLock;
pub use peer::{ExpiredIdentity, Identity, Peer};
pub use roles::{Caller, METHODS, Members, MembershipStatus, authorize, unknown_node};
pub use slowdown::Slowdown;
pub use storage::CertificateDir;
pub use tls::{client_config, node_config, peer_config, raft_client_config, server_config};
pub use token::{JoinToken, RootDigest, TokenError};
pub use transport::{
    Booking, CLIENT_KEEPALIVE_TIMEOUT, CONNECT_TIMEOUT, CallBackBroker, ConnectTimeouts,
    ControlListener, Destination, Dialer, MAX_CONNECTIONS, MAX_STREAMS, REACH_TIMEOUT, RELAY_ALPN,
    RaftListener, RelayHandler, Rendezvous, Switchboard, Ticket, TooManyCallBacks, Traffic, Tunnel,
    TunnelInbox, chain, connect, connect_for_bulk, connect_for_streams, connect_measured,
    connect_quietly, connect_to_node, connect_within, fetch_clock_offset, fetch_root, serve,
};
pub use trust::Trust;

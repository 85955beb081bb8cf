//! Serves the gRPC services that every node offers at its control port. The agent runs the server,
//! and managers and other nodes use its client functions. It must not depend on the crates whose
//! services it hosts.
//!
//! [`PeerServer`] has the list of gRPC services that every node serves, whatever its role is. The
//! daemon composes the list. A new service needs an entry there, and its callers in
//! [`shoal_identity::METHODS`]. Two services for managers are part of this crate: connections to a
//! node's Docker API ([`api_server`], [`connect`]), and the probing of its paths to the other nodes
//! ([`paths_server`], [`probe_paths`]). A third tells any node of the proxy's connections ([`identify`]).
//! A fourth streams the results of readiness checks ([`readiness_server`], [`ResultStream`],
//! [`RelayLink`]).
//!
//! Tokio tasks: [`PeerServer::serve`], which the agent owns, with those of
//! [`shoal_identity::serve`]. Each connection to the API has a task on both nodes, which ends when
//! one of them drops its end of the connection.
mod api;
mod drains;
mod error;
mod managers;
mod paths;
mod readiness;
mod server;

pub use api::{ApiServer, Connection, Connections, NodeApi, api_server, connect};
pub use drains::{Answers, MAX_IDENTIFIED, NodeDrains, drains_server, identify};
pub use error::ConnectError;
pub use managers::{KnownManagers, check_caller};
pub use paths::{NodePaths, Probes, paths_server, probe_paths};
pub use readiness::{NodeReadiness, RelayLink, ResultSender, ResultStream, readiness_server};
pub use server::PeerServer;

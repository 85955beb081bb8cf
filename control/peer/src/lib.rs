//! A node's server for other nodes, at its control port.
//!
//! [`PeerServer`] has the list of gRPC services that every node serves, whatever its role is. The
//! daemon composes the list. A new service needs an entry there, and its callers in
//! [`shoal_identity::METHODS`]. The service by which managers reach a node's Docker API
//! ([`api_server`], [`connect`]) is part of this crate.
//!
//! Tokio tasks: [`PeerServer::serve`], which the agent owns, with those of
//! [`shoal_identity::serve`]. Each connection to the API has a task on both nodes, which ends when
//! one of them drops its end of the connection.
mod api;
mod server;

pub use api::{ApiServer, ConnectError, Connection, Connections, NodeApi, api_server, connect};
pub use server::PeerServer;

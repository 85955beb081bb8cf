//! Connections from managers to the Docker API of other nodes.
//!
//! A manager forwards requests of its clients to the node that has the container. The connection is
//! a gRPC stream of bytes between the nodes, so certificate and role of the caller are checked as
//! for every call between nodes. HTTP runs inside it unchanged, also after a connection was
//! hijacked.
mod client;
mod copy;
mod server;

pub use client::connect;
pub use server::{ApiServer, Connections, NodeApi, api_server};

/// One end of a connection. A half that is shut down is an end of input at the other node.
pub type Connection = tokio::io::DuplexStream;

/// Bytes that wait on each side for HTTP to read them, in each direction.
const BUFFER: usize = 64 << 10;
/// Maximum bytes in a message.
const PIECE: usize = 32 << 10;
/// Messages that wait on each side for the network.
const QUEUE: usize = 4;

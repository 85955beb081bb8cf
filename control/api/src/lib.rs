//! The Docker Engine API (1.24 to 1.51) of one node, over HTTP/1.1 and HTTP/2 on unix and TCP
//! sockets.
//!
//! Three layers: [`serve`] accepts connections and owns one task per connection; `routes` has one
//! file per kind of object, each handler turning a request into a call on [`Swarm`], the image
//! store, the single containers or the container runtime; `convert` has the pure
//! functions that turn the cluster's state into Docker's JSON. Dropping a connection cancels its
//! handler; a stream (logs, attach, exec) ends with it.

mod authorization;
mod backend;
mod balancing;
mod browser;
mod cluster;
mod context;
mod convert;
mod diagnosis;
mod error;
mod events;
mod filters;
mod lookup;
#[cfg(feature = "testing")]
pub mod memory;
mod metrics;
mod params;
mod router;
mod routes;
mod server;
mod session;
mod stream;
#[cfg(feature = "testing")]
pub mod testserver;
mod times;
mod tunnel;

pub use authorization::Authorization;
pub use backend::{LocalState, LogStream, Swarm, SwarmInfo};
pub use balancing::Balancing;
pub use cluster::NodeApis;
pub use context::{ApiContext, DaemonInfo, DaemonSettings};
pub use diagnosis::Diagnosis;
pub use events::Events;
pub use metrics::metrics_router;
pub use router::{cluster_routers, router};
pub use server::{
    Listener, ServerTls, TlsFiles, serve, serve_connection, serve_each, serve_metrics,
};
pub use tunnel::Tunnel;

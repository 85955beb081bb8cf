//! Serves the Docker Engine API (1.24 to 1.53), Shoal's own routes and the web UI over HTTP. The
//! daemon starts it on every node. It must not write the cluster's state directly: every change is
//! a call to a manager.
//!
//! Three layers: [`serve()`] accepts connections and owns one task per connection; `routes` has one
//! file per kind of object, each handler turning a request into a call on [`Swarm`], the image
//! store, the single containers or the container runtime; `convert` has the pure
//! functions that turn the cluster's state into Docker's JSON. Dropping a connection cancels its
//! handler; a stream (logs, attach, exec) ends with it.
//!
//! Modules do not import each other in a circle: `serve` uses `router`, that `routes`, and they use
//! `context`, which knows none of them. `tests/routes/layers.rs` has the whole order.

mod api_version;
mod audit;
mod authorization;
mod backend;
mod balancing;
mod browser;
mod cluster;
mod context;
mod convert;
mod daemon;
mod diagnosis;
mod error;
mod events;
pub mod feature;
mod fence;
mod filters;
mod gate;
mod image_source;
mod limits;
mod lookup;
#[cfg(feature = "testing")]
pub mod memory;
mod metrics;
mod params;
mod pass;
mod router;
mod routes;
mod serve;
mod server;
mod session;
mod stream;
mod task_usage;
#[cfg(feature = "testing")]
pub mod testserver;
mod times;
mod tunnel;

pub use audit::Audit;
pub use authorization::Authorization;
pub use backend::{LocalState, LogStream, Swarm, SwarmInfo};
pub use balancing::Balancing;
pub use cluster::NodeApis;
pub use context::ApiContext;
pub use daemon::{DaemonInfo, DaemonSettings};
pub use diagnosis::Diagnosis;
pub use events::Events;
pub use image_source::ImageSource;
pub use metrics::{Metrics, metrics_router, with_service_names};
pub use router::{cluster_routers, read_only_router, router};
pub use routes::image_copies::request_image_copy;
pub use serve::{serve, serve_each};
pub use server::{Listener, ServerTls, TlsFiles, serve_connection, serve_metrics};
pub use task_usage::{TaskUsage, task_usage};
pub use tunnel::Tunnel;

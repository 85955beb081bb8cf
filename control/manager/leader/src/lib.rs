//! Runs a manager, which applies `shoal-decisions` to the replicated state and sends nodes their
//! assignments. The daemon starts it on every node with the manager role. It must not run
//! containers, or make decisions unless it is the Raft leader.
//!
//! [`Manager`] holds the replicated store and serves gRPC to the nodes and the other managers. It
//! runs tokio tasks for the server, for watching the leadership, and for the features.
//! [`Manager::shutdown`] ends them.
//!
//! | module | content |
//! |---|---|
//! | `leader` | the leader's tasks: reconciler, watchdog, Raft membership, root CA rotation, task statuses |
//! | `sessions` | what the leader exchanges with nodes: assignments, logs, image sources |
//! | `traffic` | what the nodes report of requests and of CPU use |
//! | `raft` | the replicated log between managers: connections, threads, joining and leaving |
//! | `api` | the control API: checks, forwarding to the leader, proposals |
//! | `ca` | the certificate authority, and which callers are members |
//! | `requests` | who calls whom, from the nodes' reports |
//! | `feature` | how the features in `control/features` plug in |
//! | `restore` | a manager from a backup |
//!
//! The leader's tasks start and end with its term. One that panics is restarted. When the server or
//! the store fails, the manager has to be restarted ([`Manager::failure`]).
//!
//! The control API checks requests and proposes changes. [`Control`] offers it on every manager;
//! the methods of [`Manager`] work on the leader only. Errors have Docker's texts.

mod api;
mod ca;
pub mod clock;
mod cluster;
mod disk_space;
pub mod edit;
mod error;
pub mod feature;
mod http;
mod leader;
mod manager;
mod pacer;
mod raft;
mod requests;
mod restore;
mod sessions;
mod supervise;
#[cfg(test)]
mod testing;
mod traffic;

pub use api::forward::Control;
pub use cluster::InitRequest;
pub use error::ManagerError;
pub use manager::{Manager, ManagerConfig};
pub use restore::Restore;
pub use shoal_proxy_certificates::use_proxies_of;
pub use shoal_store::Reserve;

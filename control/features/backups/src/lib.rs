//! Saves, tests and restores scheduled backups of volumes and of the cluster's state with restic.
//! The daemon registers [`FEATURE`], and reads [`overview`] for its metrics.
//! This crate must not send the repository's password to a worker.
#![forbid(unsafe_code)]

mod leader;
mod node;
mod routes;

pub use leader::overview;

use shoal_feature_registration::Feature;
use shoal_manager::feature::ManagerStart;

/// Registers backups with the daemon.
pub const FEATURE: Feature = Feature {
    name: "backups",
    routes: routes::all,
    manager: ManagerStart::EachTerm(leader::create),
    // The leader reaches the `node` module through API routes, so no gRPC service is needed.
    node: None,
};
